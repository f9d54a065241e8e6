//! A backend that sends from its published UDP port before it has heard from the other end, as for a heartbeat or a call's first audio.
//!
//! Its datagram goes out through the host's NAT, which keeps the port. The answer then arrives at a published port, so a note says who
//! waits for it. On the backend's own node, the note names the backend. The holder of an egress IP does not know the backend, so it
//! leaves the answer to its NAT.
//!
//! Towards one partner, only one sender can have the port. The notes decide that too, because the NAT would give the second sender another
//! port for good, and for all its partners.

use aya_ebpf::programs::TcContext;
use overlay_abi::Address;
use overlay_abi::notes::Count;
use overlay_abi::services::{FlowKey, Port, scope};
use overlay_packet::ip;
use overlay_packet::transport::flow_hash;

use super::{floating, port};
use crate::clock::{self, SECOND};
use crate::maps;
use crate::packet::context::PacketContext;
use crate::packet::{address, skb};
use crate::state::notes;

/// In place of a slot: the packet is for a socket of the host, or answers a connection of its NAT.
pub const FOR_HOST: u32 = u32::MAX - 1;

/// For how many seconds an answer finds its backend.
const LIFETIME: u16 = 120;
/// The same for an egress IP. The host's NAT remembers a datagram for 30 seconds, and would lose a later answer.
const NAT_LIFETIME: u16 = 25;
/// For how many seconds the NAT may still have the port for a silent egress client: it remembers a stream for two minutes.
const NAT_HOLD: u16 = NAT_LIFETIME + 125;

/// Whether an endpoint's datagram to the outside is to keep its source port, because the endpoint is a backend of that port.
#[inline(never)]
pub fn leaves_from_own_port(ctx: &TcContext, packet: &mut PacketContext) -> bool {
    let Some(port) = answered_at(ctx, packet) else { return false };
    let endpoint = maps::endpoint(skb::metadata(ctx).ifindex);
    let slot = endpoint.and_then(|it| maps::local_backend(it.vni, it.mac)).unwrap_or(0);
    // A node may send the datagram to a backend of its own choice, and that one's reply may not come by the underlay.
    if !is_backend_of(slot, port) || port::has_snat(port) || is_of_cluster(&packet.key.source) {
        return false;
    }
    // The first sender keeps the port while it is a backend, and while either of both sends.
    let hash = hash(&packet.key, 0);
    let owner = find(hash, LIFETIME).filter(|owner| is_backend_of(*owner, port)).unwrap_or(slot);
    note(hash, owner);
    owner == slot
}

/// At the holder: whether an egress client's datagram is to keep its source port although that is published.
#[inline(never)]
pub fn leaves_from_published_port(ctx: &TcContext, packet: &mut PacketContext) -> bool {
    if answered_at(ctx, packet).is_none_or(port::has_snat) {
        return false;
    }
    // The source MAC address names the egress IP, and the end of the source address the egress client.
    let [_, _, exit @ ..] = packet.headers.ethernet.source;
    let hash = hash(&packet.key, u32::from_ne_bytes(exit));
    let client = u32::from_be(packet.ip().source().words()[3]) & 0xffff;
    let is_owner = find(hash, NAT_HOLD).is_none_or(|owner| owner == client);
    if is_owner {
        note(hash, client);
    }
    is_owner
}

/// At the holder: notes an egress client's datagram that leaves the host from a published port. It has the egress IP by now.
#[inline(never)]
pub fn note_for_host(ctx: &TcContext, packet: &mut PacketContext) {
    if address::find_upper_layer(ctx, packet).is_ok() && answered_at(ctx, packet).is_some() {
        note(hash(&packet.key, fold(packet.ip().source())), 0);
    }
}

/// The slot of the backend that waits for the packet of a new flow, or [`FOR_HOST`], or 0.
#[inline(always)]
pub fn waiting_backend(key: &FlowKey, port: &Port) -> u32 {
    if key.protocol != ip::protocol::UDP || notes::read(Count::Outbound) == 0 {
        0
    } else {
        find_waiting(key, port)
    }
}

#[inline(never)]
fn find_waiting(key: &FlowKey, port: &Port) -> u32 {
    if find(hash(key, fold(key.destination)), NAT_LIFETIME).is_some() {
        return FOR_HOST;
    }
    find(hash(key, 0), LIFETIME).filter(|slot| is_backend_of(*slot, port)).unwrap_or(0)
}

/// The published port that would admit an answer to this datagram. Fills in the answer's key, all but its destination address.
#[inline(always)]
fn answered_at(ctx: &TcContext, packet: &mut PacketContext) -> Option<&'static Port> {
    if !packet.is_udp() || packet.transport.at == 0 {
        return None;
    }
    let [a, b, c, d] = skb::load::<4>(ctx, packet.transport.at).ok()?;
    let (own, other) = (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]));
    let port = maps::port(true, own, &Address::NONE).filter(|port| port.target == own)?;
    packet.key = FlowKey::new(
        scope::INGRESS,
        0,
        ip::protocol::UDP,
        (packet.ip().destination(), other),
        (Address::NONE, own),
    );
    port::is_allowed(port, &packet.key.source).then_some(port)
}

#[inline(always)]
fn is_backend_of(slot: u32, port: &Port) -> bool {
    maps::live_backend(slot).is_some_and(|backend| backend.service == port.service && backend.ifindex != 0)
}

#[inline(never)]
fn is_of_cluster(address: &Address) -> bool {
    maps::is_host_address(*address) || floating::has(address) || maps::vtep(*address).is_some()
}

/// A note has the key's hash in its upper half, then the slot, and the second of the datagram. A key may displace another.
#[inline(never)]
fn note(hash: u32, slot: u32) {
    if let Some(element) = notes::OUTBOUND.by_hash::<u64>(hash) {
        element.set(u64::from(hash) << 32 | u64::from(slot) << 16 | u64::from(second()));
    }
    if notes::read(Count::Outbound) == 0 {
        notes::write(Count::Outbound, 1);
    }
}

/// The slot in a note that is younger than so many seconds.
#[inline(always)]
fn find(hash: u32, lifetime: u16) -> Option<u32> {
    let element = notes::OUTBOUND.by_hash::<u64>(hash)?;
    let note = element.get();
    if (note >> 32) as u32 != hash {
        return None;
    }
    let is_recent = second().wrapping_sub(note as u16) < lifetime;
    if !is_recent {
        // The seconds come round again.
        element.set(0);
    }
    is_recent.then_some(note as u32 >> 16)
}

/// Of the partner, the published port, and a number that tells whose note it is: 0 for a backend's.
#[inline(never)]
fn hash(key: &FlowKey, whose: u32) -> u32 {
    let ports = u32::from(key.source_port) << 16 | u32::from(key.destination_port);
    flow_hash(&key.source, &key.source, ports, key.protocol) ^ whose.wrapping_mul(0x9e37_79b1)
}

#[inline(always)]
const fn fold(address: Address) -> u32 {
    let [a, b, c, d] = *address.as_words();
    a ^ b ^ c ^ d
}

#[inline(always)]
fn second() -> u16 {
    (clock::now() / SECOND) as u16
}
