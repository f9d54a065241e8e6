//! The areas of the [notes](overlay_abi::notes). Any CPU may write them at any time.

use aya_ebpf::bindings::BPF_F_MMAPABLE;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use overlay_abi::cache;
use overlay_abi::notes::{COUNT_ROWS, Count, FIRST_WAITING_ROW, Row, WAITING_ROWS};

use crate::atomic;
use crate::shared::{self, Shared};

/// 2^64 divided by the golden ratio. A product with it has all bits of the other factor in its highest ones.
pub const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

/// A table whose elements have so many bytes. Each has one user, who always asks for the same type.
#[derive(Clone, Copy)]
pub struct Area<const BYTES: usize> {
    first_row: u32,
    elements: u32,
}

pub const SUBJECTS: Area<8> = Area { first_row: COUNT_ROWS, elements: cache::Subject::COUNT };
pub const WAITING_FLOWS: Area<{ size_of::<Row>() }> =
    Area { first_row: FIRST_WAITING_ROW, elements: WAITING_ROWS };
pub const WAITING_TAGS: Area<8> = WAITING_FLOWS.next(WAITING_ROWS / 2);
pub const LATEST_MISS: Area<128> = WAITING_TAGS.next(1);
/// Many more than there are peers: two whose hashes share an element take turns.
pub const PEER_HOPS: Area<128> = LATEST_MISS.next(20_480);
/// Clients that are served at the same time. The kernel routes packets to a client without an element.
pub const CLIENT_HOPS: Area<64> = PEER_HOPS.next(32_768);
pub const HANDSHAKES: Area<8> = CLIENT_HOPS.next(16_384);
pub const DATAGRAMS: Area<8> = HANDSHAKES.next(4096);
pub const SEEN_FLOWS: Area<8> = DATAGRAMS.next(16_384);
pub const ADMITTED_CLIENTS: Area<32> = SEEN_FLOWS.next(7168);
pub const BANNED_CLIENTS: Area<16> = ADMITTED_CLIENTS.next(2048);
pub const OUTBOUND: Area<8> = BANNED_CLIENTS.next(16_384);
pub const REPEATED_SYNS: Area<8> = OUTBOUND.next(256);
pub const PAID_UNTIL: Area<8> = REPEATED_SYNS.next(8192);
pub const DISCOVERIES: Area<8> = PAID_UNTIL.next(2048);
pub const STREAMS: Area<32> = DISCOVERIES.next(8192);
pub const ARRIVALS: Area<32> = STREAMS.next(8192);
pub const LISTENERS: Area<8> = ARRIVALS.next(4096);
pub const CACHE_BUCKETS: Area<16> = LISTENERS.next(cache::BUCKETS);

// An array that can be mapped begins at a page, and so its rows at cache lines.
#[map]
static NOTES: Array<Row> = Array::with_max_entries(CACHE_BUCKETS.end(), BPF_F_MMAPABLE);

impl<const BYTES: usize> Area<BYTES> {
    const PER_ROW: u32 = (size_of::<Row>() / BYTES) as u32;

    /// The element that the hash of a key selects.
    #[inline(always)]
    pub fn by_key<T>(self, key: u64) -> Option<&'static Shared<T>> {
        // With a product alone, keys that have equal distances may crowd in a few elements.
        let mixed = key.wrapping_mul(SPREAD);
        self.by_hash(((mixed ^ mixed >> u32::BITS).wrapping_mul(SPREAD) >> u32::BITS) as u32)
    }

    /// The element that the highest bits of a hash select.
    #[inline(always)]
    pub fn by_hash<T>(self, hash: u32) -> Option<&'static Shared<T>> {
        self.element(((u64::from(hash) * u64::from(self.elements)) >> u32::BITS) as u32)
    }

    /// The element that the lowest bits of an index select.
    #[inline(always)]
    pub fn get<T>(self, index: u32) -> Option<&'static Shared<T>> {
        self.element(index % self.elements)
    }

    #[inline(always)]
    fn element<T>(self, index: u32) -> Option<&'static Shared<T>> {
        const { assert!(size_of::<T>() <= BYTES && align_of::<T>() <= align_of::<Row>()) };
        let row = NOTES.get_ptr_mut(self.first_row + index / Self::PER_ROW)?;
        let offset = (index % Self::PER_ROW) as usize * BYTES;
        // SAFETY: the element lies in the row, at a multiple of its area's size.
        Some(unsafe { Shared::from_ptr(atomic::checked(row).wrapping_byte_add(offset).cast()) })
    }

    const fn next<const NEXT: usize>(self, elements: u32) -> Area<NEXT> {
        Area { first_row: self.end(), elements }
    }

    const fn end(self) -> u32 {
        self.first_row + self.elements.div_ceil(Self::PER_ROW)
    }
}

#[inline(always)]
pub fn number(count: Count) -> Option<&'static Shared<u64>> {
    shared::element(&NOTES, count as u32).map(|row| row.at(0))
}

#[inline(always)]
pub fn read(count: Count) -> u64 {
    number(count).map_or(0, Shared::get)
}

#[inline(always)]
pub fn write(count: Count, value: u64) {
    if let Some(number) = number(count) {
        number.set(value);
    }
}

#[inline(always)]
pub fn raise(count: Count) {
    if let Some(number) = number(count) {
        number.add(1);
    }
}
