//! The echoes of a simulated cluster: the core's checks on each node, connected to gossip as the agent's event loop does it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{NodeFact, Presence, Reporters, Suppression, View};
use overlay_core::cluster::reachability::{Liveness, Reachability, ReachabilityReport, Reply};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::size::signed_facts;
use super::world::{World, addr, id, index_of};
use crate::gossip::node::Input;
use crate::gossip::samples::{by_id, endpoint};

/// The resolution of time.
const STEP: Duration = Duration::from_millis(10);
const MTU: u16 = 1500;

/// Hosts with an agent and a data path. Each has one endpoint.
pub(super) struct Hosts {
    pub(super) world: World,
    agents: Vec<Agent>,
    /// The hosts without power.
    off: BTreeSet<usize>,
    /// From where to where the data port is blocked.
    pub(super) blocked: BTreeSet<(usize, usize)>,
    /// The share of the echoes that each host loses.
    pub(super) loss: BTreeMap<usize, f64>,
    pub(super) round_trip: Duration,
    /// The chance that an agent gets no CPU for a while when it wakes, and for how long at most.
    pub(super) stalls: (f64, Duration),
    rng: SmallRng,
}

#[derive(Default)]
struct Agent {
    checks: Reachability,
    suppression: Suppression,
    /// When it must announce again.
    announce_at: Option<Duration>,
    view: Arc<View>,
    report: ReachabilityReport,
    wake: Duration,
    stalled_until: Duration,
    /// The replies by peer and time of arrival. The kernel keeps the latest.
    replies: BTreeMap<(IpAddr, Duration), Reply>,
    requests: usize,
}

impl Hosts {
    /// Returns when all hosts know and answer each other.
    pub(super) fn new(size: usize) -> Self {
        let mut hosts = Self {
            world: World::new(size),
            agents: (0..size).map(|_| Agent::default()).collect(),
            off: BTreeSet::new(),
            blocked: BTreeSet::new(),
            loss: BTreeMap::new(),
            round_trip: Duration::from_millis(1),
            stalls: (0.0, Duration::ZERO),
            rng: SmallRng::seed_from_u64(3),
        };
        let (facts, signatures) = signed_facts(size, |owner| (own_fact(owner), vec![endpoint(1)]));
        (0..size).for_each(|index| hosts.announce(index));
        (0..size).for_each(|index| hosts.world.load(index, &facts, &signatures));
        hosts.run_until("all answer", |hosts| {
            hosts.agents.iter().all(|agent| agent.report.reached == size - 1)
        });
        hosts
    }

    pub(super) fn power_off(&mut self, index: usize) {
        self.world.nodes[index] = None;
        self.off.insert(index);
    }

    pub(super) fn start_agent(&mut self, index: usize, boot: u64) {
        self.off.remove(&index);
        self.agents[index] = Agent::default();
        self.world.boot(index, boot);
        self.announce(index);
    }

    /// Lets an agent that has just started load its programs for so long. It sends no requests meanwhile.
    pub(super) fn load_programs(&mut self, index: usize, time: Duration) {
        self.agents[index].stalled_until = self.world.now + time;
        let others = (0..self.agents.len()).filter(|other| *other != index);
        self.world.input(index, Input::Liveness(others.map(|it| (id(it), Liveness::Unknown)).collect()));
    }

    /// How far the host `index` relies on the host `other`. `None` if it has withdrawn its endpoint.
    pub(super) fn presence(&self, index: usize, other: usize) -> Option<Presence> {
        let view = &self.world.snapshot(index).view;
        view.endpoints_of(id(other)).next().map(|_| view.presence(id(other)))
    }

    /// Whether all other running agents have this opinion of the host `other`.
    pub(super) fn all_see(&self, other: usize, presence: Option<Presence>) -> bool {
        self.running().filter(|index| *index != other).all(|index| self.presence(index, other) == presence)
    }

