//! The nodes that take part for one floating address. *Candidates* meet its constraints, and may have it. Up to five *witnesses*,
//! candidates first, remember who has it and confirm that this node has failed.

use std::collections::BTreeMap;

use overlay_api::model::{FloatingAddress, Node, NodeId};
use siphasher::sip::SipHasher13;

use super::key;
use crate::cluster::facts::{Claim, Stance, View};
use crate::cluster::intent::Intent;
use crate::cluster::reachability::Liveness;

/// The number of witnesses in a cluster that is large enough.
const WITNESSES: usize = 5;

/// The nodes of the cluster in the order in which they take an address. Each address has another order.
#[derive(Debug, Clone)]
pub struct Circle(pub(super) Vec<Fellow>);

/// What one node knows of another, or of itself.
#[derive(Debug, Clone)]
pub(super) struct Fellow {
    pub(super) node: NodeId,
    pub(super) is_candidate: bool,
    /// Whether its data path answers, if that is known.
    pub(super) answers: Option<bool>,
    /// What it says, unless its agent is away or has just started.
    pub(super) stance: Option<Stance>,
    /// The last claim that it has announced.
    pub(super) claim: Option<Claim>,
    /// The nodes that it says it does not reach.
    pub(super) misses: Vec<NodeId>,
}

impl Circle {
    /// The circle as the node `me` sees it.
    pub fn of(
        address: &FloatingAddress,
        me: NodeId,
        intent: &Intent,
        view: &View,
        liveness: &BTreeMap<NodeId, Liveness>,
    ) -> Self {
        let fellow = |node: &Node| {
            let fact = view.node(node.id);
            let stance = fact.and_then(|fact| fact.stances.get(&key(address))).copied();
            Fellow {
                node: node.id,
                is_candidate: is_candidate(address, node),
                answers: match liveness.get(&node.id) {
                    _ if node.id == me => Some(true),
                    Some(Liveness::Unknown) => None,
                    liveness => Some(liveness == Some(&Liveness::Answers)),
                },
                stance: stance.filter(|_| !view.is_unattended(node.id) && !view.is_restarting(node.id)),
                claim: stance.and_then(|stance| stance.claim),
                misses: fact.iter().flat_map(|fact| fact.unreached.keys()).copied().collect(),
            }
        };
        let mut all = Vec::from_iter(intent.nodes.values().map(fellow));
        let hasher = SipHasher13::new();
        all.sort_by_cached_key(|it| {
            (!it.is_candidate, hasher.hash(&[it.node.as_bytes(), address.name.as_str().as_bytes()].concat()))
        });
        Self(all)
    }

    /// Whether a node is a witness.
    pub fn is_witness(&self, node: NodeId) -> bool {
        self.witnesses().iter().any(|it| it.node == node)
    }

    /// Whether a node is a candidate.
    pub fn is_candidate(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|it| it.is_candidate)
    }

    pub(super) fn witnesses(&self) -> &[Fellow] {
        &self.0[..self.0.len().min(WITNESSES)]
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Fellow> {
        self.0.iter().find(|it| it.node == node)
    }

    /// The highest claim of those that count.
    pub(super) fn highest_claim(&self) -> Option<Claim> {
        let heard = self.0.iter().enumerate().filter(|(place, it)| it.is_candidate || *place < WITNESSES);
        heard.filter_map(|(_, it)| it.claim).max()
    }
}

impl Fellow {
    /// Whether its data path and its agent are there.
    pub(super) fn is_present(&self) -> bool {
        self.answers == Some(true) && self.stance.is_some()
    }

    /// Whether it could take the address.
    pub(super) fn is_able(&self) -> bool {
        self.is_candidate && self.is_present() && self.stance.is_some_and(|it| it.obstacle.is_none())
    }
}

/// Whether the node meets the constraints of the address.
pub fn is_candidate(address: &FloatingAddress, node: &Node) -> bool {
    address.constraints.iter().all(|constraint| constraint.is_met_by(node))
}
