//! The store of all facts that a node knows: its own, which it announces, and those of other nodes, which it merges.

mod decoded;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use overlay_api::model::{Endpoint, EndpointId, NodeId};

use self::decoded::DecodedFacts;
use super::digest::{self, Version};
use super::generation::GenerationRecords;
use super::{Delta, NodeFact, NodeView, Pull, RecordKey, View, endpoint, group, node, report, restart};
use crate::cluster::shared::SharedMap;

/// How long a node keeps tombstones, and the facts of nodes that are not alive.
pub const RETENTION: Duration = Duration::from_secs(3600);

/// The largest number of incomplete generations that are kept of one owner. It bounds the memory for an owner whose
/// agent restarts again and again.
const MAX_INCOMPLETE_GENERATIONS: usize = 16;

/// The endpoints that a node announces.
pub type OwnEndpoints = SharedMap<EndpointId, Endpoint>;

/// The result of a merge.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MergeOutcome {
    /// Whether the owner's facts in the view may have changed.
    pub changed: bool,
    /// The request to send to the owner, if there is a gap now.
    pub pull: Option<Pull>,
}

/// All facts that a node knows.
#[derive(Debug, Clone, Default)]
pub struct FactStore {
    pub(super) me: NodeId,
    generation: u64,
    /// What this node has last announced: its endpoints, and the keys of its other records.
    own_endpoints: OwnEndpoints,
    own_keys: BTreeSet<RecordKey>,
    /// Its records as its statement has them, which it signs after each change.
    own_encoded: BTreeMap<RecordKey, Vec<u8>>,
    owners: BTreeMap<NodeId, OwnerFacts>,
    /// For each owner that is not alive: when [`FactStore::expire`] first noticed it.
    absent_since: BTreeMap<NodeId, Duration>,
}

/// The facts of one owner. Clones of the store share them until one clone changes them.
#[derive(Debug, Clone, Default)]
struct OwnerFacts {
    /// The records by generation. Lower generations are kept only until a higher one is complete.
    generations: Arc<BTreeMap<u64, GenerationRecords>>,
    /// The decoded facts. They are computed when they are first needed, and then follow the changes of a complete generation.
    view: OnceLock<DecodedFacts>,
}

impl OwnerFacts {
    fn generations_mut(&mut self) -> &mut BTreeMap<u64, GenerationRecords> {
        Arc::make_mut(&mut self.generations)
    }

    fn newest(&self) -> Option<(&u64, &GenerationRecords)> {
        self.generations.last_key_value()
    }

    fn is_complete(&self) -> bool {
        self.generations.values().any(GenerationRecords::is_complete)
    }

    fn view(&self) -> &Arc<NodeView> {
        let decoded = self.view.get_or_init(|| {
            // Readers take what a node's facts lack for gone.
            if !self.is_complete() {
                return DecodedFacts::default();
            }
            // Higher generations come later and replace the records of lower ones.
            let newest: BTreeMap<_, _> =
                self.generations.values().flat_map(GenerationRecords::records).collect();
            DecodedFacts::of(&newest)
        });
        &decoded.view
    }

    /// Whether this generation is complete, and the only one.
    fn has_only(&self, generation: u64) -> bool {
        self.generations.keys().eq([&generation]) && self.is_complete()
    }

    /// Updates the view after a change. `keys` are given if it has touched only these records of the only generation.
    fn follow(&mut self, keys: Option<BTreeSet<RecordKey>>) {
        match (self.view.get_mut(), keys, self.generations.values().next()) {
            (Some(decoded), Some(keys), Some(records)) => decoded.follow(keys, records),
            _ => self.view = OnceLock::new(),
        }
    }
}

impl FactStore {
    /// Creates an empty store for the node `me`. `generation` must be higher at every start of the node's agent.
    pub fn new(me: NodeId, generation: u64) -> Self {
        Self { me, generation, ..Self::default() }
    }

    /// Sets the facts that this node announces, and returns the changes since the last call.
    pub fn announce(&mut self, fact: &NodeFact, endpoints: &[Endpoint]) -> Option<Delta> {
        self.announce_shared(fact, endpoints.iter().map(|it| (it.id, it.clone())).collect())
    }