    /// Runs for a while, and returns the most requests a second that an agent has sent.
    pub(super) fn run_for(&mut self, time: Duration) -> usize {
        self.agents.iter_mut().for_each(|agent| agent.requests = 0);
        let end = self.world.now + time;
        while self.world.now < end {
            self.step();
        }
        self.agents.iter().map(|agent| agent.requests).max().unwrap() / time.as_secs() as usize
    }

    /// Returns how long it took.
    pub(super) fn run_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) -> Duration {
        let start = self.world.now;
        while !condition(self) {
            assert!(self.world.now < start + Duration::from_secs(60), "it took more than a minute: {what}");
            self.step();
        }
        self.world.now - start
    }

    fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.agents.len()).filter(|index| self.world.nodes[*index].is_some())
    }

    fn step(&mut self) {
        self.world.run_for(STEP);
        let now = self.world.now;
        for index in self.running().collect::<Vec<_>>() {
            let (view, agent) = (Arc::clone(&self.world.snapshot(index).view), &mut self.agents[index]);
            if now < agent.stalled_until {
                continue;
            }
            if !Arc::ptr_eq(&view, &agent.view) {
                agent.checks.set_peers(&view.peers_to_check(id(index), addr(index).ip(), MTU));
                (agent.view, agent.wake, agent.announce_at) = (view, now, Some(now));
            }
            if now < agent.wake {
                continue;
            }
            if self.rng.random_bool(self.stalls.0) {
                agent.stalled_until = now + self.stalls.1.mul_f64(self.rng.random());
            } else {
                self.poll(index, now);
            }
        }
    }

    fn poll(&mut self, index: usize, now: Duration) {
        let agent = &mut self.agents[index];
        for (node, vtep) in agent.checks.awaited(now).collect::<Vec<_>>() {
            let arrived = agent.replies.extract_if((vtep, Duration::ZERO)..=(vtep, now), |_, _| true);
            agent.checks.replied(node, [arrived.last().map(|(_, reply)| reply), None], now);
        }
        for requests in agent.checks.due(now) {
            let peer = index_of((requests.vtep, 0).into());
            let is_open = !self.off.contains(&peer)
                && !self.blocked.contains(&(index, peer))
                && !self.blocked.contains(&(peer, index));
            agent.requests += requests.sizes.len() + usize::from(requests.direct);
            let passing: f64 =
                [index, peer].iter().map(|it| 1.0 - self.loss.get(it).unwrap_or(&self.world.loss)).product();
            for size in requests.sizes {
                if is_open && self.rng.random_bool(passing) {
                    agent
                        .replies
                        .insert((requests.vtep, now + self.round_trip), Reply { sent_at: now, size });
                }
            }
        }
        agent.wake = agent.checks.next(now).unwrap_or(Duration::MAX);
        let before = std::mem::replace(&mut agent.report, agent.checks.reached(now));
        if before.liveness != agent.report.liveness
            || before.lossy != agent.report.lossy
            || agent.announce_at.is_some_and(|at| at <= now)
        {
            self.world.input(index, Input::Liveness(agent.report.liveness.clone()));
            self.announce(index);
        }
    }

    fn announce(&mut self, index: usize) {
        let unreached = self.agents[index].report.unreached.iter();
        let unreached: BTreeMap<NodeId, u64> =
            unreached.map(|(node, since)| (*node, since.as_secs())).collect();
        let (agent, now) = (&mut self.agents[index], self.world.now);
        let mut fact = NodeFact { unreached, lossy: agent.report.lossy.clone(), ..own_fact(index) };
        agent.suppression.apply(id(index), &Reporters::new(&agent.view), &mut fact, now);
        agent.announce_at = agent.suppression.next(now).map(|delay| now + delay);
        self.world.input(index, Input::Announce(Box::new(fact), by_id([endpoint(1)])));
    }
}

fn own_fact(index: usize) -> NodeFact {
    NodeFact::new(addr(index).ip(), MTU, crate::version::current())
}
