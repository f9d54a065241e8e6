//! Tells the histories of an intent apart. A manager whose disk went back counts the same versions again, for other changes.
//!
//! So each version has a [`Mark`], and the managers keep the latest marks in a [`Trail`]. No rule of `apply` reads a mark, and
//! earlier releases drop it. Marks that are missing or cannot be compared prove nothing.

use std::collections::BTreeMap;

use overlay_api::model::{Level, NodeId};
use overlay_api::text::{Hinted, list};
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::{Command, Intent, Revision, SharedMap};
use crate::cluster::codec;

/// The number of versions whose marks a manager keeps.
const TRAIL_LENGTH: u64 = 4096;
/// A chain of hashes starts again at each multiple of this version, so that managers which began theirs apart come to agree.
const CHAIN_LENGTH: u64 = 1024;

/// What to do when a manager lacks changes that members have applied.
pub const FORK_HINT: &str = "if the manager's disk went back, as after a snapshot, run `overlayctl cluster init \
    --force-new-cluster` there, which recovers the changes from the nodes; if other managers still have the changes, remove \
    that manager with `overlayctl node rm --force` instead; if no disk went back, remove the node that says so";

/// The hash of the commands that have led to a version, after the start of its chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark(ChainStart, u64);

/// The release that computes a chain, because another one may encode commands differently, and the chain's first version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct ChainStart(Level, u64);

/// A revision in its history.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The revision.
    pub revision: Revision,
    /// Its mark, unless it came through an earlier release.
    pub mark: Option<Mark>,
}

impl Position {
    /// The position of `intent`.
    pub fn of(intent: &Intent) -> Self {
        Self { revision: Revision::of(intent), mark: intent.mark }
    }
}

/// How a manager's intent relates to a node's replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Descent {
    /// It contains all changes of the replica.
    Continues,
    /// It is not older, and no marks can be compared.
    Unproven,
    /// It comes from a later recovery.
    Supersedes,
    /// It is older, and may yet catch up.
    Undecided,
    /// It lacks changes of the replica for good.
    Forked,
}

impl Descent {
    /// What the revisions alone tell. `is_latest` says that a majority of the managers has nothing newer than `manager`.
    pub fn by_revisions(manager: Revision, replica: Revision, is_latest: bool) -> Self {
        match () {
            () if manager.epoch > replica.epoch => Self::Supersedes,
            () if manager >= replica => Self::Unproven,
            () if is_latest => Self::Forked,
            () => Self::Undecided,
        }
    }

    /// Keeps a fork that was found earlier. A higher version does not end it, but only a proof or a recovery.
    #[must_use]
    pub const fn after(self, was_forked: bool) -> Self {
        match self {
            Self::Unproven | Self::Undecided if was_forked => Self::Forked,
            _ => self,
        }
    }
}

/// The marks of the latest versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Trail(SharedMap<u64, Mark>);

impl Trail {
    /// Marks the version that `command` has just made.
    pub fn extend(&mut self, intent: &mut Intent, command: &Command) {
        let version = intent.version;
        let goes_on = |Mark(ChainStart(release, first), _): &Mark| {
            *release == Level::SUPPORTED && first / CHAIN_LENGTH == version / CHAIN_LENGTH
        };
        let Mark(start, hash) =
            intent.mark.filter(goes_on).unwrap_or(Mark(ChainStart(Level::SUPPORTED, version), 0));
        let bytes = codec::encode(command).unwrap_or_default();
        let mark = Mark(start, SipHasher13::new_with_keys(hash, version).hash(&bytes));
        intent.mark = Some(mark);
        self.0.insert(version, mark);
        while let Some(old) = self.0.keys().next().copied().filter(|old| old + TRAIL_LENGTH <= version) {
            self.0.remove(&old);
        }
    }

    /// Whether there is no mark.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// As [`Descent::by_revisions`], with what the marks prove.
    pub fn descent(&self, manager: Revision, replica: Position, is_latest: bool) -> Descent {
        let marks = self.0.get(&replica.revision.version).copied().zip(replica.mark);
        match (Descent::by_revisions(manager, replica.revision, is_latest), marks) {
            (Descent::Unproven, Some((own, theirs))) if own == theirs => Descent::Continues,
            (Descent::Unproven, Some((own, theirs))) if own.0 == theirs.0 => Descent::Forked,
            (descent, _) => descent,
        }
    }
}

/// The members whose replicas a manager has compared, each with its revision if that is of another history.
#[derive(Debug, Default)]
pub struct Dissent(BTreeMap<NodeId, Option<Revision>>);

impl Dissent {
    /// Records a comparison. Returns its result in the light of the previous one.
    pub fn record(&mut self, intent: &Intent, node: NodeId, replica: Revision, descent: Descent) -> Descent {
        let descent = descent.after(self.forked_at(node) == Some(replica));
        self.0.insert(node, (descent == Descent::Forked).then_some(replica));
        if self.0.len() > intent.nodes.len() {
            self.0.retain(|node, _| intent.nodes.contains_key(node));
        }
        descent
    }

