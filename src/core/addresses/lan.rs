//! Tells the LAN of a floating address from another one with the same subnet, such as that of a worker at home.
//!
//! A node asks the NICs of other candidates by ARP or Neighbour Discovery. The address's LAN is the one on which the cluster has
//! its own addresses, or else the one with most candidates, or else that of a manager or of the holder. A node that cannot be asked
//! changes nothing, so the address does not leave its LAN because the nodes there fail.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::NodeId;

use super::fitness::TestResult;
use super::peers::{ElectionPeer, ElectionPeers};
use crate::cluster::facts::{Card, Ineligibility, SelfTest};

/// How many other candidates a node asks at most.
const MAX_ASKED: usize = 8;
/// How long the first result waits for nodes that have not said anything yet.
const FIRST_WAIT: Duration = Duration::from_secs(2);

/// A NIC of another node. It is on this node's LAN if it answers for its address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Neighbour {
    /// Its IP address.
    pub ip: IpAddr,
    /// Its MAC address, because another LAN may have a machine with that IP address.
    pub mac: [u8; 6],
}

/// The input of one step of a [`LanTest`].
#[derive(Debug, Clone, Copy)]
pub struct LanInput<'a> {
    /// This node.
    pub me: NodeId,
    /// The nodes that take part.
    pub peers: &'a ElectionPeers<'a>,
    /// The node that has the address.
    pub holder: Option<NodeId>,
    /// This node's NIC in the address's subnet.
    pub card: Card,
    /// Whether each of the [`LanTest::neighbours`] that has been asked answers on this node's NIC.
    pub answers: &'a BTreeMap<Neighbour, TestResult>,
    /// The time since the host's boot.
    pub now: Duration,
}

/// One node's test for one address.
#[derive(Debug, Clone, Default)]
pub struct LanTest {
    place: LanMembership,
    neighbours: Vec<Neighbour>,
    unheard_holder: Option<NodeId>,
    /// Until when it waits for nodes that have not said anything yet.
    waits_until: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum LanMembership {
    #[default]
    Untested,
    /// Nothing speaks against its LAN, but it hears nobody there, or could not ask all.
    Unopposed,
    /// It is on the address's LAN. If others fall silent, a link has failed.
    Inside,
    /// It has proof that it is on the address's LAN.
    Sure,
    /// This node is on the address's LAN, and does not answer.
    ApartFrom(NodeId),
}

/// Another candidate.
struct Reference<'a> {
    peer: &'a ElectionPeer<'a>,
    /// Whether its address in the cluster is in the subnet. The cluster reaches only one LAN with that subnet.
    is_anchor: bool,
    /// The result of probing the candidate, or `None` while it is awaited.
    answer: Option<TestResult>,
}

impl LanTest {
    /// Why this node should not take the address.
    pub const fn ineligibility(&self) -> Option<Ineligibility> {
        match self.place {
            LanMembership::Untested => Some(Ineligibility::NotReady),
            LanMembership::ApartFrom(_) => Some(Ineligibility::OtherLan),
            LanMembership::Unopposed | LanMembership::Inside | LanMembership::Sure => None,
        }
    }

    /// Adds the result to what this node tells the others.
    pub fn report(&self, card: Option<Card>, test: &mut SelfTest) {
        test.card = card;
        test.unheard_holder = self.unheard_holder;
        test.is_sure_of_lan = self.place == LanMembership::Sure;
        test.guesses_lan = self.place == LanMembership::Unopposed;
    }

    /// The NICs that this node should keep asking.
    pub fn neighbours(&self) -> &[Neighbour] {
        &self.neighbours
    }

    /// When a step is due although nothing has changed.
    pub fn next_step(&self, now: Duration) -> Option<Duration> {
        self.waits_until.filter(|end| self.place == LanMembership::Untested && now < *end)
    }

