//! The entries, and the buckets that say which connection has which. A packet without an entry reads only its bucket.

use aya_ebpf::bindings::BPF_F_MMAPABLE;
use aya_ebpf::helpers::bpf_get_prandom_u32;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use overlay_abi::cache::map::CACHE_SIZE;
use overlay_abi::cache::{BUCKETS, CacheEntry, WAYS};

use crate::shared::{self, Shared, field};
use crate::state::notes::CACHE_BUCKETS;

/// A connection gets an entry after so many packets. Otherwise short connections would write entries that nobody reads.
const PACKETS_BEFORE_ENTRY: u16 = 4;
/// The bits of a candidate that count its packets. The others are those of its tag.
const PACKETS: u16 = 0b111;
/// One packet in so many displaces another candidate. If each did, two connections that take turns would never get an entry.
const DISPLACING: u32 = 4;

// An array that can be mapped begins at a page, and so its entries at cache lines.
#[map]
static CACHE: Array<CacheEntry> = Array::with_max_entries(CACHE_SIZE, BPF_F_MMAPABLE);

/// Hints about the entries. If two CPUs write one at once, a packet takes the slow path at worst.
#[repr(C)]
pub(super) struct Bucket {
    /// For each entry, the [`tag`] of its key, or 0 if it was never used.
    tags: [u16; WAYS as usize],
    /// Connections that want an entry.
    candidates: [u16; WAYS as usize],
}

#[inline(always)]
pub(super) fn bucket(hash: u32) -> Option<&'static Shared<Bucket>> {
    CACHE_BUCKETS.get(hash >> u16::BITS)
}

#[inline(always)]
pub(super) fn entry(hash: u32, way: usize) -> Option<&'static Shared<CacheEntry>> {
    shared::element(&CACHE, (hash >> u16::BITS) % BUCKETS * WAYS + way as u32)
}

#[inline(always)]
const fn tag(hash: u32) -> u16 {
    hash as u16 | 1 << 15
}

impl Shared<Bucket> {
    /// The way whose entry probably has the key with this hash.
    #[inline(always)]
    pub(super) fn find(&self, hash: u32) -> Option<usize> {
        field!(self.tags).iter().position(|other| other.get() == tag(hash))
    }

    /// Counts a packet of a connection without an entry, and returns whether it may have one now.
    #[inline(always)]
    pub(super) fn admits(&self, hash: u32) -> bool {
        let (candidate, own) = (field!(self.candidates).at(hash as usize), tag(hash) & !PACKETS);
        match candidate.get() {
            present if present == own | PACKETS_BEFORE_ENTRY => return true,
            present if present & !PACKETS == own => candidate.set(present + 1),
            // SAFETY: the helper has no arguments.
            present if present == 0 || unsafe { bpf_get_prandom_u32() }.is_multiple_of(DISPLACING) => {
                candidate.set(own + 1);
            }
            _ => {}
        }
        false
    }

    /// Gives a connection the way that has been idle longest.
    #[inline(always)]
    pub(super) fn take_oldest(&self, hash: u32) -> usize {
        let renewal = |way: &usize| entry(hash, *way).map_or(0, |entry| field!(entry.renewal).get());
        let way = (0..WAYS as usize).min_by_key(renewal).unwrap_or(0);
        field!(self.tags).at(way).set(tag(hash));
        field!(self.candidates).at(hash as usize).set(0);
        way
    }
}

impl Shared<CacheEntry> {
    /// Calls `write` under the entry's lock, if the entry still has this version. No program waits for another.
    #[inline(always)]
    pub(super) fn change(&self, version: u64, write: impl FnOnce()) {
        let (lock, version) = (field!(self.version), version & !1);
        if lock.compare_exchange(version, version + 1) == version {
            write();
            lock.release(version + 2);
        }
    }
}
