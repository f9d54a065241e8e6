//! Makes findings of the nodes' symptoms. The same symptom on several nodes is one finding, and a symptom that follows from
//! another finding becomes a part of that.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::Severity;
use overlay_api::{Finding, Place};

use super::Examination;
use super::absent::Absent;
use super::host::{CERTIFICATE_EXPIRES, NO_MAJORITY, NO_MANAGER};
use super::text::{list, printable};
use crate::cluster::facts::{Report, Symptom};

/// The kinds of findings that keep a node from the managers, or the managers from each other.
const SEPARATING: [&str; 10] = [
    "node_down",
    "node_cut_off",
    "agent_away",
    "agent_frozen",
    "path_blocked",
    "api_port_blocked",
    "certificate_refused",
    "disk_full",
    "disk_read_only",
    "manager_stopped",
];

/// The findings of a host that is in no cluster.
pub fn of_lone_host(hostname: &str, report: &Report, now: u64) -> Vec<Finding> {
    report.symptoms.iter().map(|symptom| printable(merge(&[(hostname.to_owned(), symptom)], now))).collect()
}

pub(super) fn add_findings(examination: &Examination<'_>, absent: &Absent, findings: &mut Vec<Finding>) {
    let mut causes = BTreeMap::<_, Vec<_>>::new();
    for (node, report) in examination.all_reports().filter(|(node, _)| !absent.contains_key(node)) {
        for symptom in &report.symptoms {
            causes.entry(symptom.cause()).or_default().push((examination.intent.hostname(node), symptom));
        }
    }
    let merged = causes.into_values().map(|symptoms| merge(&symptoms, examination.now));
    let (of_managers, others): (Vec<_>, Vec<_>) =
        merged.partition(|finding| [NO_MANAGER, NO_MAJORITY].contains(&finding.kind.as_str()));
    let expired = others.iter().filter(|it| it.kind == CERTIFICATE_EXPIRES && it.severity == Severity::Error);
    let expired: Vec<String> = expired.flat_map(|finding| finding.place.nodes.clone()).collect();
    findings.retain(|it| {
        it.kind != "certificate_refused" || !it.place.nodes.iter().any(|it| expired.contains(it))
    });
    findings.extend(others);
    let managers: Vec<&String> = examination.intent.managers().map(|node| &node.hostname).collect();
    for effect in of_managers {
        let is_involved = |node: &String| managers.contains(&node) || effect.place.nodes.contains(node);
        let explains = |it: &&mut Finding| {
            SEPARATING.contains(&it.kind.as_str()) && it.place.nodes.iter().any(is_involved)
        };
        match findings.iter_mut().find(explains) {
            Some(cause) => {
                cause.severity = Severity::Error;
                cause.affected = format!("{}; {}", cause.affected, effect.affected);
                cause.evidence.insert(0, effect.summary);
            }
            None => findings.push(effect),
        }
    }
}

/// Makes one finding of the same symptom on these hosts.
fn merge(symptoms: &[(String, &Symptom)], now: u64) -> Finding {
    let sorted = |names: BTreeSet<&String>| names.into_iter().cloned().collect::<Vec<_>>();
    let nodes = sorted(symptoms.iter().map(|(hostname, _)| hostname).collect());
    let endpoints = sorted(symptoms.iter().flat_map(|(_, symptom)| &symptom.endpoints).collect());
    let evidence = symptoms.iter().flat_map(|(hostname, symptom)| {
        let prefix = if nodes.len() > 1 { format!("{hostname}: ") } else { String::new() };
        symptom.evidence.iter().map(move |line| format!("{prefix}{line}"))
    });
    let since = symptoms.iter().filter_map(|(_, symptom)| symptom.since).min();
    let first = symptoms[0].1;
    let of_endpoints = if endpoints.is_empty() { String::new() } else { format!(": {}", list(&endpoints)) };
    Finding {
        kind: first.kind.clone(),
        severity: symptoms.iter().map(|(_, symptom)| symptom.severity).max().unwrap_or(first.severity),
        summary: format!("On {}, {}{of_endpoints}", list(&nodes), first.text),
        evidence: evidence.collect(),
        seconds: since.and_then(|since| now.checked_sub(since)?.try_into().ok()),
        affected: first.affected.clone(),
        hint: first.hint.clone(),
        place: Place { nodes, network: first.network.clone(), service: first.service.clone(), endpoints },
    }
}
