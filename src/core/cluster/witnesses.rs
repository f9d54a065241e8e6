//! Witnesses: the few nodes of which a majority must be reached for a failover.
//!
//! Each floating address has its own, and the cluster has a set for its spares. The leader [chooses](crate::membership) them,
//! and stores each set as a label on all managers. A label needs no level, so an upgrade alone brings them.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Name, NodeId};
use serde::{Deserialize, Serialize};

use super::intent::Intent;
pub use super::intent::WITNESSES_LABEL;
use super::reachability::Liveness;

/// The number of witnesses in a cluster that is large enough.
pub const MAX_WITNESSES: usize = 5;

/// A set of witnesses. While it changes, a majority is needed of both the current and the next set, as in Raft's joint
/// consensus. So the nodes that have heard of a change and those that have not cannot both have a majority.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Witnesses {
    /// Rises with each change. It is 0 for a set that the leader has not chosen.
    pub serial: u64,
    /// The witnesses.
    pub current: BTreeSet<NodeId>,
    /// Their successors, during a change.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub next: BTreeSet<NodeId>,
}

impl Witnesses {
    /// The key of the label for a floating address.
    pub fn key(address: &Name) -> String {
        format!("{WITNESSES_LABEL}.{address}")
    }

    /// The newest set that is stored under `key`, without the nodes that have been removed since.
    pub fn stored(intent: &Intent, key: &str) -> Option<Self> {
        // A manager that has gone back to an earlier release no longer keeps its copy up to date.
        let keepers = intent
            .nodes
            .values()
            .filter(|node| node.labels.contains_key(key) && is_supported_by(&node.version));
        let copies: BTreeSet<&String> = keepers.map(|node| &node.labels[key]).collect();
        let mut newest: Self = copies.into_iter().filter_map(|text| serde_json::from_str(text).ok()).max()?;
        newest.current.retain(|node| intent.nodes.contains_key(node));
        newest.next.retain(|node| intent.nodes.contains_key(node));
        (!newest.current.is_empty()).then_some(newest)
    }

    /// The value of the label.
    pub fn label(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// The nodes of both sets.
    pub fn all(&self) -> impl Iterator<Item = NodeId> {
        self.current.union(&self.next).copied()
    }

    /// Whether a node is in one of the sets.
    pub fn contains(&self, node: NodeId) -> bool {
        self.current.contains(&node) || self.next.contains(&node)
    }

    /// Whether more than half of the witnesses agree.
    pub fn most(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        self.tallies(agrees).all(|(votes, size)| 2 * votes > size)
    }

    /// Whether at least half of the witnesses agree, so that the others are no majority.
    pub fn half(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        self.tallies(agrees).all(|(votes, size)| 2 * votes >= size)
    }

    fn tallies(&self, agrees: impl Fn(NodeId) -> bool) -> impl Iterator<Item = (usize, usize)> {
        let sets = std::iter::once(&self.current).chain(Some(&self.next).filter(|next| !next.is_empty()));
        sets.map(move |set| (set.iter().filter(|node| agrees(**node)).count(), set.len()))
    }
}

/// Whether an agent of this version follows the leader's choice of witnesses.
pub fn is_supported_by(version: &str) -> bool {
    !["0.1.", "0.2.", "0.3.", "0.4."].iter().any(|old| version.starts_with(old))
}

/// Whether the node `me` is not the one that is cut off: it reaches most members, or most of the cluster's witnesses. Both
/// sides of a split may find that, so it must allow only what does no harm if it happens twice.
pub fn reaches_most(me: NodeId, intent: &Intent, liveness: &BTreeMap<NodeId, Liveness>) -> bool {
    let is_reached = |node: NodeId| node == me || liveness.get(&node) == Some(&Liveness::Answers);
    let reached = intent.nodes.keys().filter(|node| is_reached(**node)).count();
    2 * reached > intent.nodes.len()
        || reached > 1 && Witnesses::stored(intent, WITNESSES_LABEL).is_some_and(|set| set.most(is_reached))
}
