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
    /// It has 2 to the power of this many elements.
    bits: u32,
}

pub const LATEST_MISS: Area<128> = Area { first_row: COUNT_ROWS, bits: 0 };
/// Many more than there are peers: two whose hashes share an element take turns.
pub const PEER_HOPS: Area<128> = LATEST_MISS.next(15);
/// Clients that are served at the same time. The kernel routes packets to a client without an element.
pub const CLIENT_HOPS: Area<64> = PEER_HOPS.next(15);
pub const HANDSHAKES: Area<8> = CLIENT_HOPS.next(14);
pub const DATAGRAMS: Area<8> = HANDSHAKES.next(12);
pub const SEEN_FLOWS: Area<8> = DATAGRAMS.next(15);

// An array that can be mapped begins at a page, and so its rows at cache lines.
#[map]
static NOTES: Array<Row> = Array::with_max_entries(SEEN_FLOWS.end(), BPF_F_MMAPABLE);

impl<const BYTES: usize> Area<BYTES> {
    const PER_ROW: u32 = (size_of::<Row>() / BYTES) as u32;

    /// The element that the highest bits of a hash select.
    #[inline(always)]
    pub fn by_hash<T>(self, hash: u32) -> Option<*mut T> {
        self.get(hash >> (u32::BITS - self.bits))
    }

    /// The element that the lowest bits of an index select.
    #[inline(always)]
    pub fn get<T>(self, index: u32) -> Option<*mut T> {
        const { assert!(size_of::<T>() <= BYTES && align_of::<T>() <= align_of::<Row>()) };
        let row = NOTES.get_ptr_mut(self.first_row + index % (1 << self.bits) / Self::PER_ROW)?;
        Some(atomic::checked(row).wrapping_byte_add((index % Self::PER_ROW) as usize * BYTES).cast())
    }

    const fn next<const NEXT: usize>(self, bits: u32) -> Area<NEXT> {
        Area { first_row: self.end(), bits }
    }

    const fn end(self) -> u32 {
        self.first_row + (1 << self.bits) / Self::PER_ROW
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
