//! The findings in the status of an agent of version 0.1.0. Such an agent reports some faults only in other fields of its status,
//! and others there up to 15 seconds before they are findings.

use std::cmp::Reverse;

use overlay_api::{Finding, Status};

use super::symptoms::of_lone_host;
use super::text::printable;
use super::{AgentObservation, AnnouncedFaults, kinds};
use crate::cluster::compat::predates;
use crate::cluster::facts::Report;

/// All faults that a status tells of, whichever version its agent has.
pub fn findings_in(status: &Status) -> Vec<Finding> {
    let mut findings = status.findings.clone();
    if !predates(&status.version, 2) {
        return findings;
    }
    let Status {
        failures, firewall, ignored_labels, unrecovered, refused, shared_names, omitted_labels, ..
    } = status.clone();
    let agent =
        AgentObservation { failures, firewall, ignored_labels, unrecovered, ..AgentObservation::default() };
    let report = Report { symptoms: agent.symptoms().collect(), paths: Vec::new() };
    let announced = AnnouncedFaults { refused, shared_names, omitted_labels, split_data: Vec::new() };
    let all =
        of_lone_host(&status.hostname, &report, 0).into_iter().chain(announced.findings().map(printable));
    findings.extend(all.filter(|finding| !status.findings.iter().any(|known| says_all_of(known, finding))));
    findings.sort_by_key(|finding| Reverse(finding.severity));
    findings
}

fn says_all_of(known: &Finding, other: &Finding) -> bool {
    (known.hint == other.hint || kinds::hides(&known.kind, &other.kind))
        && other.place.nodes.iter().all(|node| known.place.nodes.contains(node))
        && other.evidence.iter().all(|line| known.evidence.iter().any(|known| known.ends_with(line)))
}
