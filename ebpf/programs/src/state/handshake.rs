//! The backend that each recent SYN has gone to. A SYN stores no flow, and the Maglev table may change before the handshake ends.
//!
//! The hash of a flow selects one element, which the next SYN with that hash overwrites. So a flood costs no memory, and at
//! worst leaves the choice to the Maglev table again.

use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;

const INDEX_BITS: u32 = 14;

/// The hash of a flow in the upper half, and the slot of its backend in the lower one.
#[map]
static HANDSHAKES: Array<u64> = Array::with_max_entries(1 << INDEX_BITS, 0);

#[inline(always)]
pub fn store(hash: u32, slot: u32) {
    if let Some(element) = HANDSHAKES.get_ptr_mut(index(hash)) {
        // SAFETY: the memory is the map's, and a number of this size is written at once.
        unsafe { element.write_volatile(u64::from(hash) << u32::BITS | u64::from(slot)) };
    }
}

/// The slot of the backend that got the SYN of the flow with this hash, or 0.
#[inline(always)]
pub fn backend(hash: u32) -> u32 {
    match HANDSHAKES.get(index(hash)).copied() {
        Some(element) if element >> u32::BITS == u64::from(hash) => element as u32,
        _ => 0,
    }
}

#[inline(always)]
const fn index(hash: u32) -> u32 {
    hash >> (u32::BITS - INDEX_BITS)
}
