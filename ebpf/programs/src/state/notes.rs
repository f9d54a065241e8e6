//! The areas of the [notes](overlay_abi::notes). Any CPU may write them at any time.

use aya_ebpf::bindings::BPF_F_MMAPABLE;
use aya_ebpf::macros::map;
use aya_ebpf::maps::Array;
use overlay_abi::notes::{COUNT_ROWS, Count, Row};

use crate::atomic;

/// A table whose elements have so many bytes. Each has one user, who always asks for the same type.
#[derive(Clone, Copy)]
pub struct Area<const BYTES: usize> {
    first_row: u32,
    elements: u32,
}

pub const LATEST_MISS: Area<128> = Area { first_row: COUNT_ROWS, elements: 1 };
/// Many more than there are peers: two whose hashes share an element take turns.
pub const PEER_HOPS: Area<128> = LATEST_MISS.next(24_576);
/// Clients that are served at the same time. The kernel routes packets to a client without an element.
pub const CLIENT_HOPS: Area<64> = PEER_HOPS.next(32_768);
pub const HANDSHAKES: Area<8> = CLIENT_HOPS.next(16_384);
pub const DATAGRAMS: Area<8> = HANDSHAKES.next(4096);
pub const SEEN_FLOWS: Area<8> = DATAGRAMS.next(32_768);
pub const WAITING_TAGS: Area<8> = SEEN_FLOWS.next(2048);
pub const WAITING_FLOWS: Area<{ size_of::<Row>() }> = WAITING_TAGS.next(2 * WAITING_TAGS.elements);

// An array that can be mapped begins at a page, and so its rows at cache lines.
#[map]
static NOTES: Array<Row> = Array::with_max_entries(WAITING_FLOWS.end(), BPF_F_MMAPABLE);

impl<const BYTES: usize> Area<BYTES> {
    const PER_ROW: u32 = (size_of::<Row>() / BYTES) as u32;

    /// The element that the highest bits of a hash select.
    #[inline(always)]
    pub fn by_hash<T>(self, hash: u32) -> Option<*mut T> {
        self.element(((u64::from(hash) * u64::from(self.elements)) >> u32::BITS) as u32)
    }

    /// The element that the lowest bits of an index select.
    #[inline(always)]
    pub fn get<T>(self, index: u32) -> Option<*mut T> {
        self.element(index % self.elements)
    }

    #[inline(always)]
    fn element<T>(self, index: u32) -> Option<*mut T> {
        const { assert!(size_of::<T>() <= BYTES && align_of::<T>() <= align_of::<Row>()) };
        let row = NOTES.get_ptr_mut(self.first_row + index / Self::PER_ROW)?;
        Some(atomic::checked(row).wrapping_byte_add((index % Self::PER_ROW) as usize * BYTES).cast())
    }

    const fn next<const NEXT: usize>(self, elements: u32) -> Area<NEXT> {
        Area { first_row: self.end(), elements }
    }

    const fn end(self) -> u32 {
        self.first_row + self.elements.div_ceil(Self::PER_ROW)
    }
}

#[inline(always)]
pub fn read(count: Count) -> u64 {
    NOTES.get(count as u32).map_or(0, |row| row[0])
}

#[inline(always)]
pub fn raise(count: Count) {
    if let Some(row) = NOTES.get_ptr_mut(count as u32) {
        // SAFETY: the memory is the map's.
        atomic::add(unsafe { &mut (*row)[0] }, 1);
    }
}
