//! The nodes that take part for one floating address. *Candidates* meet its constraints, and may have it. Its [`Witnesses`]
//! remember who has it, and confirm that this node has failed.

use std::collections::BTreeMap;

use overlay_api::model::{FloatingAddress, NodeId};
use siphasher::sip::SipHasher13;

use super::fitness::NodeFitness;
use super::key;
use crate::cluster::facts::{Ability, Advertisement, Claim, HookReport, SelfTest, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::Node;
use crate::cluster::reachability::Liveness;
use crate::cluster::witnesses::{MAX_WITNESSES, Witnesses};
use crate::services::host_ports::HostPorts;

/// The nodes of the cluster, with their roles in the election for one address.
#[derive(Debug, Clone)]
pub struct ElectionPeers<'a> {
    /// All nodes, in the order in which equally fit ones take the address. Each address has another order.
    pub(super) nodes: Vec<ElectionPeer<'a>>,
    /// The witnesses according to this node's intent.
    pub(crate) listed: Witnesses,
    /// The witnesses that count: those, or newer ones that a witness names.
    pub(super) witnesses: Witnesses,
}

/// One node in an election, as this node sees it. It may be this node itself.
#[derive(Debug, Clone)]
pub(super) struct ElectionPeer<'a> {
    pub(super) node: &'a Node,
    pub(super) is_candidate: bool,
    /// Whether its data path answers, if that is known.
    pub(super) answers: Option<bool>,
    /// Whether its agent is there.
    pub(super) is_attended: bool,
    /// Whether its data path has been asked, and does not answer.
    pub(super) is_silent: bool,
    /// Whether its agent is gone as well.
    pub(super) is_dead: bool,
    /// The node's latest advertisement.
    pub(super) last: Option<&'a Advertisement>,
    pub(super) fitness: NodeFitness,
    /// The nodes that it says it does not reach.
    pub(super) misses: Vec<NodeId>,
}

