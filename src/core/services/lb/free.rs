//! The free parts of an array of the data path.

use std::collections::BTreeMap;
use std::ops::Range;

/// The ends of the free ranges, by their starts. No two touch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FreeRanges(BTreeMap<u32, u32>);

impl FreeRanges {
    /// What is left of `all` beside the `used` ranges, which may overlap.
    pub fn new(all: Range<u32>, used: impl IntoIterator<Item = Range<u32>>) -> Self {
        let mut used = Vec::from_iter(used);
        used.sort_unstable_by_key(|range| range.start);
        let (mut free, mut start) = (BTreeMap::new(), all.start);
        for range in used.into_iter().chain(std::iter::once(all.end..all.end)) {
            if range.start > start {
                free.insert(start, range.start);
            }
            start = start.max(range.end);
        }
        Self(free)
    }

    /// Takes the first free range of this size, and returns its start.
    pub fn take(&mut self, size: u32) -> Option<u32> {
        let (&start, &end) = self.0.iter().find(|(start, end)| *end - *start >= size)?;
        self.0.remove(&start);
        if start + size < end {
            self.0.insert(start + size, end);
        }
        Some(start)
    }

    /// Frees a range that is in use.
    pub fn give_back(&mut self, range: Range<u32>) {
        let end = self.0.remove(&range.end).unwrap_or(range.end);
        let before = self.0.range(..range.start).next_back().filter(|(_, end)| **end == range.start);
        self.0.insert(before.map_or(range.start, |(start, _)| *start), end);
    }
}
