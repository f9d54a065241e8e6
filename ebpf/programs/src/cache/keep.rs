//! Makes an entry of the draft. The slow path calls one of these functions when it has checked a packet, and the context has the
//! finished headers. A way that calls none is never cached.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::cache::{Decision, change, exit};
use overlay_abi::{Address, node_local};

use super::find;
use crate::clock::SECOND;
use crate::packet::context::{self, PacketContext};
use crate::packet::skb;
use crate::state::flow_table;

/// Entries end at multiples of this time. So what the slow path does once in each second, it does for the same packet as without them.
const PERIOD: u64 = SECOND / 4;

/// For a packet that enters the endpoint behind a host device.
#[inline(always)]
pub fn keep_for_endpoint(ctx: &TcContext, packet: &PacketContext, device: u32) {
    // What returns to its sender has not got its headers from the context.
    if packet.draft.is_open && device != skb::metadata(ctx).ifindex {
        keep_in_cache(ctx.skb.skb, packet, exit::ENDPOINT.into(), device, core::ptr::null());
    }
}

/// For a packet that is about to be encapsulated. `mtu` is that of the path to the peer.
#[inline(always)]
pub fn keep_for_peer(ctx: &TcContext, packet: &PacketContext, vni: u32, peer: &Address, mtu: u16) {
    if packet.draft.is_open {
        keep_in_cache(ctx.skb.skb, packet, u32::from(mtu) << u16::BITS | u32::from(exit::PEER), vni, peer);
    }
}

/// For a packet that is about to be routed out of the overlay.
#[inline(always)]
pub fn keep_for_outside(ctx: &TcContext, packet: &PacketContext) {
    if packet.draft.is_open {
        keep_in_cache(ctx.skb.skb, packet, exit::OUTSIDE.into(), 0, core::ptr::null());
    }
}

/// `way` has the exit, and the MTU in its upper half. See [`crate::packet::global`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn keep_in_cache(
    skb: *mut __sk_buff,
    packet: *const PacketContext,
    way: u32,
    target: u32,
    vtep: *const Address,
) -> bool {
    // SAFETY: the callers pass references, or null for a way without a VTEP.
    let (Some(packet), vtep) = (unsafe { (packet.as_ref(), vtep.as_ref()) }) else { return false };
    let Some(dependencies) = flow_table::trail().and_then(|trail| trail.dependencies()) else { return false };
    let draft = &packet.draft;
    let Some(entry) = find::entry(draft.index) else { return false };
    // A client that is an endpoint of this node gets the reply only after further steps.
    if way as u8 == exit::OUTSIDE && node_local::ifindex(&packet.ip().destination()).is_some() {
        return false;
    }
    // SAFETY: all are valid, and in different maps. An assignment would copy through the stack.
    unsafe {
        core::ptr::copy_nonoverlapping(dependencies, &raw mut entry.dependencies, 1);
        core::ptr::copy_nonoverlapping(&raw const draft.key, &raw mut entry.key, 1);
    }
    let decision = &mut entry.decision;
    if let Some(vtep) = vtep {
        decision.vtep = vtep.copy_by_words();
    }
    (decision.exit, decision.mtu, decision.target) = (way as u8, (way >> u16::BITS) as u16, target);
    decision.was_merged = skb::is_gso(&TcContext::new(skb)).into();
    write_headers(packet, decision);
    (entry.generation, entry.expires) = (draft.generation, (packet.transport.now / PERIOD + 1) * PERIOD);
    context::get().and_then(take_element).is_some()
}

/// The index is read only here. On Linux 6.1, the verifier forgets the bounds of one that has waited on the stack.
#[inline(always)]
fn take_element(PacketContext { draft, cache_tags, .. }: &mut PacketContext) -> Option<()> {
    cache_tags.get_mut(draft.index as usize).map(|tags| tags.owner = draft.tag)
}

#[inline(always)]
fn write_headers(packet: &PacketContext, decision: &mut Decision) {
    let ([first, second], transport, draft) = (packet.headers.link(), &packet.transport, &packet.draft);
    (decision.link, decision.backend) = ([first, second], draft.backend);
    (decision.source_port, decision.destination_port) = (transport.source_port, transport.destination_port);
    decision.source = packet.ip().source();
    decision.destination = packet.ip().destination();
    let (source_port, destination_port) = draft.key.ports();
    decision.changes =
        if first == draft.key.link[0] && second == draft.key.link[1] { 0 } else { change::LINK };
    if decision.source != draft.header.source() || decision.source_port != source_port {
        decision.changes |= change::SOURCE;
    }
    if decision.destination != draft.header.destination() || decision.destination_port != destination_port {
        decision.changes |= change::DESTINATION;
    }
}
