//! Takes the data path's readings, and keeps the figures and the record of each target.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_api::Outcomes;
use overlay_api::model::{EndpointId, Protocol};

use super::clients::KnownClients;
use super::{
    Answers, Attempt, AttemptLocation, AttemptOutcome, FailureWindow, Outsiders, Reading, Sample, Streaks,
    Subject, Target, Way,
};
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;
use crate::datapath::flows::Backend;
use crate::datapath::traffic::Traffic;

/// The number of targets that are remembered of one subject.
const MAX_TARGETS: usize = 128;
/// The number of targets that have never answered above which a client counts as a scanner.
const SCANNER: usize = 20;
/// How long it is remembered that a target has answered.
const ANSWER_MEMORY: Duration = Duration::from_hours(1);

/// The reasons for which packets of nearly every endpoint are dropped.
const ROUTINE_DROPS: [&str; 4] =
    ["announcement", "duplicate_probe", "multicast_listener", "router_solicitation"];

type Attachments = SharedMap<EndpointId, Attachment>;

/// The outcomes of one node's attempts, by subject and target.
#[derive(Debug, Default)]
pub struct Ledger {
    figures: BTreeMap<(Subject, Way), Outcomes>,
    drops: BTreeMap<(EndpointId, &'static str), u64>,
    /// The drops that last.
    pub streaks: Streaks,
    /// The clients outside that have an address of a network.
    pub outsiders: Outsiders,
    records: BTreeMap<Subject, BTreeMap<Target, Record>>,
    clients: KnownClients,
    /// When anything outside has last answered an endpoint.
    outside_answered: Option<Duration>,
}

#[derive(Debug, Default)]
struct Record {
    answered: Option<Duration>,
    /// Whether the endpoint listens on the port, once somebody has looked.
    listens: Option<bool>,
    failures: Option<FailureWindow>,
}

/// A target whose handshakes keep failing through no fault of the client.
#[derive(Debug, Clone)]
pub struct FailingTarget {
    /// The endpoint or service whose attempts fail.
    pub subject: Subject,
    /// The target of the attempts.
    pub target: Target,
    /// The recent attempts and failures.
    pub failures: FailureWindow,
    /// Whether the subject is a backend that is ejected on this port. Only [`super::Detector`] knows that.
    pub is_ejected: bool,
    /// Whether other targets outside have answered meanwhile.
    pub outside_answers: bool,
    /// The reasons for which the data path has dropped packets of the subject.
    pub drops: Vec<(&'static str, u64)>,
}

impl Ledger {
    /// Takes a reading of the node with these endpoints. Returns the attempts of real clients that have entered one of them.
    pub fn record(
        &mut self,
        reading: &Reading,
        intent: &Intent,
        attachments: &Attachments,
        now: Duration,
    ) -> Vec<Sample> {
        let subjects = subjects(reading, intent, attachments);
        let drops = reading.drops.iter().filter(|(_, reason, _)| !ROUTINE_DROPS.contains(reason));
        let drops = drops.filter_map(|(location, reason, packets)| match subjects.get(location)? {
            Subject::Endpoint(id) => Some(((*id, *reason), packets)),
            Subject::Service(_) => None,
        });
        self.streaks.record(drops.clone().map(|(key, _)| key), now);
        drops.for_each(|(key, packets)| *self.drops.entry(key).or_default() += packets);
        let mut weights = BTreeMap::new();
        for (location, way, Answers { answered, micros, refused }) in &reading.answers {
            let Some(subject) = subjects.get(location) else { continue };
            let figures = self.figures.entry((*subject, *way)).or_default();
            figures.answered += answered;
            figures.refused += refused;
            figures.answer_micros += micros;
            figures.attempts += answered + refused;
            weights.insert((*location, *way), (answered + refused, 0));
        }
        for attempt in reading.attempts.iter().filter(|it| it.outcome != AttemptOutcome::Unanswered) {
            weights.entry((attempt.location, attempt.way)).and_modify(|(_, samples)| *samples += 1);
        }
        let mut served = Vec::new();
        for attempt in &reading.attempts {
            let Some(subject) = subjects.get(&attempt.location).copied() else { continue };
            if let Subject::Service(id) = subject {
                self.outsiders.record(attempt, intent.services.get(&id), intent);
            }
            let mut weight = 1;
            if attempt.outcome == AttemptOutcome::Unanswered {
                let figures = self.figures.entry((subject, attempt.way)).or_default();
                figures.attempts += 1;
                figures.unanswered += u64::from(!attempt.is_abandoned());
            } else if let Some((all, samples)) = weights.get(&(attempt.location, attempt.way)) {
                weight = (all / samples).max(1);
            }
            if self.clients.admit(attempt, intent) {
                self.add(subject, attempt, weight, now);
                if let Subject::Endpoint(endpoint) = subject
                    && attempt.way.is_served()
                {
                    served.push(Sample { endpoint, attempt: *attempt, weight });
                }
            }
        }
        self.judge(intent, attachments, now);
        served
    }