    /// As [`FactStore::announce`]. What `endpoints` shares with the map of the last call is neither compared nor encoded.
    pub fn announce_shared(&mut self, fact: &NodeFact, endpoints: OwnEndpoints) -> Option<Delta> {
        let mut wanted = BTreeMap::from([(node::KEY, node::encode(fact))]);
        wanted.extend(report::encode(&fact.report));
        wanted.extend(group::encode(&fact.groups));
        wanted.extend(fact.encode_self_tests());
        wanted.extend(fact.encode_lossy());
        wanted.extend(fact.spares.encode());
        wanted.extend(super::ban::encode(&fact.bans));
        wanted.extend(super::host::encode(&fact.host));
        let mut former = std::mem::replace(&mut self.own_keys, wanted.keys().copied().collect());
        former.insert(restart::KEY);
        for (_, old, new) in endpoints.changes_since(&self.own_endpoints) {
            former.extend(old.into_iter().flat_map(endpoint::encode).map(|(key, _)| key));
            wanted.extend(new.into_iter().flat_map(endpoint::encode));
        }
        self.own_endpoints = endpoints;
        let owner = self.owners.entry(self.me).or_default();
        let own = owner.generations_mut().entry(self.generation).or_default();
        let before = own.watermark();
        let delta = own.replace(former, wanted).then(|| own.delta_since(self.me, self.generation, before))?;
        owner.follow(Some(keys_of(&delta)));
        self.encode_own(&delta);
        Some(delta)
    }

    /// Announces that this node's agent stops now and will start again within `hold`. The facts that it announced
    /// before stay valid. Does nothing if the node has not announced any facts.
    pub fn announce_restart(&mut self, hold: Duration) {
        let Some(owner) = self.owners.get_mut(&self.me) else { return };
        if let Some(own) = owner.generations_mut().get_mut(&self.generation) {
            own.put(restart::KEY, restart::encode(hold));
            let delta = own.delta_since(self.me, self.generation, own.watermark() - 1);
            owner.view.take();
            self.encode_own(&delta);
        }
    }

    fn encode_own(&mut self, delta: &Delta) {
        for record in &delta.records {
            self.own_encoded.remove(&record.key);
            self.own_encoded.extend(record.body.is_some().then(|| (record.key, super::encode(record))));
        }
    }

    /// How long other nodes should keep the facts of `owner` while its agent restarts, if the owner has announced that.
    pub fn restart_hold(&self, owner: NodeId) -> Option<Duration> {
        self.owners.get(&owner)?.view().restart_hold
    }

    /// What `owner` has last announced about itself.
    pub fn node_fact(&self, owner: NodeId) -> Option<&NodeFact> {
        self.owners.get(&owner)?.view().fact.as_ref()
    }

    /// The number of this node's last change; 0 before its first announcement.
    pub fn head(&self) -> u64 {
        self.own().map_or(0, GenerationRecords::watermark)
    }

    /// Splits this node's changes `(from, to]` into deltas of at most `limit` encoded bytes each. The last delta ends
    /// at `to` or at the head, whichever is lower, even if it has no records. The result is empty if tombstones in the
    /// range were dropped, so that only a full state contains it.
    pub fn own_chunks(&self, from: u64, to: u64, limit: usize) -> Vec<Delta> {
        self.own().map_or_else(Vec::new, |own| own.chunks(self.me, self.generation, from, to, limit))
    }

    fn own(&self) -> Option<&GenerationRecords> {
        self.owners.get(&self.me)?.generations.get(&self.generation)
    }

    /// Merges facts of another owner, whichever node sent them. Invalid deltas are ignored, and so are deltas with this
    /// node's own facts.
    pub fn merge(&mut self, delta: Delta) -> MergeOutcome {
        let owner = delta.owner;
        let generation = delta.generation;
        if owner == self.me || !delta.is_valid() {
            return MergeOutcome::default();
        }
        let facts = self.owners.entry(owner).or_default();
        if facts.generations.iter().any(|(other, records)| *other > generation && records.is_complete()) {
            return MergeOutcome::default();
        }
        if facts.generations.get(&generation).is_some_and(|records| !records.is_news(&delta)) {
            return MergeOutcome { changed: false, pull: self.gap(owner) };
        }
        // A full state also deletes records that it does not name.
        let keys = (facts.has_only(generation) && delta.floor == 0).then(|| keys_of(&delta));
        let generations = facts.generations_mut();
        let records = generations.entry(generation).or_default();
        let was_complete = records.is_complete();
        let mut changed = records.merge(delta);
        if records.is_complete() {
            let newer = generations.split_off(&generation);
            changed |= !was_complete;
            *generations = newer;
        }
        let incomplete = || generations.iter().filter(|(_, records)| !records.is_complete());
        if incomplete().count() > MAX_INCOMPLETE_GENERATIONS
            && let Some(oldest) = incomplete().next().map(|(generation, _)| *generation)
        {
            generations.remove(&oldest);
            changed = true;
        }
        if changed {
            facts.follow(keys);
        }
        MergeOutcome { changed, pull: self.gap(owner) }
    }

