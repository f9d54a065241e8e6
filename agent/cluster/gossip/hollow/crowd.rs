//! The hollow members, their deaths and returns, and what they announce about each other.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use foca::State;
use overlay_api::model::{Endpoint, NodeId};
use overlay_core::cluster::facts::{
    AgentContact, Contact, FactStore, NodeFact, OwnEndpoints, Reporters, Suppression,
};
use overlay_core::cluster::model::Node;
use overlay_core::cluster::reachability::Liveness;
use overlayd_kernel::clock;
use rand::seq::IteratorRandom as _;
use tokio::net::UdpSocket;

use super::swim_state::Swim;
use crate::gossip::hearsay::MemberIdentity;
use crate::gossip::membership::SUSPECT_TO_DOWN;
use crate::gossip::node::SignatureMap;
use crate::gossip::seal::{Opened, Opener, Sealer};
use crate::gossip::timers::Timers;
use crate::gossip::wire::Payload;
use crate::gossip::{GossipPeer, Keys, Signer};
use crate::identity::Credentials;

/// How long after a death the watchers miss the host, some probe has failed, and all give the host up.
const SILENT_AFTER: Duration = Duration::from_millis(700);
const SUSPECT_AFTER: Duration = Duration::from_secs(1);
const LOST_AFTER: Duration = Duration::from_millis(5200);

/// All hollow members.
pub(crate) struct Crowd {
    pub(super) members: BTreeMap<NodeId, Hollow>,
    pub(super) agents: BTreeMap<NodeId, GossipPeer>,
    /// The facts of all nodes, and their signatures.
    pub(super) facts: FactStore,
    pub(super) signatures: SignatureMap,
    pub(super) swim: Swim,
    pub(super) timers: Timers<Timer>,
    pub(super) started: Instant,
    keys: Keys,
    opener: Opener,
    /// The dead members that are missed but not yet given up, and since when.
    missed: BTreeMap<NodeId, u64>,
    lost: BTreeSet<NodeId>,
}

/// One hollow member.
pub(super) struct Hollow {
    pub(super) identity: MemberIdentity,
    pub(super) is_alive: bool,
    pub(super) credentials: Arc<Credentials>,
    pub(super) signer: Signer,
    pub(super) store: FactStore,
    pub(super) fact: NodeFact,
    pub(super) endpoints: OwnEndpoints,
    socket: Arc<UdpSocket>,
    sealer: Sealer,
    suppression: Suppression,
}

pub(super) enum Timer {
    /// A member sends these payloads to all agents.
    Push(NodeId, Arc<[Vec<u8>]>),
    /// The echoes have this result for dead members.
    Echoes(Vec<NodeId>, Liveness),
    /// SWIM has this state for them.
    State(Vec<NodeId>, State),
    Probe,
    Gossip,
}

impl Hollow {
    pub(super) fn send(&mut self, payload: &[u8], to: impl IntoIterator<Item = SocketAddr>) {
        let datagram = self.sealer.sign_and_seal(payload, &self.signer);
        for addr in to.into_iter().filter(|_| self.is_alive) {
            drop(socket2::SockRef::from(&*self.socket).send_to(&datagram, &addr.into()));
        }
    }
}

impl Crowd {
    pub(super) fn new(keys: Keys, agents: &[GossipPeer]) -> Self {
        let mut timers = Timers::new();
        timers.set(Duration::ZERO, Timer::Probe);
        timers.set(Duration::ZERO, Timer::Gossip);
        Self {
            members: BTreeMap::new(),
            agents: agents.iter().map(|agent| (agent.node, agent.clone())).collect(),
            facts: FactStore::new(NodeId::default(), 1),
            signatures: SignatureMap::new(),
            swim: Swim::default(),
            timers,
            started: Instant::now(),
            opener: Opener::new(keys.clone()),
            keys,
            missed: BTreeMap::new(),
            lost: BTreeSet::new(),
        }
    }

    pub(super) fn add(
        &mut self,
        node: &Node,
        signer: Signer,
        credentials: Arc<Credentials>,
        socket: Arc<UdpSocket>,
        endpoints: Vec<Endpoint>,
    ) {
        let member = Hollow {
            identity: MemberIdentity::new(node.id, SocketAddr::new(node.addr, node.gossip_port), 0),
            is_alive: false,
            credentials,
            signer,
            store: FactStore::new(node.id, 0),
            fact: NodeFact::new(node.addr, 1500, &node.version),
            endpoints: endpoints.into_iter().map(|it| (it.id, it)).collect(),
            socket,
            sealer: Sealer::new(&self.keys, node.id, 0),
            suppression: Suppression::default(),
        };
        self.members.insert(node.id, member);
        self.boot(node.id);
    }

