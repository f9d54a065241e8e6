//! The allocation of Maglev tables in the data path's array. The array holds all tables, and each table has a region of
//! it.
//!
//! A BPF program may read a table at any time. So a new table is written to a free region, and then the entries of the services
//! are switched to it. Only in a full array does a table take the region of the one that it replaces.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::FreeRanges;

/// A range of consecutive array elements. It has at least one element.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Region {
    offset: u32,
    size: u32,
}

impl Region {
    /// The number of elements in the array.
    pub const CAPACITY: u32 = 1 << 22;

    /// Makes a region. Returns `None` if `size` is 0 or the region would not fit into the array.
    pub fn new(offset: u32, size: u32) -> Option<Self> {
        let fits = size > 0 && offset.checked_add(size).is_some_and(|end| end <= Self::CAPACITY);
        fits.then_some(Self { offset, size })
    }

    /// Returns the index of the first element.
    pub const fn offset(self) -> u32 {
        self.offset
    }

    /// Returns the number of elements.
    pub const fn size(self) -> u32 {
        self.size
    }

    /// Returns the index after the last element.
    pub const fn end(self) -> u32 {
        self.offset + self.size
    }

    /// Returns the indexes of the elements.
    pub const fn range(self) -> Range<u32> {
        self.offset..self.end()
    }

    /// The parts of the array that are free beside these tables.
    pub fn free_beside(used: impl IntoIterator<Item = MaglevTable>) -> FreeRanges {
        FreeRanges::new(0..Self::CAPACITY, used.into_iter().map(|table| table.region.range()))
    }
}

/// A Maglev table in the array.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MaglevTable {
    /// The table's region.
    pub region: Region,
    /// The digest of the table's inputs: [`super::maglev::digest`].
    pub digest: u64,
}

impl MaglevTable {
    /// The same region, with a digest that stands for no inputs and for no other region.
    pub(crate) fn invalidated(self) -> Self {
        Self { digest: self.region.offset.into(), ..self }
    }
}

/// Allocates regions for Maglev tables.
#[derive(Debug)]
pub struct TableAllocator<'a> {
    tables: BTreeMap<u64, MaglevTable>,
    /// The digests of the existing tables that are still wanted.
    kept: BTreeSet<u64>,
    free: &'a mut FreeRanges,
}

impl<'a> TableAllocator<'a> {
    /// Starts with tables that are in the array.
    pub fn observed(found: impl IntoIterator<Item = MaglevTable>, free: &'a mut FreeRanges) -> Self {
        let mut tables = BTreeMap::new();
        for table in found {
            tables.entry(table.digest).or_insert(table);
        }
        Self { tables, kept: BTreeSet::new(), free }
    }

    /// Returns the existing table with this digest, or allocates the first free region of this size. Returns `None` if
    /// there is no such region.
    pub fn allocate(&mut self, digest: u64, size: u32) -> Option<MaglevTable> {
        if let Some(table) = self.tables.get(&digest) {
            self.kept.insert(digest);
            return Some(*table);
        }
        let table = MaglevTable { region: Region::new(self.free.take(size)?, size)?, digest };
        self.tables.insert(digest, table);
        Some(table)
    }

    /// Allocates the start of a `former` table's region, unless that is too small or still wanted. While the table is written, each
    /// entry has an old or a new backend.
    pub(crate) fn overwrite(&mut self, former: MaglevTable, digest: u64, size: u32) -> Option<MaglevTable> {
        if size > former.region.size
            || self.kept.contains(&former.digest)
            || self.tables.get(&former.digest) != Some(&former)
        {
            return None;
        }
        let table = MaglevTable { region: Region::new(former.region.offset, size)?, digest };
        self.tables.remove(&former.digest);
        self.tables.insert(digest, table);
        Some(table)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(offset: u32, size: u32, digest: u64) -> MaglevTable {
        MaglevTable { region: Region::new(offset, size).unwrap(), digest }
    }

    #[test]
    fn existing_tables_keep_their_region_and_new_ones_get_the_first_free_one() {
        let found = [table(10, 10, 1), table(25, 10, 2), table(30, 10, 3)];
        let mut free = Region::free_beside(found);
        let mut regions = TableAllocator::observed(found, &mut free);
        assert_eq!(regions.allocate(2, 10), Some(table(25, 10, 2)));
        assert_eq!(regions.allocate(4, 5), Some(table(0, 5, 4)));
        assert_eq!(regions.allocate(5, 6), Some(table(40, 6, 5)));
        assert_eq!(regions.allocate(6, 5), Some(table(5, 5, 6)));
        assert_eq!(regions.allocate(7, 5), Some(table(20, 5, 7)));
        assert_eq!(regions.allocate(8, 1), Some(table(46, 1, 8)));
        assert_eq!(regions.allocate(4, 5), Some(table(0, 5, 4)));
    }

    #[test]
    fn a_table_is_overwritten_once_and_only_if_nobody_wants_it() {
        let found @ [wanted, unwanted] = [table(0, 10, 1), table(10, 10, 2)];
        let mut free = Region::free_beside(found);
        let mut regions = TableAllocator::observed(found, &mut free);
        assert_eq!(regions.allocate(1, 10), Some(wanted));
        assert_eq!(regions.overwrite(wanted, 3, 10), None);
        assert_eq!(regions.overwrite(unwanted, 3, 11), None);
        assert_eq!(regions.overwrite(unwanted, 3, 5), Some(table(10, 5, 3)));
        assert_eq!(regions.overwrite(unwanted, 4, 5), None);
        assert_eq!(regions.allocate(2, 10), Some(table(20, 10, 2)));
    }

    #[test]
    fn allocation_fails_when_the_array_is_full() {
        let found = [table(1, Region::CAPACITY - 2, 1)];
        let mut free = Region::free_beside(found);
        let mut regions = TableAllocator::observed(found, &mut free);
        assert_eq!(regions.allocate(2, 2), None);
        assert_eq!(regions.allocate(3, 1), Some(table(0, 1, 3)));
        assert_eq!(regions.allocate(4, 1), Some(table(Region::CAPACITY - 1, 1, 4)));
        assert_eq!(regions.allocate(5, 1), None);
        for (offset, size) in [(0, 0), (Region::CAPACITY, 1), (1, Region::CAPACITY), (u32::MAX, 1)] {
            assert_eq!(Region::new(offset, size), None);
        }
    }
}
