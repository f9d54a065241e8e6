//! The records of one generation of one owner, and the rules for merging them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_api::model::NodeId;

use super::{Delta, Record, RecordKey};

/// The records of one generation, and the ranges of changes that this node has merged.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct GenerationRecords {
    floor: u64,
    watermark: u64,
    /// The highest change that this node has heard of.
    head: u64,
    /// The merged ranges `(from, to]` beyond the watermark. They are sorted, and there is a gap before each of them.
    ranges_ahead: Vec<(u64, u64)>,
    /// Whether the watermark has ever reached the head, here or on the node that the floor comes from.
    is_complete: bool,
    records: BTreeMap<RecordKey, StoredRecord>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct StoredRecord {
    version: u64,
    body: Option<Vec<u8>>,
    /// For a tombstone: when [`GenerationRecords::expire`] first saw it.
    expiry_start: Option<Duration>,
}

impl GenerationRecords {
    pub(super) fn watermark(&self) -> u64 {
        self.watermark
    }

    /// Whether this node has ever had all changes that it had heard of. It then needs no older generation.
    pub(super) fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// The records with their bodies. A tombstone has none.
    pub(super) fn records(&self) -> impl Iterator<Item = (&RecordKey, Option<&[u8]>)> {
        self.records.iter().map(|(key, record)| (key, record.body.as_deref()))
    }

    /// The body of a record, unless it is a tombstone.
    pub(super) fn body(&self, key: &RecordKey) -> Option<&[u8]> {
        self.records.get(key)?.body.as_deref()
    }

    /// The first gap, as the range `(from, to]`.
    pub(super) fn gap(&self) -> Option<(u64, u64)> {
        let end = self.ranges_ahead.first().map_or(self.head, |range| range.0);
        (self.watermark < end).then_some((self.watermark, end))
    }

    /// Whether a valid delta of this generation contains anything new.
    pub(super) fn is_news(&self, delta: &Delta) -> bool {
        let is_newer = |record: &Record| {
            record.version > self.records.get(&record.key).map_or(self.floor, |stored| stored.version)
        };
        delta.to > self.watermark || delta.head > self.head || delta.records.iter().any(is_newer)
    }

    /// Merges a valid delta of this generation. Returns whether a record changed.
    pub(super) fn merge(&mut self, delta: Delta) -> bool {
        let mut changed = false;
        let mut floor = self.floor;
        if self.watermark < delta.floor {
            let listed: BTreeSet<RecordKey> = delta.records.iter().map(|record| record.key).collect();
            let before = self.records.len();
            self.records.retain(|key, stored| stored.version >= delta.floor || listed.contains(key));
            changed |= self.records.len() != before;
            floor = delta.floor;
        }
        for Record { key, version, body } in delta.records {
            let newest = self.records.get(&key).map_or(self.floor, |stored| stored.version);
            if version > newest {
                self.records.insert(key, StoredRecord { version, body, expiry_start: None });
                changed = true;
            }
        }
        self.floor = floor;
        self.head = self.head.max(delta.head);
        self.add_range(delta.from, delta.to);
        changed
    }

    /// Marks the range `(from, to]` as merged, and joins it with the ranges that it touches.
    fn add_range(&mut self, from: u64, to: u64) {
        if from < to && to > self.watermark {
            self.ranges_ahead.push((from, to));
            self.ranges_ahead.sort_unstable();
        }
        let mut joined: Vec<(u64, u64)> = Vec::with_capacity(self.ranges_ahead.len());
        for &(from, to) in &self.ranges_ahead {
            if from <= self.watermark {
                self.watermark = self.watermark.max(to);
            } else if let Some(last) = joined.last_mut().filter(|last| from <= last.1) {
                last.1 = last.1.max(to);
            } else {
                joined.push((from, to));
            }
        }
        self.ranges_ahead = joined;
        // A floor comes from a node that had no gap, with all its records. Older generations must go now: the tombstones
        // that would hide their records are gone.
        self.is_complete |= self.floor > 0 || (self.watermark > 0 && self.watermark == self.head);
    }

    /// For the owner: replaces the records `former` with `wanted`, and numbers each change. Returns whether anything changed.
    pub(super) fn replace(
        &mut self,
        former: BTreeSet<RecordKey>,
        wanted: BTreeMap<RecordKey, Vec<u8>>,
    ) -> bool {
        let before = self.watermark;
        for key in former {
            if self.body(&key).is_some() && !wanted.contains_key(&key) {
                self.change(key, None);
            }
        }
        for (key, body) in wanted {
            if self.records.get(&key).is_none_or(|stored| stored.body.as_ref() != Some(&body)) {
                self.change(key, Some(body));
            }
        }
        self.head = self.watermark;
        self.is_complete = true;
        self.watermark != before
    }

