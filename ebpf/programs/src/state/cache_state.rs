//! The numbers that all CPUs share for their caches of finished headers. [`overlay_abi::cache::word`] lists them.

use aya_ebpf::bindings::BPF_F_MMAPABLE;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use overlay_abi::cache::map::CACHE_STATE_SIZE;
use overlay_abi::cache::word;

use crate::atomic;

#[map]
static CACHE_STATE: Array<u64> = Array::pinned(CACHE_STATE_SIZE, BPF_F_MMAPABLE);

#[inline(always)]
pub fn read(index: u32) -> u64 {
    CACHE_STATE.get(index).map_or(0, atomic::load)
}

/// Voids the entries of all CPUs. Call it after a change, outside of the flow table, of something that decides on packets.
#[inline(always)]
pub fn void_all() {
    raise(word::GENERATION);
}

/// The index of the counter for the flows with this hash.
#[inline(always)]
pub const fn stores_of(hash: u64) -> u32 {
    word::FIRST_STORES + (hash >> 16) as u32 % word::STORES
}

#[inline(always)]
pub fn raise(index: u32) {
    if let Some(number) = CACHE_STATE.get_ptr_mut(index) {
        // SAFETY: the memory is the map's, and changes only atomically.
        atomic::add(unsafe { &mut *number }, 1);
    }
}