    /// Whether [`merge`](Self::merge) would learn anything from the delta.
    pub fn is_news(&self, delta: &Delta) -> bool {
        if delta.owner == self.me || !delta.is_valid() {
            return false;
        }
        let Some(facts) = self.owners.get(&delta.owner) else { return true };
        let mut newer = facts.generations.range((Excluded(delta.generation), Unbounded));
        !newer.any(|(_, records)| records.is_complete())
            && facts.generations.get(&delta.generation).is_none_or(|records| records.is_news(delta))
    }

    /// The owner's *statement*: the encoding of everything that it announces as of its last known change, and the
    /// version of that change. All nodes without a gap compute the same bytes, so the owner can sign them. `None` if
    /// there is a gap.
    pub fn statement(&self, owner: NodeId) -> Option<(Version, Vec<u8>)> {
        let (generation, records) = self.owners.get(&owner)?.newest()?;
        if owner != self.me {
            return statement(owner, *generation, records);
        }
        let (generation, to) = (*generation, records.watermark());
        let empty = Delta { owner, generation, head: to, floor: 0, from: 0, to, records: Vec::new() };
        // The last byte is the empty list. A list of units has the header for its length, and then one byte for each.
        let count = self.own_encoded.len();
        let (start, units) = (super::encode(&empty), super::encode(&vec![(); count]));
        let mut parts = vec![&start[..start.len() - 1], &units[..units.len() - count]];
        parts.extend(self.own_encoded.values().map(Vec::as_slice));
        Some((Version { owner, generation, watermark: to }, parts.concat()))
    }

    /// The [`statement`](Self::statement) that the owner of a valid delta would have after a merge of the delta. The
    /// store stays unchanged.
    pub fn statement_after(&self, delta: &Delta) -> Option<(Version, Vec<u8>)> {
        let known = self.owners.get(&delta.owner).and_then(|facts| facts.generations.get(&delta.generation));
        let mut merged = known.cloned().unwrap_or_default();
        merged.merge(delta.clone());
        statement(delta.owner, delta.generation, &merged)
    }

    /// The requests that fill the first gap of each owner.
    pub fn gaps(&self) -> impl Iterator<Item = Pull> {
        self.owners.keys().filter_map(|owner| self.gap(*owner))
    }

    fn gap(&self, owner: NodeId) -> Option<Pull> {
        let (generation, records) = self.owners.get(&owner)?.newest()?;
        records.gap().map(|(from, to)| Pull { owner, generation: *generation, from, to })
    }

    /// The newest version of an owner's facts in this store.
    pub fn version(&self, owner: NodeId) -> Option<Version> {
        let (generation, records) = self.owners.get(&owner)?.newest()?;
        Some(Version { owner, generation: *generation, watermark: records.watermark() })
    }

    /// Whether this store has had all facts of the owner as of some time, in its current or an earlier generation.
    pub fn has_complete_facts(&self, owner: NodeId) -> bool {
        self.owners.get(&owner).is_some_and(OwnerFacts::is_complete)
    }

    /// The hashes of the buckets, over this node and the owners in `alive`.
    ///
    /// Nodes that are not alive are left out. Otherwise two nodes that forget such a node at different times would send
    /// its facts back to each other forever.
    pub fn digest(&self, alive: &BTreeSet<NodeId>) -> Vec<u64> {
        digest::bucket_hashes(self.versions_in(u64::MAX, alive))
    }

    /// The versions of the owners in the given buckets. `buckets` is a bit mask.
    pub fn versions(&self, buckets: u64, alive: &BTreeSet<NodeId>) -> Vec<Version> {
        self.versions_in(buckets, alive).collect()
    }

