//! The numbers that tell whether the entries of the cache hold. [`overlay_abi::cache::word`] lists them.

use aya_ebpf::bindings::BPF_F_MMAPABLE;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use overlay_abi::cache::map::CACHE_STATE_SIZE;
use overlay_abi::cache::{Subject, word};
use overlay_abi::notes::Count;

use super::notes;
use crate::shared::{self, Shared};

#[map]
static CACHE_STATE: Array<u64> = Array::pinned(CACHE_STATE_SIZE, BPF_F_MMAPABLE);

#[inline(always)]
pub fn read(index: u32) -> u64 {
    shared::element(&CACHE_STATE, index).map_or(0, Shared::get)
}

/// Whether [`has_changed`] knows of all changes between two generations.
#[inline(always)]
pub fn knows_changes(from: u64, to: u64) -> bool {
    to.wrapping_sub(from).is_multiple_of(Subject::CHANGE)
        && notes::read(Count::NotedGeneration).wrapping_sub(to).cast_signed() >= 0
}

/// Whether the agent has changed something about a subject since a generation.
#[inline(always)]
pub fn has_changed(Subject(index): Subject, generation: u64) -> bool {
    notes::SUBJECTS
        .get::<u64>(index)
        .is_none_or(|latest| latest.get().wrapping_sub(generation).cast_signed() > 0)
}

/// Voids all entries. Call it after a change, outside of the flow table, of something that decides on packets.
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
    if let Some(number) = shared::element(&CACHE_STATE, index) {
        number.add(1);
    }
}
