//! Outlier detection: finds the ports on which a backend of this node fails its clients while its siblings serve theirs.
//!
//! The node announces each port on which a backend is strained, so that the siblings' nodes can compare, and each on which it is
//! ejected. Several nodes may eject at the same moment. [`crate::services::outliers`] then decides which ejections take
//! effect, and a node withdraws the others.
//!
//! | module | does |
//! |---|---|
//! | `clients` | grades one port of one backend, and tells a ban from a fault |
//! | `period` | decides for how long a backend is ejected |
//! | `testbed`, `simulation` | hold all that against round robin, in a model of queues |

mod clients;
mod period;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod testbed;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_api::model::{Affinity, EndpointId, NodeId, Protocol};

use self::clients::{Clients, Grade};
use self::period::{Ejection, Phase};
use super::{FailingTarget, Sample, Subject, Target};
use crate::cluster::facts::{MAX_EJECTED, Trouble, Troubles, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Service};
use crate::cluster::shared::SharedMap;
use crate::services::outliers::Siblings;

/// The number of failures that eject a backend. Fewer are enough during a trial.
const MIN_FAILURES: u64 = 5;
const RELAPSE: u64 = 2;
/// The minimum time for which strain is announced, so that bursts cause little gossip.
const STRAIN_MEMORY: Duration = Duration::from_secs(30);
/// The time that equally strained siblings need to notice their strain and announce it.
const COMPARISON_DELAY: Duration = Duration::from_secs(3);
/// How long the list of a backend's listeners holds.
const LISTENERS_MEMORY: Duration = Duration::from_secs(10);
/// The number of ports that are remembered of one endpoint.
const MAX_PORTS: usize = 32;

/// The state of the cluster, as one node knows it.
#[derive(Clone, Copy)]
pub struct DetectorInput<'a> {
    /// This node.
    pub me: NodeId,
    /// The intent.
    pub intent: &'a Intent,
    /// The facts.
    pub view: &'a View,
    /// The endpoints on this node.
    pub attachments: &'a SharedMap<EndpointId, Attachment>,
}

/// The ejections and failing ports that a node announces for its backends.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdicts {
    /// The backends that are ejected on all ports on which they listen.
    pub ejected: BTreeSet<EndpointId>,
    /// The ports on which backends fail clients.
    pub troubles: Troubles,
}

/// The outlier detector for the backends of one node.
#[derive(Debug, Default)]
pub struct Detector {
    endpoints: BTreeMap<EndpointId, Watched>,
}

#[derive(Debug, Default)]
struct Watched {
    ports: BTreeMap<u16, Port>,
    /// The ports on which the backend accepts clients from other namespaces, and when they were listed.
    listeners: Option<(BTreeSet<(Protocol, u16)>, Duration)>,
}

#[derive(Debug, Default)]
struct Port {
    clients: Clients,
    /// The period in which the port counts as strained.
    strain: Option<std::ops::Range<Duration>>,
    ejection: Option<Ejection>,
}

/// A port that may be ejected, or is.
struct Suspect<'a> {
    endpoint: EndpointId,
    backend: EndpointId,
    port: u16,
    service: &'a Service,
    grade: Grade,
    failing_target: Option<&'a FailingTarget>,
}

impl Detector {
    /// Takes the attempts of a reading.
    pub fn record(
        &mut self,
        samples: &[Sample],
        attachments: &SharedMap<EndpointId, Attachment>,
        now: Duration,
    ) {
        let is_backend = |id| attachments.get(id).is_some_and(|it| it.endpoint.service.is_some());
        for Sample { endpoint, attempt, weight } in samples.iter().filter(|it| is_backend(&it.endpoint)) {
            let ports = &mut self.endpoints.entry(*endpoint).or_default().ports;
            if ports.len() >= MAX_PORTS && !ports.contains_key(&attempt.server.port()) {
                let least =
                    ports.iter().min_by_key(|(_, port)| port.eviction_rank()).map(|(number, _)| *number);
                ports.retain(|number, _| Some(*number) != least);
            }
            let port = ports.entry(attempt.server.port()).or_default();
            port.clients.add(attempt, *weight, now);
            if let Some(ejection) = &mut port.ejection {
                ejection.add(attempt);
            }
        }
    }

    /// The endpoints whose listeners matter now. [`Detector::set_listeners`] takes the answer.
    pub fn unexamined(&self, failing_targets: &[FailingTarget], now: Duration) -> BTreeSet<EndpointId> {
        let matters = |(id, watched): &(&EndpointId, &Watched)| {
            let suffers =
                |it: &FailingTarget| it.subject == Subject::Endpoint(**id) && it.target.way.is_served();
            watched.listeners.as_ref().is_none_or(|(_, at)| now >= *at + LISTENERS_MEMORY)
                && (failing_targets.iter().any(suffers)
                    || watched.ports.values().any(|it| it.ejection.is_some()))
        };
        self.endpoints.iter().filter(matters).map(|(id, _)| *id).collect()
    }

