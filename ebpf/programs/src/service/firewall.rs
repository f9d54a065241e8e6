//! Lets the host's firewall judge the first packet of each flow to a published port, as if a process listened there.
//!
//! The packet climbs the host's stack with a priority that marks it. If all chains accept it, the agent's last chain sends a copy to
//! loopback, and drops the packet before conntrack confirms it. The copy then arrives a second time on the client's device.
//!
//! While it climbs, the packet counts as a broadcast, until the agent's first chain undoes that. So if a reload has removed these
//! chains, the host stays silent, and the client tries again.

use aya_ebpf::programs::TcContext;
use overlay_abi::services::{Port, node_flag, service_flag};
use overlay_abi::{Address, DropReason, SCREENED_PRIORITY};
use overlay_packet::ethernet;
use overlay_packet::transport::flow_hash;

use crate::maps;
use crate::packet::context::{self, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::shared::field;
use crate::state::notes;

/// In place of a slot: the flow is new, and the firewall has yet to judge it.
pub const UNJUDGED: u32 = u32::MAX - 2;

/// The offset of IPv6's hop limit in a frame.
const HOP_LIMIT_AT: usize = ethernet::LEN + 7;

/// What the copy of a client's packet has lost on its way.
#[repr(C)]
struct Arrival {
    /// The hash of the client's address. Another client may displace the note.
    client: u32,
    device: u32,
    macs: [u16; 6],
}

/// Whether the firewall judges the port's new clients.
#[inline(always)]
pub fn screens(port: &Port) -> bool {
    maps::node().is_some_and(|node| node.flags & node_flag::SCREENS != 0)
        && maps::service(port.service).is_none_or(|it| it.flags & service_flag::IGNORES_FIREWALL == 0)
}

/// Prepares a packet for its way through the host's stack.
#[inline(never)]
pub fn ask(ctx: &TcContext, packet: &PacketContext) -> Verdict {
    let client = hash(packet);
    if let Some(note) = notes::ARRIVALS.by_hash::<Arrival>(client) {
        let [macs @ .., _] = packet.headers.ethernet.words();
        field!(note.client).set(client);
        field!(note.device).set(skb::metadata(ctx).ifindex);
        field!(note.macs).set(macs);
    }
    skb::set_priority(ctx, SCREENED_PRIORITY);
    skb::count_as_broadcast(ctx);
    Verdict::Pass
}

/// Whether the packet is on that way.
#[inline(always)]
pub fn is_asked(ctx: &TcContext) -> bool {
    skb::metadata(ctx).priority == SCREENED_PRIORITY
}

/// Lets the copy of an admitted packet arrive as the packet did.
#[inline(never)]
pub fn take_back(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a program.
    let packet = unsafe { context::get() }.ok_or(DropReason::NoNode)?;
    packet.read(ctx, 0)?;
    let client = hash(packet);
    let note = notes::ARRIVALS.by_hash::<Arrival>(client).filter(|note| field!(note.client).get() == client);
    let note = note.ok_or(DropReason::UnknownArrival)?;
    skb::store(ctx, 0, &field!(note.macs).get())?;
    if !packet.ip().is_v4() {
        // The copy has lost a hop, and IPv6 has no checksum that makes up for it in the sum which the kernel keeps of the packet.
        let [hops] = skb::load(ctx, HOP_LIMIT_AT)?;
        skb::store(ctx, HOP_LIMIT_AT, &[hops.wrapping_add(1)])?;
    }
    ctx.set_mark(0);
    skb::set_priority(ctx, 0);
    skb::set_origin(ctx, skb::FROM_FIREWALL);
    skb::redirect_to_ingress(field!(note.device).get());
    Ok(Verdict::Redirect)
}

#[inline(never)]
fn hash(packet: &PacketContext) -> u32 {
    flow_hash(&packet.ip().source(), &Address::NONE, 0, 0)
}
