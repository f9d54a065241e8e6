//! Learns whether direct replies get past the nodes' router. The nodes' own probes show only that they pass between the nodes, and a
//! router may drop what comes from one node with the address of another.
//!
//! Only TCP can tell: its client completes the handshake, or repeats its SYN and gets the next reply through the ingress node. That way
//! is always right, so UDP takes it until TCP has proved the direct one.

use overlay_abi::notes::Count;
use overlay_abi::services::service_flag;

use crate::clock::{SECOND, since};
use crate::maps;
use crate::packet::context::PacketContext;
use crate::state::{flow, notes};

/// How long a result holds. After a failure, TCP then tries the direct way again.
const VALIDITY: u64 = 3600 * SECOND;
/// A repeated SYN is blamed on ordinary loss if another client has got a direct reply within this time.
const RECENT: u64 = 5 * SECOND;

/// Whether the replies to a client's packet, which a peer has sent here, should return through that peer.
#[inline(never)]
pub fn is_doubted(packet: &PacketContext, service: u32) -> bool {
    if !is_routed(packet) {
        return false;
    }
    let (worked, failed) = (notes::read(Count::DirectWorked), notes::read(Count::DirectFailed));
    let holds = |result, other| result > other && since(result, packet.transport.now) < VALIDITY;
    let is_doubted = if packet.is_udp() { !holds(worked, failed) } else { holds(failed, worked) };
    is_doubted && maps::service(service).is_some_and(|service| service.flags & service_flag::DIRECT == 0)
}

/// Notes that a client repeats its SYN after a direct reply. `packet.key` is that of the replies.
#[inline(never)]
pub fn note_repeated_syn(packet: &PacketContext) {
    let hash = flow::quick_hash(&packet.key);
    if let Some(note) = notes::REPEATED_SYNS.get::<u64>(hash) {
        note.set(hash.into());
    }
}

/// Learns from a handshake that is complete now.
#[inline(never)]
pub fn note_handshake(packet: &PacketContext, was_direct: bool) {
    if packet.ingress.is_none() || !is_routed(packet) {
        return;
    }
    let (now, hash) = (packet.transport.now, flow::quick_hash(&packet.key));
    let since_proof = since(notes::read(Count::DirectWorked), now);
    if was_direct {
        // All CPUs read this number, so it is written rarely.
        if since_proof > SECOND {
            notes::write(Count::DirectWorked, now);
        }
    } else if since_proof > RECENT
        && notes::REPEATED_SYNS.get::<u64>(hash).is_some_and(|note| note.get() == u64::from(hash))
    {
        notes::write(Count::DirectFailed, now);
    }
}

/// Whether the packet has passed a router. Systems begin with one of three hop limits, and the ingress node does not lower it.
#[inline(always)]
fn is_routed(packet: &PacketContext) -> bool {
    !matches!(packet.ip().hop_limit(), 64 | 128 | 255)
}
