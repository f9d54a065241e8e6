//! The backend that each recent SYN has gone to. A SYN stores no flow, and the Maglev table may change before the handshake ends.
//!
//! The hash of a flow selects one element, which the next SYN with that hash overwrites. So a flood costs no memory, and at
//! worst leaves the choice to the Maglev table again.

use super::notes::HANDSHAKES;
use crate::shared::Shared;

/// An element has the hash of a flow in the upper half, and the slot of its backend in the lower one.
#[inline(always)]
pub fn store(hash: u32, slot: u32) {
    if let Some(element) = HANDSHAKES.by_hash::<u64>(hash) {
        element.set(u64::from(hash) << u32::BITS | u64::from(slot));
    }
}

/// The slot of the backend that got the SYN of the flow with this hash, or 0.
#[inline(always)]
pub fn backend(hash: u32) -> u32 {
    match HANDSHAKES.by_hash::<u64>(hash).map(Shared::get) {
        Some(element) if element >> u32::BITS == u64::from(hash) => element as u32,
        _ => 0,
    }
}