    /// Starts a member's next generation.
    pub(crate) fn boot(&mut self, node: NodeId) {
        let Some(member) = self.members.get_mut(&node) else { return };
        member.identity.generation += 1;
        member.store = FactStore::new(node, member.identity.generation);
        member.sealer = Sealer::new(&self.keys, node, member.identity.generation);
        member.is_alive = true;
        member.fact.unreached.clear();
        let alive = foca::Member::alive(member.identity.clone());
        self.lost.remove(&node);
        self.missed.remove(&node);
        self.spread(alive);
        self.announce(node);
    }

    /// Cuts the power of some members.
    pub(crate) fn kill(&mut self, nodes: &[NodeId]) {
        let now = self.started.elapsed();
        self.members
            .iter_mut()
            .filter(|(node, _)| nodes.contains(node))
            .for_each(|(_, it)| it.is_alive = false);
        self.timers.set(now + SILENT_AFTER, Timer::Echoes(nodes.into(), Liveness::Silent));
        self.timers.set(now + LOST_AFTER, Timer::Echoes(nodes.into(), Liveness::Lost));
        self.timers.set(now + SUSPECT_AFTER, Timer::State(nodes.into(), State::Suspect));
        self.timers.set(now + SUSPECT_AFTER + SUSPECT_TO_DOWN, Timer::State(nodes.into(), State::Down));
    }

    /// The nodes whose facts hold.
    pub(super) fn shown(&self) -> BTreeSet<NodeId> {
        self.members
            .keys()
            .chain(self.agents.keys())
            .filter(|node| !self.lost.contains(node))
            .copied()
            .collect()
    }

    pub(super) fn any_member(&self) -> Option<&Hollow> {
        self.members.values().filter(|member| member.is_alive).choose(&mut rand::rng())
    }

    /// Handles a datagram for the member `to`. Of a push to all, only the first copy opens.
    pub(super) fn receive(&mut self, to: NodeId, datagram: &mut [u8], from: SocketAddr) {
        if self.members[&to].is_alive
            && let Ok(Opened { payload, .. }) = self.opener.open(datagram)
        {
            match Payload::decode(payload) {
                Some(Payload::Swim(packet)) => drop(self.receive_swim(to, packet)),
                Some(Payload::Push(push)) => self.receive_push(push),
                Some(Payload::Pull(pull)) => self.answer_pull(pull, from),
                None => {}
            }
        }
    }

    pub(super) fn tick(&mut self) {
        let now = self.started.elapsed();
        while let Some(timer) = self.timers.pop(now) {
            match timer {
                Timer::Push(node, payloads) => self.push(node, &payloads),
                Timer::Echoes(nodes, liveness) => self.observe(&nodes, liveness),
                Timer::State(nodes, state) => nodes.into_iter().for_each(|node| self.declare(node, state)),
                Timer::Probe => self.probe(now),
                Timer::Gossip => self.gossip(now),
            }
        }
    }

    /// Lets all members find the same about dead ones, and announce what an agent would.
    fn observe(&mut self, nodes: &[NodeId], liveness: Liveness) {
        for node in nodes.iter().filter(|node| !self.members[node].is_alive) {
            if liveness == Liveness::Lost {
                self.missed.remove(node);
                self.lost.insert(*node);
            } else {
                self.missed.insert(*node, clock::unix_seconds());
            }
        }
        let contact = |node: NodeId| {
            let liveness = if self.missed.contains_key(&node) { Liveness::Silent } else { Liveness::Answers };
            Some((node, self.facts.node_fact(node)?.vtep, Contact { agent: AgentContact::Up, liveness }))
        };
        let view =
            self.facts.view_of_members(&Vec::from_iter(self.shown().into_iter().filter_map(contact)), true);
        let reporters = Reporters::new(&view);
        let mut changed = Vec::new();
        for (node, member) in self.members.iter_mut().filter(|(_, it)| it.is_alive) {
            let before = std::mem::replace(&mut member.fact.unreached, self.missed.clone());
            member.suppression.apply(*node, &reporters, &mut member.fact, self.started.elapsed());
            changed.extend((before != member.fact.unreached).then_some(*node));
        }
        changed.into_iter().for_each(|node| self.announce(node));
    }
}
