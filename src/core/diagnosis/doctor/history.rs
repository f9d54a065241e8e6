//! Dates what a node finds, and chooses what it announces. Every node handles each change of an announcement, so a fault is
//! announced once it has lasted, and its measurements are not updated.

use super::Depth;
use super::kinds::{FindingKind, concerns_all_nodes};
use super::text::first_lines;
use crate::cluster::facts::{Path, Report, Symptom};

/// How many endpoints an announced symptom names.
const MAX_ENDPOINTS: usize = 10;

/// The results of a node's examinations of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    latest: Report,
    confirmed: Report,
}

impl History {
    /// Records the result of an examination that ended at `now`, in seconds since the Unix epoch.
    pub fn record(&mut self, found: Report, depth: Depth, now: u64) {
        let (mut latest, mut confirmed) = (Report::default(), Report::default());
        for mut symptom in merged(found.symptoms) {
            let before = self.latest.symptoms.iter().find(|before| before.cause() == symptom.cause());
            symptom.since = before.and_then(|before| before.since).or(symptom.since).or(Some(now));
            if before.is_some() || depth == Depth::Thorough {
                let mut short =
                    Symptom { evidence: first_lines(symptom.evidence.clone()), ..symptom.clone() };
                short.endpoints.truncate(MAX_ENDPOINTS);
                short.towards.truncate(MAX_ENDPOINTS);
                short.servers.truncate(MAX_ENDPOINTS);
                let is_same = |it: &&Symptom| it.cause() == short.cause() && it.endpoints == short.endpoints;
                confirmed
                    .symptoms
                    .push(self.confirmed.symptoms.iter().find(is_same).unwrap_or(&short).clone());
            }
            latest.symptoms.push(symptom);
        }
        for mut path in found.paths {
            if path.is_faulty() {
                let before =
                    self.latest.paths.iter().find(|before| before.to == path.to && before.is_faulty());
                path.since = before.and_then(|before| before.since).or(path.since).or(Some(now));
                if before.is_some() || depth == Depth::Thorough {
                    let is_same = |it: &&Path| without_measurements(it) == without_measurements(&path);
                    confirmed.paths.push(self.confirmed.paths.iter().find(is_same).unwrap_or(&path).clone());
                }
            }
            latest.paths.push(path);
        }
        *self = Self { latest, confirmed };
    }

    /// Returns the report of the last examination.
    pub const fn latest(&self) -> &Report {
        &self.latest
    }

    /// Returns the report for the node's own findings between examinations, given its `current` symptoms.
    pub fn own(&self, current: Vec<Symptom>) -> Report {
        let dated = |symptom: Symptom| {
            let before = self.latest.symptoms.iter().find(|before| before.cause() == symptom.cause());
            Symptom { since: before.and_then(|before| before.since).or(symptom.since), ..symptom }
        };
        let at_once = merged(current).into_iter().filter(|symptom| !concerns_all_nodes(&symptom.kind));
        let lasting = self.confirmed.symptoms.iter().filter(|symptom| concerns_all_nodes(&symptom.kind));
        Report {
            symptoms: at_once.map(dated).chain(lasting.cloned()).collect(),
            paths: self.confirmed.paths.clone(),
        }
    }

    /// Returns the report that the node announces.
    pub fn announced(&self) -> Report {
        let mut report = self.confirmed.clone();
        // By the time that others listen to a node, these have ended.
        let is_over =
            |kind: &str| [FindingKind::NotMember, FindingKind::PortsClosed].iter().any(|it| it.is(kind));
        report.symptoms.retain(|symptom| !concerns_all_nodes(&symptom.kind) && !is_over(&symptom.kind));
        // All nodes of a subnet find this at the same time.
        report.symptoms.retain(|symptom| !FindingKind::NeighbourLimit.is(&symptom.kind));
        report
    }

    /// Whether the next examination should come soon, because something is wrong or has just been.
    pub fn is_uneasy(&self) -> bool {
        self.latest.symptoms.iter().any(|it| !FindingKind::NeighbourLimit.is(&it.kind))
            || self.latest.paths.iter().any(Path::is_faulty)
    }
}

/// Makes one symptom of those with the same cause.
fn merged(symptoms: Vec<Symptom>) -> Vec<Symptom> {
    let mut merged: Vec<Symptom> = Vec::new();
    for symptom in symptoms {
        match merged.iter_mut().find(|first| first.cause() == symptom.cause()) {
            Some(first) => {
                let new =
                    Vec::from_iter(symptom.endpoints.into_iter().filter(|it| !first.endpoints.contains(it)));
                first.endpoints.extend(new);
                first.evidence.extend(symptom.evidence);
                first.towards.extend(symptom.towards);
                first.servers.extend(symptom.servers);
                first.severity = first.severity.max(symptom.severity);
            }
            None => merged.push(symptom),
        }
    }
    merged
}

fn without_measurements(path: &Path) -> Path {
    Path {
        loss_percent: path.loss_percent.map(|_| 0),
        outages: path.outages.map(|_| 0),
        clock_ahead: path.clock_ahead.map(i64::signum),
        ..path.clone()
    }
}
