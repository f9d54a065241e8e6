//! Hosts with Docker and agents. The real elections run on views that lag behind, as those of gossip and the echoes do.

use std::time::Duration;

use overlay_api::model::{
    Availability, CONTAINER_LABEL, ContainerInfo, ContainerState, Endpoint, HealthState, Level, NodeId,
};

use crate::cluster::facts::simulation::Observer;
use crate::cluster::facts::{NodeFact, SpareFacts};
use crate::cluster::intent::Intent;
use crate::cluster::model::Network;
use crate::fixtures::{assign, attachment, cluster, create, fact, network, node_id, set_release};
use crate::membership::simulation::{Manager, make_ephemeral};
use crate::spares::{Action, Assignment, Container, Election, Situation, is_covered};

const SERVICE: &str = "shop/web";
const TICK: Duration = Duration::from_millis(500);

/// In ticks: until a container serves.
const START: u32 = 2;
/// In ticks: until an agent takes its Docker for down.
const DOCKER_DOWN: u32 = 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    PowerCut(usize),
    AgentStops(usize),
    Drain(usize),
    AsksForCover(usize),
    /// These nodes reach only each other.
    Split(usize, usize),
    BrokenPath(usize, usize),
    /// The regular containers there end, as by a crash or a deployment.
    ContainerStops(usize),
    ComposeStop,
    /// Docker ends with its containers.
    DockerStops(usize),
    /// Docker ends, and its containers go on.
    LiveRestore(usize),
    /// The containers there run, and fail their checks.
    Unhealthy(usize),
    Spare(usize, Temper),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Temper {
    Crashes,
    Hangs,
}

#[derive(Default)]
struct Host {
    /// The number of its regular containers. A host without any may have a spare.
    regular: u16,
    has_spare: bool,
    /// For how many ticks its containers have run.
    age: Option<u32>,
    is_draining: bool,
    agent: Option<Agent>,
    /// The last intent that had it as a member, while it has expired.
    replica: Option<Intent>,
}

struct Agent {
    age: u32,
    election: Election,
    /// For how many ticks its Docker has not answered.
    without_docker: u32,
    observer: Observer,
}

pub(super) struct Cluster {
    intent: Intent,
    /// The state of the first node, which is the manager.
    manager: Manager,
    /// What `compose` has last told the spares.
    assignment: Option<Assignment>,
    network: Network,
    hosts: Vec<Host>,
    faults: Vec<Fault>,
    now: Duration,
    /// Without this, the nodes do nothing.
    pub(super) elects: bool,
    pub(super) starts: usize,
    /// The sum of [`Cluster::lacking`] over all ticks.
    pub(super) shortage: usize,
    /// How often a worker has returned after its expiry.
    pub(super) returns: usize,
}

fn id(n: usize) -> NodeId {
    node_id(u8::try_from(n + 1).unwrap())
}

impl Cluster {
    /// The homes come first, and then the nodes with spares.
    pub(super) fn new(homes: &[u16], spares: usize, others: usize) -> Self {
        let size = homes.len() + spares + others;
        let mut intent = cluster(size.try_into().unwrap());
        intent.nodes.values_mut().for_each(|node| "0.5.0".clone_into(&mut node.version));
        let network = network(&mut intent, create(1, "shop", &["10.1.0.0/24"])).unwrap();
        let host = |n: usize| Host {
            regular: homes.get(n).copied().unwrap_or_default(),
            has_spare: (homes.len()..homes.len() + spares).contains(&n),
            ..Host::default()
        };
        let (hosts, faults) = ((0..size).map(host).collect(), Vec::new());
        let mut this = Self {
            manager: Manager::new(&intent),
            assignment: None,
            returns: 0,
            intent,
            network,
            hosts,
            faults,
            now: Duration::ZERO,
            elects: true,
            starts: 0,
            shortage: 0,
        };
        this.run(&[], 8);
        this.shortage = 0;
        this
    }

    /// Makes all workers ephemeral.
    pub(super) fn with_ephemeral_workers(mut self, level: Level) -> Self {
        make_ephemeral(&mut self.intent, level, (1..self.hosts.len()).map(id));
        self
    }

