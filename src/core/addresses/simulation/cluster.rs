//! Runs the agents of a [`World`] in ticks. Echoes and gossip take their real times, and gossip is late by chance.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_api::model::{Announcement, FloatingAddress, Level, Name, NodeId};

use super::agent::{Agent, OnLan};
use super::cloud::Cloud;
use super::world::{Fault, Faults, World, card};
use crate::addresses::{ElectionContext, ElectionPeers, Neighbour, NodeFitness, TestResult, key};
use crate::cluster::facts::simulation::Observer;
use crate::cluster::facts::{Advertisement, Claim, NodeFact};
use crate::cluster::intent::Intent;
use crate::cluster::witnesses;
use crate::fixtures::{cluster, fact, node_id};
use crate::membership::Rejection;
use crate::membership::simulation::{Manager, make_ephemeral};

const TICK: Duration = Duration::from_millis(100);
/// The ticks until an agent that starts has tested itself.
const SETTLED_AFTER: u32 = 10;
/// The ticks until a NIC on the LAN counts as silent.
const UNANSWERED_AFTER: u32 = 12;
/// An agent takes a step at least so often.
const RESYNC: u32 = 50;
const PATIENCE: Duration = Duration::from_secs(20);
/// After so many ticks, all nodes know that the address works on a node, or that it would not.
const KNOWN_AFTER: u32 = 100;

struct Host {
    agent: Agent,
    /// Whether its data path answers for the address, and whose announcement has silenced it.
    answers: bool,
    silenced_by: Option<usize>,
    /// Whether something has changed since the agent's last step.
    has_news: bool,
    ticks_running: u32,
    ticks_probing: u32,
    /// For how long each NIC that it asks has not answered.
    ticks_unanswered: BTreeMap<Neighbour, u32>,
    /// For how long the address has worked on it, and for how long it would not have.
    ticks_serving: u32,
    ticks_useless: u32,
    /// Its replica of the intent.
    intent: Intent,
    /// Whether the manager has rejected it, and has not accepted it since.
    is_locked_out: bool,
    /// What its agent knows, or has known when it stopped.
    observer: Observer,
    /// Whose gossip was late in the last tick.
    is_late: Vec<bool>,
}

pub(super) struct Cluster {
    world: World,
    address: FloatingAddress,
    /// The state of the manager, which is node 0.
    manager: Manager,
    hosts: Vec<Host>,
    ticks: u32,
    faults: Faults,
    pub(super) cloud: Cloud,
    /// The node that a user asks, and the one that is to have the address.
    pub(super) user_moves: Option<(usize, usize)>,
    /// All claims so far.
    pub(super) claims: Vec<Claim>,
    /// The moves from a node where the address worked to one where it did not.
    pub(super) harms: Vec<String>,
}

impl Cluster {
    pub(super) fn new(world: World) -> Self {
        let address = FloatingAddress::new(Name::fit("front"), [[192, 0, 2, 250].into()], world.announce);
        let mut intent = cluster(1);
        intent.nodes = (0..world.size).map(|n| (node_id(n as u8), world.member(n))).collect();
        if world.ephemeral != 0 {
            let level = if world.chance.is_multiple_of(2) { Level::EIGHTH } else { Level::SEVENTH };
            let workers = (0..world.size).filter(|n| world.is_ephemeral(*n));
            make_ephemeral(&mut intent, level, workers.map(|n| node_id(n as u8)));
        }
        intent.floating.insert(address.name.clone(), address.clone());
        let host = |n| Host {
            agent: Agent::start(None, false, false),
            answers: false,
            silenced_by: None,
            has_news: true,
            ticks_running: 0,
            ticks_probing: 0,
            ticks_unanswered: BTreeMap::new(),
            ticks_serving: 0,
            ticks_useless: 0,
            intent: intent.clone(),
            is_locked_out: false,
            observer: Observer::start(node_id(n as u8), Duration::ZERO),
            is_late: vec![false; world.size],
        };
        let mut cluster = Self {
            world,
            address,
            manager: Manager::new(&intent),
            hosts: (0..world.size).map(host).collect(),
            ticks: 0,
            faults: Faults::default(),
            cloud: Cloud::default(),
            user_moves: None,
            claims: Vec::new(),
            harms: Vec::new(),
        };
        cluster.run(150);
        cluster
    }

