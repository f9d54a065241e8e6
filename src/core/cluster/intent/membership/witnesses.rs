//! The stored sets of [witnesses](crate::cluster::witnesses).

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Name, NodeId};
use serde::{Deserialize, Serialize};

use crate::cluster::intent::Intent;

/// The sets that the leader has chosen. They may name nodes that have been removed since.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WitnessSets {
    /// The set for the spares.
    pub cluster: Option<Witnesses>,
    /// The set of each floating address.
    pub addresses: BTreeMap<Name, Witnesses>,
}

impl WitnessSets {
    /// Whether there is no set.
    pub fn is_empty(&self) -> bool {
        self.cluster.is_none() && self.addresses.is_empty()
    }

    /// Takes the `new` sets, and returns whether they differ. A late command of a former leader takes no set of an address back.
    pub(in crate::cluster::intent) fn replace(&mut self, new: &Self) -> bool {
        let before = std::mem::replace(self, new.clone());
        for (name, set) in &mut self.addresses {
            if let Some(newer) = before.addresses.get(name).filter(|stored| stored.serial > set.serial) {
                set.clone_from(newer);
            }
        }
        *self != before
    }
}

impl Intent {
    /// The witnesses of a floating address, or else of the cluster, without the nodes that are no members.
    pub fn witnesses_of(&self, address: Option<&Name>) -> Option<Witnesses> {
        let WitnessSets { cluster, addresses } = &self.witnesses;
        let mut set = address.map_or(cluster.as_ref(), |name| addresses.get(name))?.clone();
        set.current.retain(|node| self.nodes.contains_key(node));
        set.next.retain(|node| self.nodes.contains_key(node));
        (!set.current.is_empty()).then_some(set)
    }
}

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