    /// The revision of a member that has another history.
    pub fn forked_at(&self, node: NodeId) -> Option<Revision> {
        *self.0.get(&node)?
    }

    /// Names the members that have another history, if there are any.
    pub fn describe(&self, intent: &Intent) -> Option<String> {
        let names: Vec<String> = self.forked(intent).map(|node| intent.unique_name(node)).collect();
        let manager = "this manager lacks changes that were applied on";
        (!names.is_empty()).then(|| format!("{manager} {}", list(&names, 5)))
    }

    /// Why the manager `me` takes no commands: its own replica has another history, or two members have, and no more agree
    /// with it. One worker's word stops nothing.
    pub fn refusal(&self, intent: &Intent, me: NodeId) -> Option<Hinted> {
        let cause = self.describe(intent)?;
        let agreeing = self.0.iter().filter(|(node, forked)| **node != me && forked.is_none()).count();
        let is_established = self.forked_at(me).is_some() || self.forked(intent).count() >= agreeing.max(2);
        is_established.then(|| Hinted::new(cause, FORK_HINT))
    }

    fn forked(&self, intent: &Intent) -> impl Iterator<Item = NodeId> {
        let forked = self.0.iter().filter_map(|(node, forked)| forked.and(Some(*node)));
        forked.filter(|node| intent.nodes.contains_key(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cluster, node_id};

    /// A manager's intent and trail.
    #[derive(Clone)]
    struct Log(Intent, Trail);

    impl Log {
        fn new() -> Self {
            Self(cluster(6), Trail::default())
        }

        fn then(&self, ids: impl IntoIterator<Item = u8>) -> Self {
            let Self(mut intent, mut trail) = self.clone();
            for id in ids {
                intent.version += 1;
                trail.extend(&mut intent, &Command::UseGossipKey { id });
            }
            Self(intent, trail)
        }

        fn judges(&self, replica: &Self, is_latest: bool) -> Descent {
            self.1.descent(Revision::of(&self.0), Position::of(&replica.0), is_latest)
        }
    }

    #[test]
    fn another_history_is_never_newer_even_if_it_ends_with_the_same_commands() {
        let snapshot = Log::new().then([1]);
        let replica = snapshot.then([2, 3]);
        assert_eq!(replica.then([4]).judges(&replica, false), Descent::Continues);
        assert_eq!(snapshot.judges(&replica, false), Descent::Undecided);
        assert_eq!(snapshot.judges(&replica, true), Descent::Forked);
        assert_eq!(snapshot.then([9, 3]).judges(&replica, false), Descent::Forked);
        assert_eq!(snapshot.then([9, 3, 4]).judges(&replica, false), Descent::Forked);
        let mut recovered = snapshot;
        recovered.0.cluster.as_mut().unwrap().epoch += 1;
        assert_eq!(recovered.judges(&replica, true).after(true), Descent::Supersedes);
        assert_eq!(replica.judges(&recovered, true), Descent::Forked);
    }

    #[test]
    fn managers_that_were_upgraded_apart_see_no_fork_and_come_to_agree() {
        let first = Log::new().then([1]);
        let second = Log(Intent { mark: None, ..first.0.clone() }, Trail::default());
        assert_eq!(first.judges(&second, true), Descent::Unproven);
        assert_eq!(first.then([2]).judges(&second.then([2]), true), Descent::Unproven);
        assert_eq!(first.then([2; 1024]).judges(&second.then([2; 1024]), true), Descent::Continues);
    }

    #[test]
    fn the_trail_is_bounded_and_a_known_fork_outlasts_it() {
        let replica = Log::new().then([1]);
        let manager = Log::new().then([2; 5000]);
        assert_eq!(manager.1.0.len(), 4096);
        let descent = manager.judges(&replica, true);
        assert_eq!([descent, descent.after(true)], [Descent::Unproven, Descent::Forked]);
    }

    #[test]
    fn it_takes_two_members_that_are_not_outnumbered_to_stop_a_manager() {
        let intent = cluster(6);
        let stops = |forked: &[u8], agreeing: &[u8]| {
            let mut dissent = Dissent::default();
            for (nodes, descent) in [(forked, Descent::Forked), (agreeing, Descent::Continues)] {
                for n in nodes {
                    dissent.record(&intent, node_id(*n), Revision::default(), descent);
                }
            }
            dissent.refusal(&intent, node_id(1)).is_some()
        };
        assert!(stops(&[2, 3], &[1, 4, 5]) && stops(&[1], &[2, 3]));
        assert!(!stops(&[2, 2], &[]) && !stops(&[2, 99], &[]), "one worker, also beside a removed one");
        assert!(!stops(&[2, 3], &[4, 5, 6]) && !stops(&[2, 3], &[3]));
    }
}
