//! The intents that a recovery chooses from, and their order: what two witnesses have comes first, then what is newer.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::NodeId;

use crate::cluster::intent::{Intent, Revision, SharedMap};

/// The weight from which a statement counts as confirmed.
pub(super) const CONFIRMED: usize = 2;

/// A witness whose epoch is further ahead of the clock, or whose version is further ahead of the old intent, lies.
const MAX_LEAD: u64 = 1 << 28;

/// A node and its replica of the intent.
#[derive(Debug, Clone)]
pub struct Witness {
    /// The node. It has shown a certificate with this id, which the cluster's CA has signed.
    pub node: NodeId,
    /// The address at which it has answered.
    pub addr: IpAddr,
    /// Its replica.
    pub intent: Arc<Intent>,
    /// Whether the replica has changes that the node's managers lack.
    pub is_forked: bool,
}

/// Renumbers the replicas of a history that the managers have lost, so that they are newer than `old`: its version may have
/// overtaken theirs. If more witnesses have gone on with `old`, nothing changes.
pub(super) fn rank_lost_history_first(old: &Intent, witnesses: &[Witness]) -> Vec<Witness> {
    let own = Revision::of(old);
    let mut witnesses = witnesses.to_vec();
    let (forked, others): (Vec<_>, Vec<_>) = witnesses
        .iter_mut()
        .filter(|witness| Revision::of(&witness.intent).epoch == own.epoch)
        .partition(|witness| witness.is_forked);
    if forked.len() >= others.iter().filter(|witness| witness.intent.version == own.version).count() {
        let oldest = forked.iter().map(|witness| witness.intent.version).min().unwrap_or_default();
        for witness in forked {
            let version = &mut Arc::make_mut(&mut witness.intent).version;
            *version = version.saturating_add((own.version + 1).saturating_sub(oldest));
        }
    }
    witnesses
}

impl Witness {
    pub(super) fn is_usable(&self, old: &Intent, now: u64) -> bool {
        let [own, old_revision] = [&*self.intent, old].map(Revision::of);
        let cluster = |intent: &Intent| intent.cluster.as_ref().map(|cluster| cluster.id.clone());
        cluster(&self.intent) == cluster(old)
            && self.intent.nodes.contains_key(&self.node)
            && own >= old_revision
            && own.epoch < now.max(old_revision.epoch) + MAX_LEAD
            && own.version < old.version + MAX_LEAD
    }

    pub(super) fn weight(&self, me: NodeId) -> usize {
        if self.node == me { CONFIRMED } else { 1 }
    }
}

/// An intent, and the witnesses that have exactly this one.
pub(super) struct WitnessedIntent<'a> {
    pub(super) intent: &'a Intent,
    pub(super) nodes: Vec<NodeId>,
    pub(super) weight: usize,
}

/// The old intent, which comes first and has no weight, and those of the witnesses.
pub(super) struct Sources<'a>(Vec<WitnessedIntent<'a>>);

/// One version of a network or a service.
pub(super) struct Candidate<'a, T> {
    pub(super) item: &'a T,
    /// The weight of the witnesses that have it.
    pub(super) weight: usize,
    /// One of them.
    pub(super) holder: Option<NodeId>,
    newest: Revision,
}

impl<'a> Sources<'a> {
    pub(super) fn new(old: &'a Intent, me: NodeId, witnesses: &[&'a Witness]) -> Self {
        let source = |intent| WitnessedIntent { intent, nodes: Vec::new(), weight: 0 };
        let mut sources = vec![source(old)];
        for witness in witnesses {
            let intent = &*witness.intent;
            let is_same = |it: &WitnessedIntent<'_>| std::ptr::eq(it.intent, intent) || it.intent == intent;
            let index = sources[1..].iter().position(is_same).map_or(sources.len(), |index| index + 1);
            if index == sources.len() {
                sources.push(source(intent));
            }
            sources[index].nodes.push(witness.node);
            sources[index].weight += witness.weight(me);
        }
        Self(sources)
    }

    pub(super) fn old(&self) -> &'a Intent {
        self.0[0].intent
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &WitnessedIntent<'a>> {
        self.0.iter()
    }

    /// The newest intent with a `statement` that two witnesses make.
    pub(super) fn newest_confirmed<T: PartialEq>(
        &self,
        statement: impl Fn(&'a Intent) -> Option<T>,
    ) -> Option<&'a Intent> {
        let is_confirmed = |it: T| self.weight(|other| statement(other).as_ref() == Some(&it)) >= CONFIRMED;
        let confirmed =
            self.all().map(|source| source.intent).filter(|it| statement(it).is_some_and(is_confirmed));
        confirmed.max_by_key(|it| Revision::of(it))
    }

    /// The replica of this node, if it is a witness.
    pub(super) fn replica_of(&self, node: NodeId) -> Option<&'a Intent> {
        self.all().find(|source| source.nodes.contains(&node)).map(|source| source.intent)
    }

    /// The intent that ranks first.
    pub(super) fn best(&self) -> &'a Intent {
        let rank = |source: &&WitnessedIntent<'_>| (source.weight >= CONFIRMED, Revision::of(source.intent));
        self.all().max_by_key(rank).map_or(self.old(), |source| source.intent)
    }

    /// The newest intent, even if only one witness has it.
    pub(super) fn newest(&self) -> &WitnessedIntent<'a> {
        self.all().max_by_key(|source| Revision::of(source.intent)).unwrap_or(&self.0[0])
    }

    /// The weight of the witnesses for whose intents this holds.
    pub(super) fn weight(&self, holds: impl Fn(&'a Intent) -> bool) -> usize {
        self.all().filter(|source| holds(source.intent)).map(|source| source.weight).sum()
    }

    /// Whether this holds for two witnesses, or for the only one.
    pub(super) fn confirm(&self, holds: impl Fn(&Intent) -> bool) -> bool {
        self.weight(holds) >= self.needed()
    }

    pub(super) fn needed(&self) -> usize {
        self.weight(|_| true).clamp(1, CONFIRMED)
    }

    /// All versions of the things that were not removed, in the order of their rank. A thing was removed if two newer
    /// witnesses lack it, or the only one.
    pub(super) fn candidates<K: Ord + 'a, T: PartialEq>(
        &self,
        things: impl Fn(&'a Intent) -> &'a SharedMap<K, T>,
    ) -> Vec<Candidate<'a, T>> {
        let mut versions: BTreeMap<&K, Vec<Candidate<'a, T>>> = BTreeMap::new();
        for source in self.all() {
            let newest = Revision::of(source.intent);
            let holder = source.nodes.first().copied();
            for (id, item) in things(source.intent) {
                let versions = versions.entry(id).or_default();
                match versions.iter_mut().find(|known| known.item == item) {
                    Some(known) => {
                        known.weight += source.weight;
                        known.holder = known.holder.or(holder);
                        known.newest = known.newest.max(newest);
                    }
                    None => versions.push(Candidate { item, weight: source.weight, holder, newest }),
                }
            }
        }
        let needed = self.needed();
        let exists = |versions: &Vec<Candidate<'a, T>>| {
            let last_seen = versions.iter().map(|version| version.newest).max();
            self.weight(|it| Some(Revision::of(it)) > last_seen) < needed
        };
        let mut candidates: Vec<_> = versions.into_values().filter(exists).flatten().collect();
        candidates.sort_by_key(|it| Reverse((it.weight >= CONFIRMED, it.newest)));
        candidates
    }
}