    fn add(&mut self, subject: Subject, attempt: &Attempt, weight: u64, now: Duration) {
        let target = attempt.target();
        let records = self.records.entry(subject).or_default();
        if records.len() >= MAX_TARGETS && !records.contains_key(&target) {
            let least =
                records.iter().min_by_key(|(_, record)| record.eviction_rank()).map(|(target, _)| *target);
            records.retain(|target, _| Some(*target) != least);
        }
        let record = records.entry(target).or_default();
        if !attempt.is_good() {
            record.failures.get_or_insert_with(|| FailureWindow::new(*attempt));
        }
        record.failures.iter_mut().for_each(|failures| failures.add(attempt, weight, now));
        if attempt.outcome != AttemptOutcome::Answered {
            return;
        }
        record.answered = Some(now);
        if attempt.way == Way::Outside {
            self.outside_answered = Some(now);
        }
    }

    fn judge(&mut self, intent: &Intent, attachments: &Attachments, now: Duration) {
        let exists = |subject: &Subject| match subject {
            Subject::Endpoint(id) => attachments.contains_key(id),
            Subject::Service(id) => intent.services.contains_key(id),
        };
        self.figures.retain(|(subject, _), _| exists(subject));
        self.drops.retain(|(id, _), _| attachments.contains_key(id));
        self.records.retain(|subject, records| exists(subject) && !records.is_empty());
        for records in self.records.values_mut() {
            records.retain(|_, record| record.judge(now));
        }
    }

    /// Forgets the failures of a target that has recovered.
    pub fn forget(&mut self, subject: Subject, target: Target) {
        if let Some(record) = self.records.get_mut(&subject).and_then(|records| records.get_mut(&target)) {
            record.failures = None;
        }
    }

    /// The endpoints whose failures count only if they listen on the port. [`Ledger::set_listeners`] takes the answer.
    pub fn unexamined(&self) -> BTreeSet<EndpointId> {
        let is_open = |(target, record): (&Target, &Record)| {
            target.way.is_served()
                && record.lasting().is_some()
                && !record.is_served()
                && record.listens.is_none()
        };
        let subjects = self.records.iter().filter(|(_, records)| records.iter().any(is_open));
        subjects
            .filter_map(|(subject, _)| if let Subject::Endpoint(id) = subject { Some(*id) } else { None })
            .collect()
    }

    /// Takes the TCP ports on which an endpoint listens.
    pub fn set_listeners(&mut self, endpoint: EndpointId, ports: &BTreeSet<u16>) {
        for (target, record) in self.records.get_mut(&Subject::Endpoint(endpoint)).into_iter().flatten() {
            record.listens = Some(ports.contains(&target.port));
        }
    }

    /// Returns the targets whose handshakes keep failing.
    pub fn failing_targets(&self) -> Vec<FailingTarget> {
        let mut all = BTreeMap::new();
        for (subject, records) in &self.records {
            let unknown =
                records.iter().filter(|(target, it)| target.way.is_of_client() && it.answered.is_none());
            let scans = unknown.count() > SCANNER;
            for (target, record) in records {
                let failures =
                    record.lasting().filter(|failures| self.counts(*target, record, failures, scans));
                all.extend(failures.map(|failures| ((*subject, *target), failures)));
            }
        }
        let failing_target = |((subject, target), failures): ((Subject, Target), &FailureWindow)| {
            let is_its = |id: &EndpointId| Subject::Endpoint(*id) == subject;
            let drops = self.drops.iter().filter(|((id, _), _)| is_its(id));
            FailingTarget {
                subject,
                target,
                failures: failures.clone(),
                is_ejected: false,
                outside_answers: self.outside_answered > failures.since,
                drops: drops.map(|((_, reason), packets)| (*reason, *packets)).collect(),
            }
        };
        all.into_iter().map(failing_target).collect()
    }