    /// For the owner: adds or changes one record.
    pub(super) fn put(&mut self, key: RecordKey, body: Vec<u8>) {
        self.change(key, Some(body));
        self.head = self.watermark;
    }

    fn change(&mut self, key: RecordKey, body: Option<Vec<u8>>) {
        self.watermark += 1;
        self.records.insert(key, StoredRecord { version: self.watermark, body, expiry_start: None });
    }

    /// All records without the tombstones, in the order of their keys, or `None` if there is a gap. All nodes without a
    /// gap get the same result, whichever tombstones they still have.
    pub(super) fn live_records(&self, owner: NodeId, generation: u64) -> Option<Delta> {
        let live = |(key, stored): (&RecordKey, &StoredRecord)| {
            let body = Some(stored.body.clone()?);
            Some(Record { key: *key, version: stored.version, body })
        };
        let records = || self.records.iter().filter_map(live).collect();
        let (head, to) = (self.head, self.watermark);
        (to == head).then(|| Delta { owner, generation, head, floor: 0, from: 0, to, records: records() })
    }

    /// The changes that a node with the watermark `from` lacks. The result is a full state if tombstones that the node
    /// needs were dropped here.
    pub(super) fn delta_since(&self, owner: NodeId, generation: u64, from: u64) -> Delta {
        let is_full_state = from < self.floor;
        let from = if is_full_state { 0 } else { from };
        let floor = if is_full_state { self.floor } else { 0 };
        let mut records = self.records_between(from, if is_full_state { u64::MAX } else { self.watermark });
        records.sort_unstable_by_key(|record| record.version);
        Delta { owner, generation, head: self.head, floor, from, to: self.watermark, records }
    }

    /// Splits the range `(from, to]` into deltas of at most `limit` encoded bytes. The last delta ends at `to`.
    ///
    /// A record that alone exceeds the limit is left out together with its version, so receivers see a gap there. The
    /// result is empty if tombstones in the range were dropped.
    pub(super) fn chunks(
        &self,
        owner: NodeId,
        generation: u64,
        from: u64,
        to: u64,
        limit: usize,
    ) -> Vec<Delta> {
        let to = to.min(self.watermark);
        if from < self.floor || from > to {
            return Vec::new();
        }
        let delta =
            |from, to, records| Delta { owner, generation, head: self.head, floor: 0, from, to, records };
        let mut chunks = Vec::new();
        let (mut start, mut size, mut batch) = (from, Delta::SIZE_BOUND, Vec::new());
        let mut records = self.records_between(from, to);
        records.sort_unstable_by_key(|record| record.version);
        for record in records {
            let oversized = Delta::SIZE_BOUND + record.size_bound() > limit;
            if oversized || size + record.size_bound() > limit {
                let end = record.version - 1;
                if start < end {
                    chunks.push(delta(start, end, std::mem::take(&mut batch)));
                }
                start = if oversized { record.version } else { end };
                size = Delta::SIZE_BOUND;
            }
            if !oversized {
                size += record.size_bound();
                batch.push(record);
            }
        }
        chunks.push(delta(start, to, batch));
        chunks
    }

    fn records_between(&self, from: u64, to: u64) -> Vec<Record> {
        self.records
            .iter()
            .filter(|(_, stored)| stored.version > from && stored.version <= to)
            .map(|(key, stored)| Record { key: *key, version: stored.version, body: stored.body.clone() })
            .collect()
    }

    /// Whether there are tombstones that [`expire`](Self::expire) could drop.
    pub(super) fn has_tombstones(&self) -> bool {
        self.records.values().any(|stored| stored.body.is_none())
    }

    /// Drops the tombstones that an earlier call saw at least `retention` ago, and raises the floor. Does nothing while
    /// there is a gap, because a floor means that this node knows every change below it.
    pub(super) fn expire(&mut self, now: Duration, retention: Duration) {
        if self.watermark < self.head {
            return;
        }
        let floor = &mut self.floor;
        self.records.retain(|_, stored| {
            if stored.body.is_some() {
                return true;
            }
            let start = *stored.expiry_start.get_or_insert(now);
            let drop = now.saturating_sub(start) >= retention;
            if drop {
                *floor = stored.version.max(*floor);
            }
            !drop
        });
    }
}