    /// Updates the result, and the neighbours to probe.
    pub fn step(&mut self, input: &LanInput<'_>) {
        self.neighbours.clear();
        self.unheard_holder = None;
        let Some(me) = input.peers.get(input.me).filter(|me| me.is_candidate) else { return };
        if input.card.net.contains(&me.node.addr) {
            self.place = LanMembership::Sure;
            return;
        }
        let is_anchor = |it: &ElectionPeer<'_>| input.card.net.contains(&it.node.addr);
        let may_be_there = |it: &&ElectionPeer<'_>| {
            it.is_candidate && it.fitness.ineligibility != Some(Ineligibility::NoLan)
        };
        let mut others = Vec::from_iter(input.peers.without(input.me).filter(may_be_there));
        others.sort_by_key(|it| {
            (!is_anchor(it), Some(it.node.id) != input.holder, !it.node.manager, it.is_dead)
        });
        let reference = |peer| Reference { peer, is_anchor: is_anchor(peer), answer: self.ask(peer, input) };
        let references = Vec::from_iter(others.into_iter().take(MAX_ASKED).map(reference));
        self.place = self.proven(me, &references).unwrap_or_else(|| self.presumed(&references, input));
        let is_silent =
            |node| references.iter().any(|it| it.peer.node.id == node && it.answer == Some(TestResult::No));
        self.unheard_holder = input.holder.filter(|holder| self.is_inside() && is_silent(*holder));
    }

    fn ask(&mut self, peer: &ElectionPeer<'_>, input: &LanInput<'_>) -> Option<TestResult> {
        let waits = input.now < *self.waits_until.get_or_insert(input.now + FIRST_WAIT);
        if peer.answers != Some(true) || peer.last.is_none() {
            return (!waits).then_some(TestResult::Unknown);
        }
        let neighbour = match peer.self_test().and_then(|test| test.card) {
            // Some switches keep hosts from hearing each other.
            Some(card) if card.router.is_some() && card.router == input.card.router => {
                return Some(TestResult::Yes);
            }
            Some(card) => Neighbour { ip: card.net.addr(), mac: card.mac },
            None => return Some(TestResult::Unknown),
        };
        self.neighbours.push(neighbour);
        input.answers.get(&neighbour).copied()
    }

    const fn is_inside(&self) -> bool {
        matches!(self.place, LanMembership::Inside | LanMembership::Sure)
    }

    /// The result that an anchor or a majority gives.
    fn proven(&self, me: &ElectionPeer<'_>, references: &[Reference<'_>]) -> Option<LanMembership> {
        let with = |answer| references.iter().filter(move |it| it.answer == Some(answer));
        if with(TestResult::Yes).any(|it| it.is_anchor) {
            return Some(LanMembership::Sure);
        }
        if references.iter().any(|it| it.is_anchor && it.answer.is_none()) {
            return None;
        }
        if let Some(anchor) = with(TestResult::No).find(|it| it.is_anchor) {
            return Some(LanMembership::ApartFrom(anchor.peer.node.id));
        }
        let is_most = |count: usize| 2 * count > references.len() + 1;
        // Workers that join at another site do not outvote the managers' LAN.
        let may_outvote = self.is_inside()
            || me.node.manager
            || with(TestResult::Yes).any(|it| it.peer.node.manager)
            || !references.iter().any(|it| it.peer.node.manager);
        if may_outvote && !references.is_empty() && is_most(with(TestResult::Yes).count() + 1) {
            return Some(LanMembership::Sure);
        }
        let sure =
            with(TestResult::No).find(|it| it.is_sure()).filter(|_| is_most(with(TestResult::No).count()))?;
        Some(LanMembership::ApartFrom(sure.peer.node.id))
    }

    /// Returns the presumed result when neither an anchor nor a majority gives one.
    fn presumed(&self, references: &[Reference<'_>], input: &LanInput<'_>) -> LanMembership {
        let with = |answer| references.iter().filter(move |it| it.answer == Some(answer));
        let is_holder = |node| Some(node) == input.holder;
        if self.is_inside() || with(TestResult::Yes).any(Reference::is_sure) {
            return LanMembership::Inside;
        }
        let is_awaited = with(TestResult::Unknown)
            .any(|it| self.place == LanMembership::ApartFrom(it.peer.node.id))
            && !with(TestResult::Yes).any(|it| is_holder(it.peer.node.id));
        if is_awaited || references.iter().any(|it| it.answer.is_none()) {
            return self.place;
        }
        let has = |answer, node| with(answer).any(|it| it.peer.node.id == node);
        let known = input.peers.nodes.iter().map(|it| it.node);
        let known =
            known.filter(|it| it.id == input.me || has(TestResult::Yes, it.id) || has(TestResult::No, it.id));
        match known.min_by_key(|it| (!it.manager, !is_holder(it.id))) {
            Some(leader) if has(TestResult::No, leader.id) => LanMembership::ApartFrom(leader.id),
            _ if with(TestResult::Yes).count() == 0 || with(TestResult::Unknown).count() > 0 => {
                LanMembership::Unopposed
            }
            _ => LanMembership::Inside,
        }
    }
}

impl Reference<'_> {
    fn is_sure(&self) -> bool {
        self.peer.self_test().is_some_and(|test| test.is_sure_of_lan)
    }
}
