//! Makes an entry of the draft. The slow path calls one of these functions when it has checked a packet, and the context has the
//! finished headers. A way that calls none is never cached.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::Address;
use overlay_abi::cache::{CacheEntry, change, exit};

use crate::clock::SECOND;
use crate::packet::context::PacketContext;
use crate::packet::skb;
use crate::state::flow_table;

/// Entries end at multiples of this time. So what the slow path does once in each second, it does for the same packet as without them.
const PERIOD: u64 = SECOND / 4;

/// For a packet that enters the endpoint behind a host device.
#[inline(always)]
pub fn keep_for_endpoint(ctx: &TcContext, packet: &PacketContext, device: u32) {
    // What returns to its sender has not got its headers from the context.
    if packet.draft.is_open && device != packet.draft.key.device {
        keep_in_cache(ctx.skb.skb, packet, exit::ENDPOINT.into(), device, core::ptr::null());
    }
}

/// For a packet that is about to be encapsulated. `mtu` is that of the path to the peer.
#[inline(always)]
pub fn keep_for_peer(ctx: &TcContext, packet: &PacketContext, vni: u32, peer: &Address, mtu: u16) {
    if packet.draft.is_open && mtu != 0 {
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
    let Some(entry) = super::entry(packet.draft.index) else { return false };
    // SAFETY: all are valid, and in different maps. An assignment would copy through the stack.
    unsafe {
        core::ptr::copy_nonoverlapping(dependencies, &raw mut entry.dependencies, 1);
        core::ptr::copy_nonoverlapping(&raw const packet.draft.key, &raw mut entry.key, 1);
    }
    let decision = &mut entry.decision;
    if let Some(vtep) = vtep {
        decision.vtep = vtep.copy_by_words();
    }
    (decision.exit, decision.mtu, decision.target) = (way as u8, (way >> u16::BITS) as u16, target);
    decision.was_merged = skb::is_gso(&TcContext::new(skb)).into();
    write_headers(packet, entry);
    let draft = &packet.draft;
    (entry.hash, entry.rival, entry.generation) = (draft.hash, 0, draft.generation);
    entry.expires = (packet.transport.now / PERIOD + 1) * PERIOD;
    true
}

#[inline(always)]
fn write_headers(packet: &PacketContext, CacheEntry { key, decision, .. }: &mut CacheEntry) {
    let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
    let ([first, second], transport) = (packet.headers.link(), &packet.transport);
    (decision.link, decision.backend) = ([first, second], packet.draft.backend);
    (decision.source_port, decision.destination_port) = (transport.source_port, transport.destination_port);
    decision.source = packet.ip().source();
    decision.destination = packet.ip().destination();
    decision.changes = bit(first != key.link[0] || second != key.link[1], change::LINK);
    if decision.source != key.source || decision.source_port != key.source_port {
        decision.changes |= change::SOURCE;
    }
    if decision.destination != key.destination || decision.destination_port != key.destination_port {
        decision.changes |= change::DESTINATION;
    }
}
