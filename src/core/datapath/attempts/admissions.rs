//! Remembers whether the clients of each published service get in at this node, or are kept out by `--allow-from` or a policy.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_api::model::{AllowFrom, Name, Policy, Protocol, ServiceId};
use serde::{Deserialize, Serialize};

use super::{Attempt, AttemptOutcome, Way};
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;
use crate::cluster::shared::SharedMap;
use crate::datapath::traffic::Traffic;

/// The pause that ends a series of drops.
const PAUSE: Duration = Duration::from_mins(2);
/// How long a client that got in shows that the rules are right, unless they change.
const PROOF: Duration = Duration::from_hours(1);
/// Until the kernel has new rules, clients get in by the former ones.
const SETTLING: Duration = Duration::from_secs(2);
/// The time between two readings of the counters.
const INTERVAL: Duration = Duration::from_secs(5);

/// What one node has seen of the clients of each service.
pub type Admissions = BTreeMap<ServiceId, Admission>;

/// What a node has seen of a service's clients since its rules have changed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Admission {
    /// The packets that `--allow-from` has dropped lately.
    pub excluded: u64,
    /// Whether any packet has gone to a backend.
    pub has_passed: bool,
    /// The TCP connections that a policy has denied lately.
    pub denied: u64,
    /// Whether any TCP connection was answered.
    pub was_answered: bool,
}

/// The record of one node.
#[derive(Debug, Default)]
pub struct AdmissionLog {
    restricted: BTreeMap<ServiceId, Restricted>,
    read_at: Duration,
    /// When the agent first read attempts.
    started: Option<Duration>,
    policies: SharedMap<Name, Policy>,
    policies_since: Duration,
    /// By published TCP port.
    ports: BTreeMap<u16, Tally>,
}

#[derive(Debug, Default)]
struct Restricted {
    allow_from: AllowFrom,
    since: Duration,
    /// The kernel's counters of excluded and of forwarded packets.
    counters: (u64, u64),
    tally: Tally,
}

#[derive(Debug, Default)]
struct Tally {
    drops: u64,
    dropped_at: Duration,
    served_at: Option<Duration>,
}

impl Tally {
    fn add_drops(&mut self, count: u64, now: Duration) {
        if count > 0 {
            (self.drops, self.dropped_at) = (self.recent(now).0.saturating_add(count), now);
        }
    }

    /// The drops of the present series, and whether a client got in.
    fn recent(&self, now: Duration) -> (u64, bool) {
        (
            if now < self.dropped_at + PAUSE { self.drops } else { 0 },
            self.served_at.is_some_and(|at| now < at + PROOF),
        )
    }
}

fn restricted(intent: &Intent) -> impl Iterator<Item = &Service> {
    intent.services.values().filter(|it| !it.publish.is_empty() && !it.options.allow_from.is_any())
}

impl AdmissionLog {
    /// Whether it is time for [`AdmissionLog::read_counters`].
    pub fn is_due(&self, intent: &Intent, now: Duration) -> bool {
        restricted(intent).any(|service| {
            let known =
                self.restricted.get(&service.id).filter(|it| it.allow_from == service.options.allow_from);
            known.is_none_or(|it| self.read_at < it.since + SETTLING) || now >= self.read_at + INTERVAL
        })
    }

    /// Takes this node's counters.
    pub fn read_counters(&mut self, traffic: &Traffic, intent: &Intent, now: Duration) {
        let mut forwarded = BTreeMap::<_, u64>::new();
        for (backend, counts) in &traffic.backends {
            *forwarded.entry(backend.service).or_default() += counts.packets;
        }
        let mut before = std::mem::take(&mut self.restricted);
        self.read_at = now;
        for Service { id, options, .. } in restricted(intent) {
            let excluded = traffic.drops.get(&(*id, "not_allowed".to_owned())).copied().unwrap_or(0);
            let counters = (excluded, forwarded.get(id).copied().unwrap_or(0));
            let mut record =
                before.remove(id).filter(|it| it.allow_from == options.allow_from).unwrap_or_else(|| {
                    // After a start of the agent, earlier clients may have got in by the same rules.
                    let served_at =
                        (now < self.started.unwrap_or(now) + SETTLING && counters.1 > 0).then_some(now);
                    let tally = Tally { served_at, ..Tally::default() };
                    Restricted { allow_from: options.allow_from.clone(), since: now, counters, tally }
                });
            record.tally.add_drops(counters.0.saturating_sub(record.counters.0), now);
            if counters.1 != record.counters.1 && now > record.since + SETTLING {
                record.tally.served_at = Some(now);
            }
            self.restricted.insert(*id, Restricted { counters, ..record });
        }
    }

    /// Takes attempts to connect, and those that a policy has `denied`.
    pub fn read_attempts(&mut self, others: &[Attempt], denied: &[Attempt], intent: &Intent, now: Duration) {
        self.started.get_or_insert(now);
        if self.policies != intent.policies {
            (self.policies, self.policies_since, self.ports) =
                (intent.policies.clone(), now, BTreeMap::new());
        }
        let is_client = |attempt: &&Attempt| attempt.way == Way::Ingress && !attempt.is_crafted;
        for attempt in denied.iter().filter(is_client) {
            self.ports.entry(attempt.server.port()).or_default().add_drops(1, now);
        }
        let answered = others.iter().filter(is_client).filter(|it| it.outcome == AttemptOutcome::Answered);
        for attempt in answered.filter(|it| !intent.policies.is_empty() && it.at > self.policies_since) {
            self.ports.entry(attempt.server.port()).or_default().served_at = Some(now);
        }
    }

    /// The services of which this node has seen clients.
    pub fn admissions(&self, intent: &Intent, now: Duration) -> Admissions {
        let of = |service: &Service| {
            let mut admission = Admission::default();
            if let Some(record) =
                self.restricted.get(&service.id).filter(|it| it.allow_from == service.options.allow_from)
            {
                (admission.excluded, admission.has_passed) = record.tally.recent(now);
            }
            for ports in
                service.publish.iter().filter(|it| it.protocol() == Protocol::Tcp).map(|it| it.published())
            {
                for (denied, was_answered) in
                    self.ports.range(ports.first()..=ports.last()).map(|(_, it)| it.recent(now))
                {
                    admission.denied += denied;
                    admission.was_answered |= was_answered;
                }
            }
            (admission != Admission::default()).then_some((service.id, admission))
        };
        intent.services.values().filter_map(of).collect()
    }
}
