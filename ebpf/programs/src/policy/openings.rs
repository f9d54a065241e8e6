//! Counts connections for the agent, and tells it which of them have got an answer. Nothing here decides what becomes of a packet.

use aya_ebpf::bindings::{BPF_F_NO_PREALLOC, BPF_NOEXIST};
use aya_ebpf::macros::map;
use aya_ebpf::maps::HashMap;
use overlay_abi::Address;
use overlay_abi::notes::Count;
use overlay_abi::policies::map::{CLIENT_OPENINGS, OPENINGS_SIZE};
use overlay_abi::policies::{Opening, direction, judged, origin, outcome};
use overlay_abi::services::{Flow, state};
use overlay_packet::ip;
use overlay_packet::transport::tcp;

use super::ends;
use crate::packet::context::{self, PacketContext};
use crate::packet::transport::{Part, Transport};
use crate::shared::{self, Shared};
use crate::state::flow_table::Found;
use crate::state::notes;

#[map]
static OPENINGS: HashMap<Opening, u64> = HashMap::pinned(OPENINGS_SIZE, BPF_F_NO_PREALLOC);

/// Counts the connection in the context, which has just got its verdict. One that is judged as before adds nothing. It still makes an
/// entry, because the agent's record may have ended with a former policy.
#[inline(always)]
pub(super) fn count_judged(packet: &PacketContext, is_new: bool) {
    let is_established = packet.key.protocol == ip::protocol::TCP && state::is_living(packet.flow.state);
    count(packet, if is_established { outcome::ANSWERED } else { outcome::OPENED }, is_new);
}

/// Spares the packets of established connections and of streams the call of [`count_answer`].
#[inline(always)]
pub(super) fn may_be_answer(flow: &Flow, transport: &Transport) -> bool {
    flow.state != state::ESTABLISHED
        || transport.part == Part::Quoted
        || matches!(transport.protocol, ip::protocol::ICMP | ip::protocol::ICMPV6)
}

/// Tells the agent if the packet in the spare context shows that the server of its flow has answered or refused. `way` has the packet's
/// direction. See [`crate::packet::global`].
#[unsafe(no_mangle)]
#[inline(never)]
pub(super) extern "C" fn count_answer(packet: *mut PacketContext, found: *mut Found, way: u32) -> bool {
    // SAFETY: the caller passes the spare context and a reference. The verifier demands the check for null.
    let (Some(found), Some(packet)) = (unsafe { (found.as_ref(), context::spare_of_caller(packet)) }) else {
        return false;
    };
    let transport = &packet.transport;
    let is_error = transport.part == Part::Quoted;
    let is_telling = if transport.protocol == ip::protocol::TCP && !is_error {
        // Only the end of the handshake counts, which neither a scanner nor a forged client reaches.
        found.state == state::SYN && transport.flags & (tcp::SYN | tcp::RST) == 0
    } else {
        (found.judged ^ way as u8) & judged::DIRECTION != 0
    };
    if !is_telling
        || found.judged & judged::GUESSED != 0
        || found.origin == origin::UNKNOWN
        || super::guard(packet.key.vni).is_none_or(|guard| guard.is_recorded == 0)
    {
        return false;
    }
    packet.flow.address = found.address.copy_by_words();
    packet.flow.judged = found.judged;
    count(packet, if is_error { outcome::REFUSED } else { outcome::ANSWERED }, false);
    true
}

#[inline(always)]
fn count(packet: &PacketContext, outcome: u8, is_new: bool) {
    let judged = packet.flow.judged | outcome;
    let is_client = judged & (judged::DIRECTION | judged::ENDPOINT) == direction::IN;
    // Others on a bridge send these to everybody.
    if is_client && packet.key.source.is_multicast_or_broadcast() {
        return;
    }
    let (protocol, port) = ends::service(packet);
    let peer = packet.flow.address.copy_by_words();
    let mut opening = Opening { device: packet.key.vni, peer, port, protocol, judged };
    if is_client && OPENINGS.get_ptr(&opening).is_none() && !take_slot_for_client() {
        opening.peer = Address::NONE;
    }
    if let Some(counter) = counter(&opening).or_else(|| notes::number(Count::OpeningsLost)) {
        counter.add(is_new.into());
    }
}

/// Returns whether another entry may have the address of a client. A program can use no further map for that number. See
/// [`crate::packet::global`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn take_slot_for_client() -> bool {
    let Some(taken) = counter(&Opening::default()) else { return false };
    let has_room = taken.get() < CLIENT_OPENINGS;
    taken.add(has_room.into());
    has_room
}

/// `None` if the map is full.
#[inline(always)]
fn counter(opening: &Opening) -> Option<&'static Shared<u64>> {
    shared::entry(&OPENINGS, opening).or_else(|| {
        let _ = OPENINGS.insert(opening, 0, BPF_NOEXIST.into());
        shared::entry(&OPENINGS, opening)
    })
}