    pub(super) fn run(&mut self, faults: &[Fault], seconds: u32) {
        self.faults = faults.to_vec();
        let homes =
            self.hosts.iter().enumerate().filter(|(_, it)| it.regular > 0).map(|(n, it)| (id(n), it.regular));
        let assignment = Assignment { homes: homes.collect(), stopped: faults.contains(&Fault::ComposeStop) };
        if self.assignment.replace(assignment.clone()).as_ref() != Some(&assignment) {
            for n in (0..self.hosts.len()).filter(|n| self.hosts[*n].has_spare) {
                assign(&mut self.intent, id(n), SERVICE, assignment.clone());
            }
        }
        for _ in 0..2 * seconds {
            self.now += TICK;
            for n in 0..self.hosts.len() {
                let availability =
                    if self.has(Fault::Drain(n)) { Availability::Drain } else { Availability::Active };
                self.intent
                    .nodes
                    .get_mut(&id(n))
                    .into_iter()
                    .for_each(|node| node.availability = availability);
            }
            (0..self.hosts.len()).for_each(|n| self.age(n));
            self.shortage += self.lacking();
            if self.elects {
                self.gossip();
                self.lead();
                (0..self.hosts.len()).for_each(|n| self.elect(n));
            }
        }
    }

    /// The nodes whose spare runs.
    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.hosts.len()).filter(|n| self.hosts[*n].has_spare && self.hosts[*n].age.is_some()).collect()
    }

    /// How many containers fewer than the file says take the clients of a majority.
    pub(super) fn lacking(&self) -> usize {
        let counts = |n: &usize| {
            self.serves(*n)
                && !self.hosts[*n].is_draining
                && !self.has(Fault::Drain(*n))
                && self.reaches_most(*n)
        };
        let serving = (0..self.hosts.len()).filter(counts).map(|n| self.hosts[n].regular.max(1));
        self.hosts.iter().map(|it| it.regular).sum::<u16>().saturating_sub(serving.sum()).into()
    }

    pub(super) fn is_covered(&self, n: usize) -> bool {
        is_covered(&self.intent, &self.hosts[n].agent.as_ref().unwrap().observer.view, id(n))
    }

    fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    fn has_docker(&self, n: usize) -> bool {
        !self.has(Fault::DockerStops(n)) && !self.has(Fault::LiveRestore(n))
    }

    fn serves(&self, n: usize) -> bool {
        let is_ill = self.hosts[n].has_spare
            && [Temper::Crashes, Temper::Hangs].iter().any(|it| self.has(Fault::Spare(n, *it)));
        self.hosts[n].age.is_some_and(|age| age >= START) && !is_ill && !self.has(Fault::Unhealthy(n))
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        // The members drop the packets of a worker that has expired.
        self.hosts[from].replica.is_some() == self.hosts[to].replica.is_some() && self.has_path(from, to)
    }

    fn has_path(&self, from: usize, to: usize) -> bool {
        self.faults.iter().all(|fault| match *fault {
            Fault::PowerCut(n) => n != from && n != to,
            Fault::Split(one, other) => [one, other].contains(&from) == [one, other].contains(&to),
            Fault::BrokenPath(one, other) => (one, other) != (from, to) && (one, other) != (to, from),
            _ => true,
        })
    }

    fn reaches_most(&self, n: usize) -> bool {
        2 * (0..self.hosts.len()).filter(|other| self.reaches(n, *other)).count() > self.hosts.len()
    }

    /// Docker starts regular containers again, and no spare.
    fn age(&mut self, n: usize) {
        let is_off = self.has(Fault::PowerCut(n));
        let ends = match self.hosts[n].regular {
            0 => self.has(Fault::Spare(n, Temper::Crashes)) && self.hosts[n].age >= Some(1),
            _ => self.has(Fault::ContainerStops(n)) || self.has(Fault::ComposeStop),
        };
        let ends = ends || self.has(Fault::DockerStops(n));
        let has_docker = self.has_docker(n);
        let has_agent = !is_off && !self.has(Fault::AgentStops(n));
        let host = &mut self.hosts[n];
        host.age = host
            .age
            .map(|age| age + 1)
            .or((host.regular > 0 && has_docker).then_some(0))
            .filter(|_| !is_off && !ends);
        host.is_draining &= host.age.is_some();
        let start = || Agent {
            age: 0,
            election: Election::default(),
            without_docker: 0,
            observer: Observer::start(id(n), self.now),
        };
        host.agent = has_agent.then(|| host.agent.take().unwrap_or_else(start));
        if let Some(agent) = &mut host.agent {
            agent.without_docker = if has_docker { 0 } else { agent.without_docker + 1 };
        }
    }

    /// Facts also travel by way of a third node.
    fn gossip(&mut self) {
        let all = 0..self.hosts.len();
        for n in all.clone() {
            if let (Some((fact, endpoints)), Some(agent)) = (self.announced(n), &mut self.hosts[n].agent) {
                agent.observer.announce(fact, endpoints);
            }
        }
        for n in all.clone() {
            let Some(mut agent) = self.hosts[n].agent.take() else { continue };
            let others = || all.clone().filter_map(|other| Some((other, self.hosts[other].agent.as_ref()?)));
            for (other, speaker) in others() {
                if others().any(|(by, _)| self.reaches(n, by) && self.reaches(by, other)) {
                    agent.observer.hear(&speaker.observer, true);
                }
            }
            let reaches = |node: NodeId| self.reaches(n, usize::from(node.as_bytes()[0]) - 1);
            agent.observer.advance(self.hosts[n].replica.as_ref().unwrap_or(&self.intent), reaches, self.now);
            self.hosts[n].agent = Some(agent);
        }
    }

    /// The manager chooses the witnesses, removes silent workers, and admits those that reach it again.
    fn lead(&mut self) {
        let Some(agent) = self.hosts[0].agent.as_ref().filter(|it| it.observer.is_settled) else {
            return self.manager.restart(&self.intent);
        };
        let before = self.intent.clone();
        self.manager.lead(&mut self.intent, id(0), &agent.observer.view, self.now);
        for n in 1..self.hosts.len() {
            let asks = self.hosts[n].agent.is_some() && self.has_path(n, 0);
            if let Some(replica) = self.hosts[n].replica.take_if(|_| asks) {
                self.manager.readmit(&mut self.intent, &replica.nodes[&id(n)]).unwrap();
                self.returns += 1;
            } else if !self.intent.nodes.contains_key(&id(n)) {
                self.hosts[n].replica.get_or_insert_with(|| before.clone());
            }
        }
    }

    fn announced(&self, n: usize) -> Option<(NodeFact, Vec<Endpoint>)> {
        let (host, number) = (&self.hosts[n], u8::try_from(n + 1).unwrap());
        let agent = host.agent.as_ref()?;
        let spares = SpareFacts {
            states: (host.has_spare && agent.age > 0)
                .then(|| (SERVICE.to_owned(), agent.election.state()))
                .into_iter()
                .collect(),
            failed: Default::default(),
            asks_for_cover: self.has(Fault::AsksForCover(n)),
            is_docker_down: agent.without_docker >= DOCKER_DOWN,
        };
        let mut endpoints = Vec::new();
        for container in (0..host.regular.max(1)).filter(|_| host.age.is_some()) {
            let last = number * 10 + u8::try_from(container).unwrap();
            let info = ContainerInfo {
                state: if host.is_draining { ContainerState::Stopping } else { ContainerState::Running },
                health: (!self.serves(n)).then_some(HealthState::Starting),
                ..ContainerInfo::default()
            };
            let mut endpoint = Endpoint {
                container_info: Some(info),
                ..attachment(last, &self.network, [10, 1, 0, last]).endpoint
            };
            set_release(&mut endpoint, "r1/amd64/a");
            endpoint.labels.insert(CONTAINER_LABEL.to_owned(), last.to_string());
            endpoints.push(endpoint);
        }
        Some((NodeFact { spares, ..fact(number, 1500) }, endpoints))
    }

    fn elect(&mut self, n: usize) {
        let has_docker = self.has_docker(n);
        let host = &mut self.hosts[n];
        let Some(agent) = host.agent.as_mut().filter(|_| host.has_spare) else { return };
        agent.age += 1;
        let Observer { view, report, is_settled, .. } = &agent.observer;
        let intent = host.replica.as_ref().unwrap_or(&self.intent);
        let situation = Situation {
            me: id(n),
            intent,
            view,
            liveness: &report.liveness,
            is_settled: *is_settled,
            now: self.now,
        };
        let container = match host.age {
            _ if !has_docker => Container::Unknown,
            Some(_) => Container::Running,
            None => Container::Stopped,
        };
        match agent.election.step(&situation, SERVICE, container) {
            Some(Action::Start) => {
                let witnesses = intent.witnesses_of(None).unwrap_or_default();
                let has_witnesses =
                    witnesses.most(|node| node == id(n) || report.answers(node) == Some(true));
                let is_most = 2 * (report.reached + 1) > intent.nodes.len();
                assert!(is_most || has_witnesses, "a node that is cut off has started its spare");
                host.age = Some(0);
                self.starts += 1;
            }
            Some(Action::Drain) => host.is_draining = true,
            Some(Action::Stop) => {
                assert!(host.is_draining, "a spare has stopped with its clients");
                (host.age, host.is_draining) = (None, false);
            }
            None => {}
        }
    }
}