impl<'a> ElectionPeers<'a> {
    /// Returns the peers as the node `me` sees them.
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
        Self::new(address, intent, view, answers)
    }

    /// Returns the peers from a view alone, without this node's own probes.
    pub(crate) fn from_view(address: &FloatingAddress, intent: &'a Intent, view: &'a View) -> Self {
        let answers = |node| Some(view.node(node).is_some() && view.presence(node).answers());
        Self::new(address, intent, view, answers)
    }

    /// Collects the peers.
    fn new(
        address: &FloatingAddress,
        intent: &'a Intent,
        view: &'a View,
        answers: impl Fn(NodeId) -> Option<bool>,
    ) -> Self {
        let last = |node| view.node(node)?.advertisements.get(&key(address));
        let host_ports = HostPorts::on(&address.ips, intent);
        let peer = |node: &'a Node| {
            let mut peer = ElectionPeer {
                node,
                is_candidate: is_candidate(address, node),
                answers: answers(node.id),
                is_attended: !view.is_unattended(node.id) && !view.is_restarting(node.id),
                is_silent: !view.presence(node.id).answers() || view.is_dead(node.id),
                is_dead: view.is_dead(node.id),
                last: last(node.id),
                fitness: NodeFitness::advertised(last(node.id)),
                misses: view.node(node.id).iter().flat_map(|fact| fact.unreached.keys()).copied().collect(),
            };
            let missed = peer.last.filter(|last| last.misses_holder).and_then(|last| last.claim);
            peer.misses.extend(missed.map(|claim| claim.holder));
            // The services may have changed since its agent has told its ports.
            if !peer.is_attended {
                let ports = host_ports.served_by(node, view.endpoints_of(node.id));
                peer.fitness.abilities.retain(Ability::is_route);
                peer.fitness.abilities.extend(ports.into_iter().map(Ability::HostPort));
            }
            peer
        };
        let mut all = Vec::from_iter(intent.nodes.values().map(peer));
        let hasher = SipHasher13::new();
        all.sort_by_cached_key(|peer| {
            (
                !peer.is_candidate,
                hasher.hash(&[peer.node.id.as_bytes(), address.name.as_str().as_bytes()].concat()),
            )
        });
        let listed = intent.witnesses_of(Some(&address.name)).unwrap_or_else(|| Witnesses {
            current: all.iter().take(MAX_WITNESSES).map(|peer| peer.node.id).collect(),
            ..Witnesses::default()
        });
        let mut peers = Self { nodes: all, witnesses: listed.clone(), listed };
        while let Some(newer) = peers.newer_witnesses() {
            peers.witnesses = newer.clone();
        }
        peers
    }

    /// A later set that one of the witnesses names. A set ends only when most of its nodes know the next one, so a node that
    /// has missed a change learns of it from any majority.
    fn newer_witnesses(&self) -> Option<&'a Witnesses> {
        let named = self.witnesses.all().filter_map(|node| self.get(node)?.named_witnesses());
        named.filter(|named| named.serial > self.witnesses.serial).max()
    }

    /// Whether most of the listed witnesses are there, and have stored that list.
    pub(crate) fn is_list_confirmed(&self) -> bool {
        self.listed.most(|node| self.get(node).and_then(ElectionPeer::named_witnesses) == Some(&self.listed))
    }

    /// Whether a node is a witness.
    pub fn is_witness(&self, node: NodeId) -> bool {
        self.witnesses.contains(node)
    }

    /// Whether a node is a candidate.
    pub fn is_candidate(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|it| it.is_candidate)
    }

    pub(super) fn witnesses(&self) -> impl Iterator<Item = &ElectionPeer<'a>> {
        self.nodes.iter().filter(|peer| self.is_witness(peer.node.id))
    }

    /// Whether more than half of the witnesses agree.
    pub(super) fn most(&self, agrees: impl Fn(&ElectionPeer<'a>) -> bool) -> bool {
        self.witnesses.most(|node| self.get(node).is_some_and(&agrees))
    }

    /// Whether at least half of the witnesses agree.
    pub(super) fn half(&self, agrees: impl Fn(&ElectionPeer<'a>) -> bool) -> bool {
        self.witnesses.half(|node| self.get(node).is_some_and(&agrees))
    }

    pub(super) fn get(&self, node: NodeId) -> Option<&ElectionPeer<'a>> {
        self.nodes.iter().find(|it| it.node.id == node)
    }

    /// All nodes but one.
    pub(super) fn without(&self, node: NodeId) -> impl Iterator<Item = &ElectionPeer<'a>> {
        self.nodes.iter().filter(move |it| it.node.id != node)
    }

    /// The nodes whose claims count.
    pub(super) fn claimants(&self) -> impl Iterator<Item = &ElectionPeer<'a>> {
        self.nodes.iter().filter(|it| it.is_candidate || self.is_witness(it.node.id))
    }

    /// Returns the highest claim among the nodes whose claims count.
    pub(super) fn highest_claim(&self) -> Option<Claim> {
        self.claimants().filter_map(|it| it.last?.claim).max()
    }
}

impl<'a> ElectionPeer<'a> {
    /// Returns the node's advertisement, unless its agent is away or has just started.
    pub(super) fn advertisement(&self) -> Option<&'a Advertisement> {
        self.last.filter(|_| self.is_attended)
    }

    pub(super) fn self_test(&self) -> Option<&'a SelfTest> {
        self.last?.self_test.as_ref()
    }

    /// Whether its data path and its agent are there.
    pub(super) fn is_present(&self) -> bool {
        self.answers == Some(true) && self.advertisement().is_some()
    }

    /// The witnesses that it names, if it is there and takes itself for one.
    fn named_witnesses(&self) -> Option<&'a Witnesses> {
        if self.is_present() { self.self_test()?.witnesses.as_ref() } else { None }
    }

    /// Whether it is there, and acts as a witness. A former witness does not, so no outdated list counts it.
    pub(super) fn votes(&self) -> bool {
        self.named_witnesses().is_some()
    }

    /// Whether it says that the holder does not answer.
    pub(super) fn confirms_failure_of(&self, holder: &Self) -> bool {
        self.misses.contains(&holder.node.id)
    }

    /// Whether it could take the address.
    pub(super) fn is_able(&self) -> bool {
        self.is_candidate && self.is_present() && self.fitness.is_fit()
    }

    pub(super) fn announces(&self) -> bool {
        self.last.is_some_and(|it| it.announces)
    }

    pub(super) fn hook(&self) -> HookReport {
        self.self_test().map(|test| test.hook).unwrap_or_default()
    }
}

/// Whether the node meets the constraints of the address.
pub fn is_candidate(address: &FloatingAddress, node: &Node) -> bool {
    address.constraints.iter().all(|constraint| node.meets(constraint))
}