    fn versions_in(&self, buckets: u64, alive: &BTreeSet<NodeId>) -> impl Iterator<Item = Version> {
        self.owners
            .keys()
            .filter(move |owner| **owner == self.me || alive.contains(owner))
            .filter(move |owner| buckets >> digest::bucket_of(**owner) & 1 == 1)
            .filter_map(|owner| self.version(*owner))
    }

    /// The deltas that a peer lacks in the given buckets, if it has the versions `theirs` there.
    pub fn deltas(&self, buckets: u64, theirs: &[Version], alive: &BTreeSet<NodeId>) -> Vec<Delta> {
        let theirs: BTreeMap<NodeId, &Version> =
            theirs.iter().map(|version| (version.owner, version)).collect();
        self.versions_in(buckets, alive)
            .flat_map(|mine| {
                let (their_generation, their_watermark) =
                    theirs.get(&mine.owner).map_or((0, 0), |version| (version.generation, version.watermark));
                self.owners[&mine.owner].generations.iter().filter_map(move |(generation, records)| {
                    let from = match generation.cmp(&their_generation) {
                        std::cmp::Ordering::Less => return None,
                        std::cmp::Ordering::Equal => their_watermark,
                        std::cmp::Ordering::Greater => 0,
                    };
                    (from < records.watermark()).then(|| records.delta_since(mine.owner, *generation, from))
                })
            })
            .collect()
    }

    /// The facts of this node and of the nodes in `alive`. Only facts that changed since the last call are decoded.
    pub fn view(&self, alive: &BTreeSet<NodeId>) -> View {
        let mut view = View::default();
        let is_visible = |owner: &NodeId| *owner == self.me || alive.contains(owner);
        for (id, owner) in self.owners.iter().filter(|(id, _)| is_visible(id)) {
            view.insert(*id, Arc::clone(owner.view()));
        }
        view
    }

    /// Returns `view` with the current facts of these owners. The other owners cost no time.
    pub fn refreshed(&self, view: &View, owners: &BTreeSet<NodeId>) -> View {
        let mut view = view.clone();
        for owner in owners {
            view.insert(*owner, self.owners.get(owner).map(OwnerFacts::view).cloned().unwrap_or_default());
        }
        view.find_lossy(self.me);
        view
    }

    /// Copies the facts of all other owners from another store in this process, and shares the memory. Simulations use
    /// it to start a node that already knows the others.
    pub fn copy_others_from(&mut self, other: &Self) {
        let others = other.owners.iter().filter(|(owner, _)| **owner != self.me);
        self.owners.extend(others.map(|(owner, facts)| (*owner, facts.clone())));
    }

    /// Drops tombstones, and the facts of owners that are not alive, after [`RETENTION`]. Call it about once a minute.
    /// `now` counts from any fixed time.
    pub fn expire(&mut self, now: Duration, alive: &BTreeSet<NodeId>) {
        // Owners without tombstones are skipped, so that clones of the store continue to share their facts.
        let has_tombstones =
            |owner: &&mut OwnerFacts| owner.generations.values().any(GenerationRecords::has_tombstones);
        for owner in self.owners.values_mut().filter(has_tombstones) {
            owner.generations_mut().values_mut().for_each(|records| records.expire(now, RETENTION));
        }
        let me = self.me;
        let is_absent = |owner: &NodeId| *owner != me && !alive.contains(owner);
        self.absent_since.retain(|owner, _| is_absent(owner));
        for owner in self.owners.keys().filter(|owner| is_absent(owner)) {
            self.absent_since.entry(*owner).or_insert(now);
        }
        let expired = self.absent_since.extract_if(.., |_, since| now.saturating_sub(*since) >= RETENTION);
        for (owner, _) in expired {
            self.owners.remove(&owner);
        }
    }
}

fn keys_of(delta: &Delta) -> BTreeSet<RecordKey> {
    delta.records.iter().map(|record| record.key).collect()
}

fn statement(owner: NodeId, generation: u64, records: &GenerationRecords) -> Option<(Version, Vec<u8>)> {
    let live = records.live_records(owner, generation)?;
    Some((Version { owner, generation, watermark: live.to }, super::encode(&live)))
}

#[cfg(test)]
mod tests;
