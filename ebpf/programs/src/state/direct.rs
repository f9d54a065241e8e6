//! Tells whether an endpoint has a direct connection with another one. Such a connection has no flow, so the endpoint's own sockets
//! tell. A UDP socket that is not connected cannot, so recent datagrams are noted as well.
//!
//! All keys are those of the connection's replies.

use aya_ebpf::bindings::{BPF_TCP_ESTABLISHED, BPF_TCP_LISTEN, BPF_TCP_TIME_WAIT};
use aya_ebpf::programs::TcContext;
use overlay_abi::services::FlowKey;
use overlay_packet::ip;
use overlay_packet::transport::flow_hash;

use super::notes::DATAGRAMS;
use super::{flow_table, sockets};
use crate::clock::SECOND;
use crate::packet::skb;
use crate::shared::Shared;

/// For how many seconds a datagram keeps its port.
const DATAGRAM_LIFETIME: u32 = 120;

/// Whether the endpoint that has sent the packet has this connection.
#[inline(always)]
pub fn exists(ctx: &TcContext, key: &FlowKey, now: u64) -> bool {
    if key.protocol != ip::protocol::TCP {
        return has_recent_datagram(key, now) || socket_state::<false>(ctx, key) == BPF_TCP_ESTABLISHED;
    }
    !matches!(socket_state::<true>(ctx, key), sockets::NONE | BPF_TCP_TIME_WAIT | BPF_TCP_LISTEN)
}

/// Notes a datagram. False if one with this key was already noted in this second.
///
/// A note has the hash of a key in the upper half, and the second of its latest datagram in the lower one. The hash selects the
/// element, so a key may displace another.
#[inline(never)]
pub fn note_datagram(key: &FlowKey, now: u64) -> bool {
    flow_table::shorten_trail();
    let hash = hash(key);
    let Some(element) = DATAGRAMS.by_hash::<u64>(hash) else { return true };
    let note = u64::from(hash) << u32::BITS | u64::from(second(now));
    if element.get() == note {
        return false;
    }
    element.set(note);
    true
}

#[inline(never)]
fn has_recent_datagram(key: &FlowKey, now: u64) -> bool {
    let hash = hash(key);
    DATAGRAMS.by_hash::<u64>(hash).map(Shared::get).is_some_and(|note| {
        note >> u32::BITS == u64::from(hash) && second(now).saturating_sub(note as u32) < DATAGRAM_LIFETIME
    })
}

#[inline(always)]
fn hash(key: &FlowKey) -> u32 {
    let ports = u32::from(key.source_port) << 16 | u32::from(key.destination_port);
    flow_hash(&key.source, &key.destination, ports, key.protocol) ^ key.vni
}

#[inline(always)]
const fn second(now: u64) -> u32 {
    (now / SECOND) as u32
}

#[inline(never)]
fn socket_state<const TCP: bool>(ctx: &TcContext, key: &FlowKey) -> u32 {
    let (from, to) = ((&key.source, key.source_port), (&key.destination, key.destination_port));
    sockets::state::<TCP>(ctx.skb.skb, skb::metadata(ctx).ifindex, from, to)
}
