//! The nodes that take part for one floating address. *Candidates* meet its constraints, and may have it. Up to five *witnesses*,
//! candidates first, remember who has it and confirm that this node has failed.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{FloatingAddress, Node, NodeId};
use siphasher::sip::SipHasher13;

use super::fitness::NodeFitness;
use super::key;
use crate::cluster::facts::{Ability, Advertisement, Claim, HookReport, Obstacle, SelfTest, View};
use crate::cluster::intent::Intent;
use crate::cluster::reachability::Liveness;
use crate::services::host_ports::HostPorts;

/// The number of witnesses in a cluster that is large enough.
const WITNESSES: usize = 5;

/// The nodes of the cluster in the order in which equally fit ones take an address. Each address has another order.
#[derive(Debug, Clone)]
pub struct Circle<'a>(pub(super) Vec<Fellow<'a>>);

/// What one node knows of another, or of itself.
#[derive(Debug, Clone)]
pub(super) struct Fellow<'a> {
    pub(super) node: &'a Node,
    pub(super) is_candidate: bool,
    /// Whether its data path answers, if that is known.
    pub(super) answers: Option<bool>,
    /// Whether its agent is there.
    pub(super) is_attended: bool,
    /// What it has said last.
    pub(super) last: Option<&'a Advertisement>,
    pub(super) fitness: NodeFitness,
    /// The nodes that it says it does not reach.
    pub(super) misses: Vec<NodeId>,
}

impl<'a> Circle<'a> {
    /// The circle as the node `me` sees it.
    pub fn of(
        address: &FloatingAddress,
        me: NodeId,
        intent: &'a Intent,
        view: &'a View,
        liveness: &BTreeMap<NodeId, Liveness>,
    ) -> Self {
        let answers = |node| match liveness.get(&node) {
            _ if node == me => Some(true),
            Some(Liveness::Unknown) => None,
            liveness => Some(liveness == Some(&Liveness::Answers)),
        };
        Self::new(address, intent, view, Some(me), answers)
    }

    /// Nodes of 0.2.0 do not test their routes. They are taken to have those that the node `model` has at its best.
    pub(super) fn new(
        address: &FloatingAddress,
        intent: &'a Intent,
        view: &'a View,
        model: Option<NodeId>,
        answers: impl Fn(NodeId) -> Option<bool>,
    ) -> Self {
        let last = |node| view.node(node)?.advertisements.get(&key(address));
        let model = model.and_then(|node| last(node)?.self_test.as_ref());
        let routes = model.iter().flat_map(|test| test.abilities.union(&test.lost_routes));
        let routes = BTreeSet::from_iter(routes.copied().filter(Ability::is_route));
        let host_ports = HostPorts::on(&address.ips, intent);
        let fellow = |node: &'a Node| {
            let mut fellow = Fellow {
                node,
                is_candidate: is_candidate(address, node),
                answers: answers(node.id),
                is_attended: !view.is_unattended(node.id) && !view.is_restarting(node.id),
                last: last(node.id),
                fitness: NodeFitness::advertised(last(node.id), || routes.clone()),
                misses: view.node(node.id).iter().flat_map(|fact| fact.unreached.keys()).copied().collect(),
            };
            // Its endpoints tell what it does not, or what it has told before the services changed.
            if fellow.is_older() || !fellow.is_attended {
                let ports = host_ports.served_by(node, view.endpoints_of(node.id));
                fellow.fitness.abilities.retain(Ability::is_route);
                fellow.fitness.abilities.extend(ports.into_iter().map(Ability::HostPort));
            }
            fellow
        };
        let mut all = Vec::from_iter(intent.nodes.values().map(fellow));
        let hasher = SipHasher13::new();
        all.sort_by_cached_key(|fellow| {
            (
                !fellow.is_candidate,
                hasher.hash(&[fellow.node.id.as_bytes(), address.name.as_str().as_bytes()].concat()),
            )
        });
        Self(all)
    }

    /// Whether a node is a witness.
    pub fn is_witness(&self, node: NodeId) -> bool {
        self.witnesses().iter().any(|it| it.node.id == node)
    }

    /// Whether a node is a candidate.
    pub fn is_candidate(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|it| it.is_candidate)
    }

    pub(super) fn witnesses(&self) -> &[Fellow<'a>] {
        &self.0[..self.0.len().min(WITNESSES)]
    }

    /// Whether so many are most of the witnesses.
    pub(super) fn is_majority(&self, count: usize) -> bool {
        2 * count > self.witnesses().len()
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&Fellow<'a>> {
        self.0.iter().find(|it| it.node.id == node)
    }

    /// All nodes but one.
    pub(super) fn without(&self, node: NodeId) -> impl Iterator<Item = &Fellow<'a>> {
        self.0.iter().filter(move |it| it.node.id != node)
    }

    /// The nodes whose claims count.
    pub(super) fn voices(&self) -> impl Iterator<Item = &Fellow<'a>> {
        self.0
            .iter()
            .enumerate()
            .filter(|(place, it)| it.is_candidate || *place < WITNESSES)
            .map(|(_, it)| it)
    }

    /// The highest of their claims.
    pub(super) fn highest_claim(&self) -> Option<Claim> {
        self.voices().filter_map(|it| it.last?.claim).max()
    }
}

impl<'a> Fellow<'a> {
    /// What it says, unless its agent is away or has just started.
    pub(super) fn advertisement(&self) -> Option<&'a Advertisement> {
        self.last.filter(|_| self.is_attended)
    }

    pub(super) fn self_test(&self) -> Option<&'a SelfTest> {
        self.last?.self_test.as_ref()
    }

    /// Whether it has version 0.2.0.
    pub(super) fn is_older(&self) -> bool {
        self.last.is_some_and(|it| it.self_test.is_none())
    }

    /// Whether its data path and its agent are there.
    pub(super) fn is_present(&self) -> bool {
        self.answers == Some(true) && self.advertisement().is_some()
    }

    /// Whether it could take the address.
    pub(super) fn is_able(&self) -> bool {
        self.is_candidate && self.is_present() && self.fitness.is_fit()
    }

    pub(super) fn announces(&self) -> bool {
        self.last.is_some_and(|it| it.announces)
    }

    pub(super) fn hook(&self) -> HookReport {
        if self.last.is_some_and(|it| it.obstacle == Some(Obstacle::HookFails)) {
            // A node of 0.2.0 says this after three failures.
            return HookReport { is_claiming: false, failures: 3, needs_help: true };
        }
        self.self_test().map(|test| test.hook).unwrap_or_default()
    }
}

/// Whether the node meets the constraints of the address.
pub fn is_candidate(address: &FloatingAddress, node: &Node) -> bool {
    address.constraints.iter().all(|constraint| constraint.is_met_by(node))
}
