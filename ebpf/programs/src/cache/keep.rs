//! Makes an entry of the draft. The slow path calls one of these functions when the context has a packet's finished
//! headers. Only the encapsulation, the route or a check of SYNs and resets may follow, because a hit repeats the first two and is
//! never a SYN or a reset. A way that calls none is never cached.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::cache::{change, exit};
use overlay_abi::{Address, node_local};

use super::{renew, table};
use crate::atomic;
use crate::packet::context::{Draft, PacketContext};
use crate::packet::skb;
use crate::shared::field;
use crate::state::flow_table;

/// Caches the decision for a packet that enters the endpoint behind a host device.
#[inline(always)]
pub fn keep_for_endpoint(ctx: &TcContext, packet: &mut PacketContext, device: u32) {
    // What returns to its sender has not got its headers from the context.
    if packet.draft.is_open && device != skb::metadata(ctx).ifindex {
        keep_in_cache(ctx.skb.skb, packet, exit::ENDPOINT.into(), device);
    }
}

/// Caches the decision for a packet that is about to be encapsulated. `mtu` is that of the path to the peer.
#[inline(always)]
pub fn keep_for_peer(ctx: &TcContext, packet: &mut PacketContext, vni: u32, peer: &Address, mtu: u16) {
    if packet.draft.is_open {
        packet.draft.decision.vtep = peer.copy_by_words();
        keep_in_cache(ctx.skb.skb, packet, u32::from(mtu) << u16::BITS | u32::from(exit::PEER), vni);
    }
}

/// Caches the decision for a packet that is about to be routed out of the overlay.
#[inline(always)]
pub fn keep_for_outside(ctx: &TcContext, packet: &mut PacketContext) {
    if packet.draft.is_open {
        keep_in_cache(ctx.skb.skb, packet, exit::OUTSIDE.into(), 0);
    }
}

/// `way` has the exit, and the MTU in its upper half. See [`crate::packet::global`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn keep_in_cache(skb: *mut __sk_buff, packet: *mut PacketContext, way: u32, target: u32) -> bool {
    // SAFETY: the callers pass a mutable reference. The verifier demands the check for null.
    let Some(packet) = (unsafe { packet.as_mut() }) else { return false };
    // A client that is an endpoint of this node gets the reply only after further steps.
    if way as u8 == exit::OUTSIDE && node_local::ifindex(&packet.ip().destination()).is_some() {
        return false;
    }
    let decision = &mut packet.draft.decision;
    (decision.exit, decision.mtu, decision.target) = (way as u8, (way >> u16::BITS) as u16, target);
    decision.was_merged = skb::is_gso(&TcContext::new(skb)).into();
    if !flow_table::complete_trail(decision) {
        return false;
    }
    write_headers(packet);
    // Ports count only for the lookup of flows. So a decision without any holds for all connections of the pair.
    let Draft { key, decision, .. } = &packet.draft;
    if key.is_of_pair() && (decision.dependencies[0].index != 0 || decision.changes & !change::LINK != 0) {
        return false;
    }
    // Otherwise the compiler keeps the decision's words on the stack.
    atomic::barrier();
    store(&packet.draft, packet.transport.now).is_some()
}

#[inline(always)]
fn store(draft: &Draft, now: u64) -> Option<()> {
    let bucket = table::bucket(draft.hash)?;
    let way = bucket.find(draft.hash).unwrap_or_else(|| bucket.take_oldest(draft.hash));
    let entry = table::entry(draft.hash, way)?;
    entry.change(field!(entry.version).get(), || {
        field!(entry.generation).set(draft.generation);
        field!(entry.renewal).set(renew::next_time(now));
        field!(entry.key).copy_from(&draft.key);
        field!(entry.decision).copy_from(&draft.decision);
    });
    Some(())
}

#[inline(always)]
fn write_headers(PacketContext { headers, transport, draft, .. }: &mut PacketContext) {
    let ([first, second], (source_port, destination_port)) = (headers.link(), draft.key.ports());
    let decision = &mut draft.decision;
    (decision.link, decision.backend) = ([first, second], draft.backend);
    (decision.source_port, decision.destination_port) = (transport.source_port, transport.destination_port);
    decision.source = headers.ip.source();
    decision.destination = headers.ip.destination();
    decision.changes =
        if first == draft.key.link[0] && second == draft.key.link[1] { 0 } else { change::LINK };
    if decision.source != draft.header.source() || decision.source_port != source_port {
        decision.changes |= change::SOURCE;
    }
    if decision.destination != draft.header.destination() || decision.destination_port != destination_port {
        decision.changes |= change::DESTINATION;
    }
}