    /// Takes the ports on which an endpoint waits for clients from other namespaces.
    pub fn set_listeners(&mut self, endpoint: EndpointId, ports: BTreeSet<(Protocol, u16)>, now: Duration) {
        if let Some(watched) = self.endpoints.get_mut(&endpoint) {
            watched.listeners = Some((ports, now));
        }
    }

    /// Ends the ejections of backends that answer again, and returns what these had failed at.
    pub fn take_recovered(&mut self) -> Vec<(Subject, Target)> {
        let mut recovered = Vec::new();
        for port in self.endpoints.values_mut().flat_map(|watched| watched.ports.values_mut()) {
            if let Some(Ejection { failing_target, .. }) = port.ejection.take_if(|it| it.has_recovered()) {
                recovered.push((failing_target.subject, failing_target.target));
                *port = Port::default();
            }
        }
        recovered
    }

    /// Forgets the failures at a target, because they have ended.
    pub fn forget(&mut self, subject: Subject, target: Target) {
        if let Subject::Endpoint(id) = subject
            && let Some(watched) = self.endpoints.get_mut(&id).filter(|_| target.way.is_served())
        {
            watched.ports.retain(|number, port| *number != target.port || port.ejection.is_none());
        }
    }

    /// Decides the ejections after a reading. Only the ledger's `failing_targets` can begin an ejection: they last, and are at ports
    /// that a program serves.
    pub fn judge(
        &mut self,
        input: DetectorInput<'_>,
        failing_targets: &[FailingTarget],
        now: Duration,
    ) -> Verdicts {
        let (mut troubles, suspects) = self.grade(input, failing_targets, now);
        let mut by_service = BTreeMap::new();
        for suspect in suspects {
            let DetectorInput { me, intent, view, attachments } = input;
            let siblings = by_service.entry(suspect.service.id).or_insert_with(|| {
                Siblings::of(intent, view, Some(suspect.service), view.backends_with(me, attachments))
            });
            let key = (suspect.backend, suspect.port);
            troubles.insert(key, Trouble::Ejected);
            siblings.set_troubles(me, &troubles);
            let is_outlier = siblings.fare_well(suspect.port);
            let has_room = troubles.values().filter(|it| **it == Trouble::Ejected).count() <= MAX_EJECTED
                && siblings.standing().ejected_ports(suspect.backend).any(|port| port == suspect.port);
            let port =
                self.endpoints.get_mut(&suspect.endpoint).and_then(|it| it.ports.get_mut(&suspect.port));
            if !port.is_some_and(|port| port.decide(&suspect, is_outlier, has_room, now)) {
                troubles.insert(key, Trouble::Strained);
            }
        }
        Verdicts { ejected: self.wholly_ejected(input), troubles }
    }

    /// Returns the troubles as they stand, and the ports that need a decision.
    fn grade<'a>(
        &mut self,
        input: DetectorInput<'a>,
        failing_targets: &'a [FailingTarget],
        now: Duration,
    ) -> (Troubles, Vec<Suspect<'a>>) {
        let mut troubles = Troubles::new();
        let mut suspects = Vec::new();
        self.endpoints.retain(|id, Watched { ports, listeners }| {
            let Some(Attachment { endpoint, .. }) = input.attachments.get(id) else { return false };
            let service = input.intent.service_of(endpoint);
            let Some(service) = service else { return false };
            let backend = endpoint.backend_id();
            ports.retain(|number, port| {
                let is_there = |FailingTarget { subject, target, .. }: &&FailingTarget| {
                    *subject == Subject::Endpoint(*id) && target.way.is_served() && target.port == *number
                };
                let failing_target =
                    failing_targets.iter().filter(is_there).max_by_key(|it| it.failures.failed());
                let is_closed =
                    listeners.as_ref().is_some_and(|(open, _)| !open.contains(&(Protocol::Tcp, *number)));
                let grade = port.grade(service, failing_target.is_some(), is_closed, now);
                if let Some(trouble) = port.trouble() {
                    let announced = troubles.entry((backend, *number)).or_insert(trouble);
                    *announced = trouble.max(*announced);
                }
                let suspect =
                    Suspect { endpoint: *id, backend, port: *number, service, grade, failing_target };
                suspects.extend(port.needs_decision(&suspect, now).then_some(suspect));
                port.clients.latest().is_some() || port.strain.is_some() || port.ejection.is_some()
            });
            !ports.is_empty()
        });
        (troubles, suspects)
    }

    /// The backends that are ejected on every port on which they listen.
    fn wholly_ejected(&self, input: DetectorInput<'_>) -> BTreeSet<EndpointId> {
        let is_whole = |Watched { ports, listeners }: &Watched| {
            let is_out = |port: &Port| port.trouble() == Some(Trouble::Ejected);
            let is_out_on = |(_, number): &(Protocol, u16)| ports.get(number).is_some_and(is_out);
            ports.values().any(is_out)
                && listeners.as_ref().is_some_and(|(open, _)| open.iter().all(is_out_on))
        };
        let whole = self.endpoints.iter().filter(|(_, watched)| is_whole(watched));
        whole.filter_map(|(id, _)| Some(input.attachments.get(id)?.endpoint.backend_id())).collect()
    }

    /// Marks the failing targets whose backends are ejected, and adds those whose failures only an ejection has ended.
    pub fn complete(&self, failing_targets: &mut Vec<FailingTarget>) {
        let ports = self.endpoints.values().flat_map(|watched| watched.ports.values());
        for ejection in ports.filter_map(|port| port.ejection.as_ref()) {
            let FailingTarget { subject, target, .. } = ejection.failing_target;
            if !failing_targets.iter().any(|it| (it.subject, it.target) == (subject, target)) {
                failing_targets.push(ejection.failing_target.clone());
            }
            for failing_target in failing_targets.iter_mut().filter(|it| it.subject == subject) {
                let is_there =
                    failing_target.target.way.is_served() && failing_target.target.port == target.port;
                failing_target.is_ejected |= is_there && ejection.is_in_force();
            }
        }
    }
}

