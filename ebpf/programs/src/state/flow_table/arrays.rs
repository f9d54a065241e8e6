//! The maps of the flow table. Other CPUs write them at any time.

use aya_ebpf::bindings::BPF_F_MMAPABLE;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use overlay_abi::flow_table::{
    Expected, FlowBucket, FlowShare, FlowSlot, FlowTable, buckets_for, entries_for,
};
use overlay_abi::map::{FLOW_SHARES_SIZE, MIN_FLOWS};

use super::waiting_room;
use crate::atomic;

// An array that can be mapped begins at a page, and so its elements at cache lines.
#[map]
static FLOW_ENTRIES: Array<FlowSlot> = Array::pinned(entries_for(MIN_FLOWS), BPF_F_MMAPABLE);
#[map]
static FLOW_BUCKETS: Array<FlowBucket> = Array::pinned(buckets_for(MIN_FLOWS), BPF_F_MMAPABLE);
#[map]
static FLOW_TABLE: Array<FlowTable> = Array::pinned(1, BPF_F_MMAPABLE);
#[map]
static FLOW_SHARES: Array<FlowShare> = Array::pinned(FLOW_SHARES_SIZE, BPF_F_MMAPABLE);

macro_rules! element {
    ($map:ident, $index:expr) => {
        // SAFETY: the memory is the map's, and any bytes are a valid element.
        $map.get_ptr_mut($index).map(|element| unsafe { &mut *element })
    };
}

#[inline(always)]
pub fn table() -> Option<&'static mut FlowTable> {
    element!(FLOW_TABLE, 0)
}

#[inline(always)]
pub fn bucket(index: u32) -> Option<&'static mut FlowBucket> {
    element!(FLOW_BUCKETS, index)
}

#[inline(always)]
pub fn slot(index: u32) -> Option<&'static mut FlowSlot> {
    element!(FLOW_ENTRIES, index)
}

/// A slot of the table, or a place in the waiting room.
#[inline(always)]
pub fn slot_or_place(index: u32) -> Option<&'static mut FlowSlot> {
    if index & waiting_room::PLACE == 0 { slot(index) } else { waiting_room::slot(index) }
}

#[inline(always)]
pub fn expected(slot: &mut FlowSlot) -> &mut Expected {
    // SAFETY: both have the same size and alignment, and any bytes are valid.
    unsafe { &mut *(&raw mut slot.flow.seen).cast() }
}

#[inline(always)]
pub fn share(user: u32) -> Option<&'static mut FlowShare> {
    element!(FLOW_SHARES, user)
}

/// The ways of a bucket that have this tag, each as the highest bit of its byte.
#[inline(always)]
pub fn ways_with(bucket: &FlowBucket, tag: u8) -> u64 {
    const LOW_BITS: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    // SAFETY: the tags are the first 8 bytes of a struct that is aligned for such a number.
    let tags = u64::from_le(atomic::load(unsafe { &*core::ptr::from_ref(bucket).cast() }));
    let difference = tags ^ u64::from(tag).wrapping_mul(0x0101_0101_0101_0101);
    !((difference & LOW_BITS).wrapping_add(LOW_BITS) | difference | LOW_BITS)
}

/// The number of the first of such ways, and its bit.
#[inline(always)]
pub const fn first(ways: u64) -> (u32, u64) {
    let bit = ways & ways.wrapping_neg();
    // BPF cannot count zeros. The product has one of the factor's bytes on top.
    (((bit >> 7).wrapping_mul(0x0001_0203_0405_0607) >> 56) as u32, bit)
}
