//! Makes findings of the nodes' symptoms. The same symptom on several nodes is one finding, and a symptom that follows from
//! another finding becomes a part of that.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::Severity;
use overlay_api::{Finding, Place};

use super::Examination;
use super::absent::Absent;
use super::kinds::{FindingKind, causes_of, costs_connections, hides, is_harm, is_stall};
use super::text::{list, printable};
use crate::cluster::facts::{Report, Symptom};

/// A symptom without a place, evidence or time.
pub(super) fn symptom(kind: FindingKind, [text, affected, hint]: [&str; 3]) -> Symptom {
    let [code, text, affected, hint] = [kind.code(), text, affected, hint].map(str::to_owned);
    Symptom { kind: code, severity: kind.severity(), text, affected, hint, ..Symptom::default() }
}

/// Adds evidence to a symptom. Without any, there is no symptom.
pub(super) fn shown_by(evidence: impl IntoIterator<Item = String>, symptom: Symptom) -> Option<Symptom> {
    let evidence: Vec<String> = evidence.into_iter().collect();
    (!evidence.is_empty()).then_some(Symptom { evidence, ..symptom })
}

/// The findings of a host that is in no cluster, the worst first.
pub fn of_lone_host(hostname: &str, report: &Report, now: u64) -> Vec<Finding> {
    let finding = |symptom| printable(merge(&[(hostname.to_owned(), symptom)], now));
    let mut findings: Vec<_> = report.symptoms.iter().map(finding).collect();
    findings.sort_by_key(|finding| Reverse(finding.severity));
    findings
}

pub(super) fn add_findings(examination: &Examination<'_>, absent: &Absent, findings: &mut Vec<Finding>) {
    let name = |node| examination.intent.unique_name(node);
    let mut causes = BTreeMap::<_, Vec<_>>::new();
    for (node, report) in examination.all_reports().filter(|(node, _)| !absent.contains_key(node)) {
        for symptom in &report.symptoms {
            causes.entry(symptom.cause()).or_default().push((name(node), symptom));
        }
    }
    let (harms, causes): (Vec<_>, Vec<_>) = causes.into_values().partition(|it| is_harm(&it[0].1.kind));
    let merged = causes.into_iter().map(|symptoms| {
        let mut finding = merge(&symptoms, examination.now);
        // Other nodes see such a fault, and its place is the node that they ask.
        if FindingKind::AddressConflict.is(&finding.kind) {
            finding.place = examination.place(symptoms[0].1.towards.iter().copied());
            finding.summary = format!("{}: {}", list(&finding.place.nodes), symptoms[0].1.text);
        }
        finding
    });
    let (others, effects): (Vec<_>, Vec<_>) = merged.partition(|finding| causes_of(&finding.kind).is_empty());
    // What is only a warning so far explains nothing.
    for cause in others.iter().filter(|it| it.severity == Severity::Error) {
        let is_there = |node: &String| cause.place.nodes.contains(node);
        findings.retain(|it| !hides(&cause.kind, &it.kind) || !it.place.nodes.iter().any(is_there));
    }
    findings.extend(others);
    let managers: Vec<String> = examination.intent.managers().map(|node| name(node.id)).collect();
    for effect in effects {
        let is_involved = |node: &String| managers.contains(node) || effect.place.nodes.contains(node);
        let explains = |finding: &&mut Finding| {
            causes_of(&effect.kind).iter().any(|cause| cause.is(&finding.kind))
                && finding.place.nodes.iter().any(is_involved)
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
    add_harms(examination, harms, findings);
}

/// Adds what clients have seen to the finding that explains it, or else as a finding of its own.
fn add_harms(
    examination: &Examination<'_>,
    mut harms: Vec<Vec<(String, &Symptom)>>,
    findings: &mut Vec<Finding>,
) {
    // What a server does explains what its clients see, and a stall without a known cause comes last.
    harms.sort_by_key(|symptoms| {
        let kind = &symptoms[0].1.kind;
        (!FindingKind::ClientsUnanswered.is(kind), is_stall(kind), FindingKind::ConnectionsStall.is(kind))
    });
    for symptoms in harms {
        let harm = merge(&symptoms, examination.now);
        let towards = examination.place(symptoms.iter().flat_map(|(_, it)| it.towards.iter().copied())).nodes;
        let is_involved = |name: &String| {
            harm.place.endpoints.contains(name) || symptoms.iter().any(|(_, it)| it.servers.contains(name))
        };
        let is_at_server = [FindingKind::ClientsUnanswered, FindingKind::RequestsUnanswered]
            .iter()
            .any(|it| it.is(&harm.kind))
            || FindingKind::KernelDrops.is(&harm.kind) && !harm.place.endpoints.is_empty();
        let has_servers = symptoms.iter().any(|(_, it)| !it.servers.is_empty());
        let explains_stall =
            |finding: &Finding| match (FindingKind::of(&harm.kind), FindingKind::of(&finding.kind)) {
                (Some(FindingKind::LargePacketsLost), Some(FindingKind::SmallMtu)) => {
                    finding.place.nodes.iter().any(|node| towards.contains(node))
                }
                (Some(FindingKind::ConnectionsStall), Some(FindingKind::LargePacketsLost)) => true,
                (Some(FindingKind::ConnectionsStall), Some(FindingKind::PublishedPortFails)) => {
                    !has_servers && !towards.is_empty()
                }
                (Some(FindingKind::ConnectionsStall), Some(FindingKind::RequestsUnanswered)) => {
                    symptoms.iter().any(|(_, symptom)| {
                        symptom.servers.iter().any(|name| finding.place.endpoints.contains(name))
                    })
                }
                (Some(FindingKind::ConnectionsStall), _) => {
                    is_harm(&finding.kind)
                        && !is_stall(&finding.kind)
                        && finding.place.endpoints.iter().any(is_involved)
                }
                _ => false,
            };
        let explains = |finding: &&mut Finding| match &finding.place {
            _ if explains_stall(finding) => true,
            // The containers' packets end on the holder of their egress address, and not on their own hosts.
            Place { endpoints, .. } if FindingKind::AddressImpaired.is(&finding.kind) => {
                FindingKind::OutsideUnanswered.is(&harm.kind) && endpoints.iter().any(is_involved)
            }
            _ if !costs_connections(&finding.kind) || finding.kind == harm.kind => false,
            Place { nodes, service: None, endpoints, .. } if endpoints.is_empty() => {
                let is_on_the_way = |node| harm.place.nodes.contains(node) || towards.contains(node);
                let is_for_outside = [FindingKind::NoWayOut, FindingKind::FirewallBlocks]
                    .iter()
                    .any(|kind| kind.is(&finding.kind));
                let stays_inside = is_for_outside
                    && (FindingKind::ConnectionsFail.is(&harm.kind) || is_stall(&harm.kind) && has_servers);
                // These packets have arrived, so the way is not at fault.
                !is_at_server && !stays_inside && nodes.iter().any(is_on_the_way)
            }
            Place { service, endpoints, .. } => {
                endpoints.iter().any(is_involved)
                    || !is_at_server && service.is_some() && *service == harm.place.service
            }
        };
        match findings.iter_mut().find(explains) {
            Some(cause) => {
                cause.severity = cause.severity.max(harm.severity);
                if is_at_server && FindingKind::ClientsUnanswered.is(&cause.kind) {
                    cause.hint = format!("{}; otherwise {}", harm.hint, cause.hint);
                }
                let figures = harm.evidence.first().map(|figures| format!("; {figures}"));
                cause.evidence.push(harm.summary + &figures.unwrap_or_default());
            }
            None => findings.push(harm),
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
