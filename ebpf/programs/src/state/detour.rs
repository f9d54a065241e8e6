//! A backend that is out on one port stays in its service's tables. Clients that would reach it on that port take a *detour*: a
//! Maglev table of its siblings. So its other ports, and the clients of other backends, notice nothing.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::macros::map;
use aya_ebpf::maps::HashMap;
use overlay_abi::services::map::DETOURS_SIZE;
use overlay_abi::services::{AffinityKey, Detour, DetourKey, FlowKey, node_flag};
use overlay_packet::ip;

use super::affinity;
use crate::maps;
use crate::packet::transport::{Part, Transport};

#[map]
static DETOURS: HashMap<DetourKey, Detour> = HashMap::pinned(DETOURS_SIZE, BPF_F_NO_PREALLOC);

/// The slot of the backend for a new flow that would go to the one in `slot`.
#[inline(always)]
pub fn follow(slot: u32, key: &FlowKey, hash: u32) -> u32 {
    match other_backend(slot, key, hash) {
        0 => slot,
        other => other,
    }
}

/// Whether a known flow needs another backend than the one in `slot`. An open TCP connection cannot move.
#[inline(always)]
pub fn moves(slot: u32, key: &FlowKey, transport: &Transport) -> bool {
    let can_move =
        transport.opens() || transport.protocol == ip::protocol::UDP && transport.part != Part::Quoted;
    can_move && other_backend(slot, key, 0) != 0
}

/// Stores the backend of a client's new flow. After a detour, the client keeps its usual backend for the other ports.
#[inline(always)]
pub fn store_affinity(client: &AffinityKey, key: &FlowKey, slot: u32) {
    let usual = affinity::backend(client);
    let slot = if usual != 0 && other_backend(usual, key, 0) != 0 { usual } else { slot };
    if let Some(backend) = maps::backend(slot) {
        affinity::store(client, slot, backend.generation);
    }
}

/// The slot that the detour leads to, or 0 if there is none.
#[inline(always)]
fn other_backend(slot: u32, key: &FlowKey, hash: u32) -> u32 {
    let any_exists = maps::node().is_some_and(|node| node.flags & node_flag::DETOURS != 0);
    if any_exists { look_up_detour(slot, key, hash) } else { 0 }
}

/// A [global](crate::packet::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn look_up_detour(backend: u32, key: *const FlowKey, hash: u32) -> u32 {
    // SAFETY: the caller passes a reference. The verifier demands the check for null.
    let Some(key) = (unsafe { key.as_ref() }) else { return 0 };
    let asked = DetourKey { backend, port: key.destination_port, protocol: key.protocol, scope: key.scope };
    // SAFETY: the map is not preallocated, so the entry stays whole until the program ends.
    let Some(detour) = (unsafe { DETOURS.get(&asked) }) else { return 0 };
    maps::maglev_slot(if key.source.is_v4() { &detour.v4 } else { &detour.v6 }, hash)
}