    /// Whether clients had reason to expect an answer. Nobody has promised one on each port, or from each address.
    fn counts(&self, target: Target, record: &Record, failures: &FailureWindow, scans: bool) -> bool {
        let outcome = failures.latest.outcome;
        match target.way {
            Way::Served | Way::Published => record.is_served(),
            Way::Ingress => true,
            _ if record.answered.is_some() => true,
            _ if scans => false,
            Way::Inside => outcome != AttemptOutcome::Refused,
            Way::Outside => outcome != AttemptOutcome::Refused && self.outside_answered <= failures.since,
        }
    }

    /// Adds the figures to a node's counters.
    pub fn add_figures(&self, traffic: &mut Traffic, intent: &Intent, attachments: &Attachments) {
        let service_of = |id| intent.service_of(&attachments.get(id)?.endpoint);
        for ((subject, way), outcomes) in &self.figures {
            match (subject, way) {
                (Subject::Service(id), _) => *traffic.of_node.ingress.entry(*id).or_default() += *outcomes,
                (_, Way::Outside) => traffic.of_node.outside += *outcomes,
                (Subject::Endpoint(id), Way::Served | Way::Published)
                    if let Some(service) = service_of(id) =>
                {
                    *traffic.served.entry(Backend { service: service.id, endpoint: *id }).or_default() +=
                        *outcomes;
                }
                _ => {}
            }
        }
        for ((id, reason), packets) in &self.drops {
            let Some(attachment) = attachments.get(id) else { continue };
            let of_endpoint = traffic.of_node.drops.entry(attachment.endpoint.name.to_string()).or_default();
            *of_endpoint.entry((*reason).to_owned()).or_default() += packets;
        }
    }
}

impl Record {
    fn lasting(&self) -> Option<&FailureWindow> {
        self.failures.as_ref().filter(|failures| failures.since.is_some())
    }

    /// Whether a program serves the port, or has done so.
    fn is_served(&self) -> bool {
        self.answered.is_some() || self.listens == Some(true)
    }

    /// Returns the record's rank for eviction. The lowest makes room for a new record.
    fn eviction_rank(&self) -> (bool, Option<Duration>, Option<Duration>) {
        let failures = self.failures.as_ref();
        (
            failures.is_some_and(|failures| failures.failed() > 2),
            self.answered,
            failures.map(|failures| failures.latest.at),
        )
    }

    /// Returns whether anything is left to remember.
    fn judge(&mut self, now: Duration) -> bool {
        self.failures.take_if(|failures| !failures.judge(now));
        self.answered.take_if(|at| now.saturating_sub(*at) > ANSWER_MEMORY && self.failures.is_none());
        // A program may open its port at any time.
        self.listens
            .take_if(|listens| self.failures.is_none() || !*listens && now.as_secs().is_multiple_of(10));
        self.failures.is_some() || self.answered.is_some()
    }
}

fn subjects(
    reading: &Reading,
    intent: &Intent,
    attachments: &Attachments,
) -> BTreeMap<AttemptLocation, Subject> {
    let spots = reading.attempts.iter().map(|it| it.location).chain(reading.answers.iter().map(|it| it.0));
    let spots: BTreeSet<AttemptLocation> = spots.chain(reading.drops.iter().map(|it| it.0)).collect();
    let mut subjects = BTreeMap::new();
    for Attachment { endpoint, .. } in attachments.values().filter(|_| !spots.is_empty()) {
        let network = intent.networks.get(&endpoint.network);
        let location =
            network.map(|network| AttemptLocation::Endpoint(network.vni.get(), endpoint.mac.bytes()));
        subjects.extend(location.map(|location| (location, Subject::Endpoint(endpoint.id))));
    }
    for service in intent.services.values().filter(|_| !spots.is_empty()) {
        for ports in
            service.publish.iter().filter(|it| it.protocol() == Protocol::Tcp).map(|it| it.published())
        {
            let asked =
                spots.range(AttemptLocation::Port(ports.first())..=AttemptLocation::Port(ports.last()));
            subjects.extend(asked.map(|location| (*location, Subject::Service(service.id))));
        }
    }
    subjects
}