    /// The nodes that announce the address.
    pub(super) fn announcers(&self) -> Vec<usize> {
        (0..self.hosts.len())
            .filter(|n| self.hosts[*n].answers && self.hosts[*n].silenced_by.is_none())
            .collect()
    }

    /// The nodes that the manager has as members.
    pub(super) fn members(&self) -> Vec<usize> {
        self.hosts[0].intent.nodes.keys().copied().map(number).collect()
    }

    /// The witnesses that the manager has stored.
    pub(super) fn witnesses(&self) -> Vec<usize> {
        let Host { intent, observer, .. } = &self.hosts[0];
        ElectionPeers::from_view(&self.address, intent, &observer.view).listed.all().map(number).collect()
    }

    /// Whether the address would work on a node.
    pub(super) fn can_serve(&self, n: usize) -> bool {
        !self.world.is_at_home(n)
            && !self.faults.has(Fault::NoRoute(n))
            && !self.faults.has(Fault::NoBackend(n))
    }

    /// Whether clients arrive at a node that can serve them, and replies leave there.
    pub(super) fn works(&self) -> bool {
        matches!(self.announcers()[..], [n] if self.can_serve(n) && self.is_routed_to(n))
    }

    pub(super) fn run_with(&mut self, faults: &[Fault], ticks: u32) {
        self.faults = Faults(faults.to_vec());
        self.hosts.iter_mut().for_each(|host| host.has_news = true);
        self.run(ticks);
    }

