//! The maps of the flow table. Other CPUs write them at any time.

use aya_ebpf::bindings::BPF_F_MMAPABLE;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use overlay_abi::flow_table::{
    self as layout, Expected, FlowBucket, FlowShare, FlowSlot, FlowTable, Stamp, buckets_for, entries_for,
};
use overlay_abi::map::{FLOW_SHARES_SIZE, MIN_FLOWS};
use overlay_abi::services::FlowKey;

use super::waiting_room;
use crate::atomic;
use crate::shared::{self, Shared, field};

// An array that can be mapped begins at a page, and so its elements at cache lines.
#[map]
static FLOW_ENTRIES: Array<FlowSlot> = Array::pinned(entries_for(MIN_FLOWS), BPF_F_MMAPABLE);
#[map]
static FLOW_BUCKETS: Array<FlowBucket> = Array::pinned(buckets_for(MIN_FLOWS), BPF_F_MMAPABLE);
#[map]
static FLOW_TABLE: Array<FlowTable> = Array::pinned(1, BPF_F_MMAPABLE);
#[map]
static FLOW_SHARES: Array<FlowShare> = Array::pinned(FLOW_SHARES_SIZE, BPF_F_MMAPABLE);

#[inline(always)]
pub fn table() -> Option<&'static Shared<FlowTable>> {
    shared::element(&FLOW_TABLE, 0)
}

#[inline(always)]
pub fn bucket(index: u32) -> Option<&'static Shared<FlowBucket>> {
    shared::element(&FLOW_BUCKETS, index)
}

#[inline(always)]
pub fn slot(index: u32) -> Option<&'static Shared<FlowSlot>> {
    shared::element(&FLOW_ENTRIES, index)
}

/// A slot of the table, or a place in the waiting room.
#[inline(always)]
pub fn slot_or_place(index: u32) -> Option<&'static Shared<FlowSlot>> {
    if index & waiting_room::PLACE == 0 { slot(index) } else { waiting_room::slot(index) }
}

#[inline(always)]
pub fn share(user: u32) -> Option<&'static Shared<FlowShare>> {
    shared::element(&FLOW_SHARES, user)
}

/// The ways of a bucket that have this tag, each as the highest bit of its byte.
#[inline(always)]
pub fn ways_with(bucket: &Shared<FlowBucket>, tag: u8) -> u64 {
    const LOW_BITS: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    // SAFETY: the tags are the first 8 bytes of a struct that is aligned for such a number.
    let tags = u64::from_le(unsafe { Shared::<u64>::from_ptr(bucket.as_ptr().cast()) }.get());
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

impl Shared<FlowTable> {
    #[inline(always)]
    pub fn hash(&self, key: &FlowKey) -> u64 {
        // SAFETY: the agent writes the secret once, before any program uses the table.
        layout::hash(key, unsafe { &(*self.as_ptr()).secret })
    }

    /// The index of the bucket that is a probe of a hash.
    #[inline(always)]
    pub fn bucket(&self, hash: u64, probe: u32) -> u32 {
        layout::bucket(hash, probe, field!(self.buckets).get())
    }

    /// The present epoch. The table's clock counts new flows, so that a flow's age says how soon its slot is needed.
    #[inline(always)]
    pub fn epoch(&self) -> u8 {
        field!(self.stored).get().wrapping_shr(field!(self.epoch_bits).get()) as u8
    }
}

impl Shared<FlowSlot> {
    #[inline(always)]
    pub fn stamp(&self) -> Stamp {
        field!(self.stamp).get()
    }

    /// Writes `new` if the stamp is `expected`. Returns what it was.
    #[inline(always)]
    pub fn replace_stamp(&self, expected: Stamp, new: Stamp) -> Stamp {
        Stamp(field!(self.stamp.0).compare_exchange(expected.0, new.0))
    }

    /// The protocol and the scope of the flow's key, with zeros for the rest.
    #[inline(always)]
    pub fn class(&self) -> FlowKey {
        FlowKey {
            protocol: field!(self.key.protocol).get(),
            scope: field!(self.key.scope).get(),
            ..FlowKey::default()
        }
    }

    #[inline(always)]
    pub fn expected(&self) -> &Shared<Expected> {
        let place = field!(self.flow.seen).as_ptr();
        // SAFETY: both types have the same size and alignment.
        unsafe { Shared::from_ptr(place.cast()) }
    }

    /// Notes the sequence number that is [`Expected`] of the server, or of the client.
    #[inline(always)]
    pub fn expect(&self, of_server: bool, sequence: u32) {
        let expected = self.expected();
        let [client, server] = [0, 1].map(|end| field!(expected.0).at(end));
        // Each write takes the cache line from the CPU of the other direction.
        if of_server && server.get() != sequence {
            server.set(sequence);
            // Otherwise the compiler computes the place from the flag, whose range the verifier does not know.
            atomic::barrier();
        } else if !of_server && client.get() != sequence {
            client.set(sequence);
        }
    }
}