impl Port {
    /// Returns the port's rank for eviction. The lowest makes room for a new port, as during a scan.
    fn eviction_rank(&self) -> (bool, bool, Option<Duration>) {
        (self.ejection.is_some(), self.clients.has_answered(), self.clients.latest())
    }

    fn grade(&mut self, service: &Service, suffers: bool, is_closed: bool, now: Duration) -> Grade {
        self.clients.expire(Duration::from_secs(service.options.affinity.seconds().into()), now);
        self.ejection.take_if(|ejection| ejection.is_over(now));
        let min_failures = if self.ejection.is_some() { RELAPSE } else { MIN_FAILURES };
        let grade = self.clients.grade(min_failures, is_closed, now);
        self.strain.take_if(|strain| now >= strain.end);
        // Nobody has promised an answer on each port.
        if grade >= Grade::Strained && (suffers || self.clients.has_answered() || self.ejection.is_some()) {
            self.strain.get_or_insert(now..now).end = now + STRAIN_MEMORY;
        }
        grade
    }

    fn trouble(&self) -> Option<Trouble> {
        match &self.ejection {
            Some(ejection) if ejection.is_in_force() => Some(Trouble::Ejected),
            Some(_) => Some(Trouble::Strained),
            None => self.strain.as_ref().map(|_| Trouble::Strained),
        }
    }

    fn needs_decision(&self, suspect: &Suspect<'_>, now: Duration) -> bool {
        // With affinity, one client can overload a backend. An ejection would only move that load, and all other clients.
        let least =
            if suspect.service.options.affinity == Affinity::None { Grade::Failing } else { Grade::Dead };
        match &self.ejection {
            Some(ejection) => ejection.is_in_force() || suspect.grade >= least,
            None => {
                let is_comparable = self.strain.as_ref().is_some_and(|it| now >= it.start + COMPARISON_DELAY);
                suspect.grade >= least && suspect.failing_target.is_some() && is_comparable
            }
        }
    }

    /// Returns whether the backend is ejected on this port from now on. If the siblings come under strain, they need its help,
    /// unless a trial has shown that it gives none.
    fn decide(&mut self, suspect: &Suspect<'_>, is_outlier: bool, has_room: bool, now: Duration) -> bool {
        let Some(ejection) = &mut self.ejection else {
            let failing_target = suspect.failing_target.filter(|_| is_outlier && has_room);
            self.ejection = failing_target.map(|failing_target| Ejection::new(failing_target.clone(), now));
            return self.ejection.is_some();
        };
        match ejection.phase {
            Phase::Out { until, is_dead } if now < until && has_room && (is_outlier || is_dead) => {}
            Phase::Out { .. } => {
                ejection.phase = Phase::Trial { since: now };
                self.clients = Clients::default();
            }
            // These may be the failures of clients from before the trial.
            Phase::Trial { since } if now < since + COMPARISON_DELAY => {}
            Phase::Trial { .. } => {
                let is_dead = suspect.grade == Grade::Dead;
                if has_room && (is_outlier || is_dead) {
                    ejection.relapse(is_dead, now);
                }
            }
        }
        ejection.is_in_force()
    }
}