    pub(super) fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.ticks += 1;
            self.cloud.tick(self.ticks);
            for n in 0..self.hosts.len() {
                if self.faults.runs(n) { self.tick(n) } else { self.stop(n) }
            }
            (0..self.hosts.len()).for_each(|n| self.judge(n));
        }
    }

    fn is_routed_to(&self, n: usize) -> bool {
        self.world.announce != Announcement::Hook || self.cloud.leads_to == Some(n)
    }

    fn shares_lan(&self, one: usize, other: usize) -> bool {
        self.world.is_at_home(one) == self.world.is_at_home(other) && self.faults.reaches(one, other)
    }

    /// Notes a harm if the address has just left this node for one where it does not work.
    fn judge(&mut self, n: usize) {
        let host = &self.hosts[n];
        let holder = host.agent.claim().map(|claim| number(claim.holder));
        let silencer = host.silenced_by.filter(|_| !self.faults.runs(n));
        let successor = [self.cloud.leads_to, holder, silencer].into_iter().flatten().find(|it| *it != n);
        let is_good = self.can_serve(n) && self.faults.is_available(n);
        if let Some(to) = successor.filter(|_| is_good && host.ticks_serving >= KNOWN_AFTER)
            && (self.hosts[to].ticks_useless >= KNOWN_AFTER || !self.is_routed_to(to))
        {
            self.harms.push(format!("from {n} to {to} at tick {} with {:?}", self.ticks, self.faults));
        }
        let serves = is_good && successor.is_none() && holder.is_some() && self.is_routed_to(n);
        let is_useless = !self.can_serve(n);
        let host = &mut self.hosts[n];
        host.ticks_serving = if serves { host.ticks_serving + u32::from(self.faults.runs(n)) } else { 0 };
        host.ticks_useless = if is_useless { host.ticks_useless + 1 } else { 0 };
    }

    fn stop(&mut self, me: usize) {
        self.cloud.forget_answers(me);
        let host = &mut self.hosts[me];
        host.answers &= !self.faults.has(Fault::PowerCut(me));
        let claim = host.agent.claim();
        let is_hook = self.world.announce == Announcement::Hook;
        let is_routed = is_hook && claim.is_some_and(|claim| claim.holder == node_id(me as u8));
        let announces = host.answers && host.silenced_by.is_none() && !is_hook;
        host.agent = Agent::start(claim, announces, is_routed);
        host.ticks_running = 0;
        host.ticks_unanswered.clear();
    }

    /// As in the agent, a step needs a cause.
    fn tick(&mut self, me: usize) {
        let now = TICK * self.ticks;
        self.listen(me, now);
        self.follow_manager(me, now);
        let host = &mut self.hosts[me];
        if host.is_locked_out {
            host.agent = Agent::start(None, false, false);
            host.ticks_running += 1;
            self.cloud.forget_answers(me);
            return self.publish(me, None);
        }
        for (verb, answer) in self.cloud.answers_for(me, self.ticks) {
            host.agent.hook_answered(verb, answer, now);
            host.has_news = true;
        }
        host.ticks_running += 1;
        let is_busy = host.ticks_running <= SETTLED_AFTER + 1
            || host.agent.needs_probe()
            || host.silenced_by.is_some()
            || host.ticks_unanswered.values().any(|ticks| (1..=UNANSWERED_AFTER).contains(ticks))
            || self.user_moves.is_some();
        if std::mem::take(&mut host.has_news)
            || is_busy
            || host.agent.is_due(now)
            || self.ticks.is_multiple_of(RESYNC)
        {
            self.step(me, now);
        }
    }

    fn step(&mut self, me: usize, now: Duration) {
        let is_arp = self.world.announce == Announcement::Arp;
        let is_answered =
            self.announcers().into_iter().any(|other| other != me && self.shares_lan(me, other));
        let answers = self.ask_lan(me);
        let host = &mut self.hosts[me];
        host.ticks_probing =
            if host.agent.needs_probe() && !is_answered { host.ticks_probing + 1 } else { 0 };
        let ineligibility = self.faults.ineligibility(me);
        let is_stalled = self.faults.has(Fault::AgentStalls(me));
        let Observer { view, report, is_settled, .. } = &host.observer;
        let mut peers =
            ElectionPeers::of(&self.address, node_id(me as u8), &host.intent, view, &report.liveness);
        arrange(&mut peers, &self.world);
        let context = ElectionContext {
            me: node_id(me as u8),
            peers: &peers,
            announce: self.world.announce,
            is_egress_ip: false,
            fitness: &NodeFitness { ineligibility, abilities: self.faults.abilities(me) },
            is_settled: *is_settled && host.ticks_running > SETTLED_AFTER && !is_stalled,
            reaches_most: witnesses::reaches_most(node_id(me as u8), &host.intent, &report.liveness),
            is_free_on_lan: is_arp && host.ticks_probing >= 3,
            is_silenced: host.silenced_by.is_some(),
            moved_to: self.user_moves.take_if(|(asked, _)| *asked == me).map(|(_, to)| node_id(to as u8)),
            agent_timeout: PATIENCE,
            now,
            unix_time: 0,
        };
        let lan = is_arp.then(|| OnLan { card: card(me), answers: &answers });
        let (advertisement, calls) = host.agent.step(&context, lan.as_ref());
        for verb in calls {
            self.cloud.call(me, verb, self.faults.service(me), self.ticks);
        }
        let is_informed = context.is_settled || host.agent.claim().is_none_or(|it| it.holder != context.me);
        self.publish(me, is_informed.then_some(advertisement));
    }

    fn publish(&mut self, me: usize, advertisement: Option<Advertisement>) {
        let host = &mut self.hosts[me];
        let claim = host.agent.claim();
        let node = &host.intent.nodes[&node_id(me as u8)];
        let mut own = NodeFact { vtep: node.addr, version: node.version.clone(), ..fact(0, 1500) };
        own.advertisements.extend(advertisement.map(|it| (key(&self.address), it)));
        host.observer.announce(own, Vec::new());
        host.has_news |= !host.agent.neighbours().iter().all(|it| host.ticks_unanswered.contains_key(it));
        let is_news = host.agent.announces() && (!host.answers || self.ticks.is_multiple_of(100));
        host.answers = host.agent.announces();
        host.silenced_by = None;
        self.claims.extend(claim.filter(|claim| !self.claims.contains(claim)));
        let is_heard = is_news && self.world.announce == Announcement::Arp;
        for other in (0..self.hosts.len()).filter(|other| is_heard && *other != me) {
            if self.hosts[other].answers && self.shares_lan(me, other) {
                self.hosts[other].silenced_by = Some(me);
            }
        }
    }

    fn ask_lan(&mut self, me: usize) -> BTreeMap<Neighbour, TestResult> {
        let host = &self.hosts[me];
        let count = |neighbour: &Neighbour| {
            let before = host.ticks_unanswered.get(neighbour).copied().unwrap_or_default();
            let is_heard = self.shares_lan(me, neighbour.mac[0].into());
            (*neighbour, if is_heard { 0 } else { before + 1 })
        };
        self.hosts[me].ticks_unanswered = host.agent.neighbours().iter().map(count).collect();
        let answer = |(neighbour, ticks): (&Neighbour, &u32)| match *ticks {
            0 => Some((*neighbour, TestResult::Yes)),
            UNANSWERED_AFTER.. => Some((*neighbour, TestResult::No)),
            _ => None,
        };
        self.hosts[me].ticks_unanswered.iter().filter_map(answer).collect()
    }

    fn listen(&mut self, me: usize, now: Duration) {
        if self.hosts[me].ticks_running == 0 {
            self.hosts[me].observer = Observer::start(node_id(me as u8), now);
        }
        let faults = &self.faults;
        // Nodes drop the packets of one that they do not list.
        let accepts: Vec<bool> =
            self.hosts.iter().map(|host| host.intent.nodes.contains_key(&node_id(me as u8))).collect();
        for other in (0..self.hosts.len()).filter(|other| *other != me) {
            self.world.chance = self.world.chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let relays = |n| faults.runs(n) && faults.reaches(me, n) && faults.reaches(n, other);
            let has_way = faults.reaches(me, other) || (0..self.hosts.len()).any(relays);
            let [host, speaker] = self.hosts.get_disjoint_mut([me, other]).unwrap();
            host.is_late[other] = self.world.chance >> 62 == 0 && !host.is_late[other];
            if has_way && accepts[other] && !host.is_late[other] {
                host.observer.hear(&speaker.observer, speaker.ticks_running > 0);
            }
        }
        let host = &mut self.hosts[me];
        let reaches = |node| faults.reaches(me, number(node)) && accepts[number(node)];
        host.has_news |= host.observer.advance(&host.intent, reaches, now);
    }

    /// The manager leads the membership. Only the members that reach it get its intent, and an expired worker asks to return.
    fn follow_manager(&mut self, me: usize, now: Duration) {
        let id = node_id(me as u8);
        let Ok([manager, host]) = self.hosts.get_disjoint_mut([0, me]) else { return self.lead(now) };
        if manager.ticks_running == 0 || !self.faults.reaches(me, 0) {
            return;
        }
        if manager.intent.nodes.contains_key(&id) {
            if manager.intent.version > host.intent.version {
                (host.intent, host.is_locked_out, host.has_news) = (manager.intent.clone(), false, true);
            }
        } else if !host.is_locked_out {
            host.is_locked_out = Rejection::NotListed.locks_out(id, &host.intent, &host.observer.view);
        } else if self.ticks.is_multiple_of(20) && !self.faults.has(Fault::TokenRotated) {
            self.manager.readmit(&mut manager.intent, &host.intent.nodes[&id]).unwrap();
            manager.has_news = true;
        }
    }

    fn lead(&mut self, now: Duration) {
        let host = &mut self.hosts[0];
        if host.ticks_running == 0 {
            self.manager.restart(&host.intent);
        } else if host.observer.is_settled && self.ticks.is_multiple_of(10) {
            let version = host.intent.version;
            self.manager.lead(&mut host.intent, node_id(0), &host.observer.view, now);
            host.has_news |= host.intent.version != version;
        }
    }
}

fn number(node: NodeId) -> usize {
    node.as_bytes()[0].into()
}

/// Gives the peers the world's order, and the backends that endpoints would show: the simulation has none.
fn arrange(peers: &mut ElectionPeers<'_>, world: &World) {
    peers.nodes.sort_by_key(|it| (number(it.node.id) + world.size - world.first) % world.size);
    for peer in &mut peers.nodes {
        peer.fitness = NodeFitness::advertised(peer.last);
    }
}
