//! Writes the policies that allow what was recorded, as a manifest for people to read and to commit.
//!
//! The same traffic gives the same text, also after it was applied. So figures and all else that passes are warnings beside it. A rule
//! that allows more than was seen has a comment that says so.
//!
//! | module | does |
//! |---|---|
//! | `workloads` | finds the selector that tells a workload from the others |
//! | `needs` | decides which records of a workload get rules |
//! | `text` | writes the manifest |
//! | `doubts` | words the warnings |

mod doubts;
mod needs;
mod text;
mod workloads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_api::model::{Direction, Peer, Selector};
use overlay_api::{Suggestion, SuggestionQuery, Verdict};

use self::needs::Needs;
pub use self::text::name_for;
use self::workloads::Workloads;
use super::identity::Identity;
use super::records::{ConnectionRecord, ConnectionReport, End, Fate, Seen, Tally, odd_name_warnings, seen};
use super::selection::Selection;
use crate::cluster::intent::Intent;

/// Suggests a policy for each workload in the reports, and one that closes all that the selector matches. That one takes the place of
/// the policy that learns. `running` are the cluster's containers, and `warnings` say what the reports lack. `None` if they have no
/// container.
pub fn suggest(
    query: &SuggestionQuery,
    intent: &Intent,
    reports: &[ConnectionReport],
    running: &[Identity],
    mut warnings: Vec<String>,
    now: u64,
) -> Option<Suggestion> {
    let containers = || reports.iter().flat_map(|report| &report.containers);
    let period = now.saturating_sub(containers().map(|it| it.since).min()?);
    let watched =
        BTreeMap::from_iter(containers().map(|it| (&*it.identity, Selection::of(&it.identity, intent))));
    let recorded = seen(reports);
    let workloads = Workloads::new(&query.selector, watched.keys().copied(), &recorded, running);
    let mirrored = mirrored(&recorded, &watched, &query.selector);
    let mirrored = mirrored.iter().map(|(server, record, tally)| Seen::new(server, record, tally));

    let owns = BTreeMap::from_iter(watched.keys().filter_map(|it| Some((*it, workloads.own(it)?))));
    let mut records = BTreeMap::from_iter(owns.values().map(|own| (own, Vec::new())));
    for it in recorded.iter().copied().chain(mirrored) {
        if let Some(own) = owns.get(it.container) {
            records.entry(own).or_default().push((it, &watched[it.container]));
        }
    }
    let needs =
        records.into_iter().map(|(own, records)| (own.clone(), Needs::of(&records, &workloads, intent)));
    let needs = BTreeMap::from_iter(needs);

    let mut gaps = odd_name_warnings(reports);
    gaps.extend(needs.iter().flat_map(|(own, needs)| doubts::gaps(own, needs)));
    if !warnings.is_empty() {
        gaps.extend(doubts::unreported(&query.selector, watched.keys().copied(), running));
    }
    let mut suggestion = Suggestion::default();
    suggestion.manifest = text::manifest(query, &needs, &gaps, &workloads, intent);
    warnings.extend(doubts::of(&needs, period, intent).chain(gaps));
    suggestion.warnings = warnings;
    Some(suggestion)
}

/// The connections between the watched containers as their servers would record them. A server's node misses the first connections of
/// a client that it has not heard of yet, and a replica that has reached itself through its service may reach another one next time.
fn mirrored<'a>(
    recorded: &[Seen<'_>],
    watched: &BTreeMap<&'a Identity, Selection<'_>>,
    selector: &Selector,
) -> Vec<(&'a Identity, ConnectionRecord, Tally)> {
    let mut servers: BTreeMap<Peer, BTreeSet<&Identity>> = BTreeMap::new();
    for identity in watched.keys() {
        servers.entry(Peer::Containers(identity.workload())).or_default().insert(identity);
    }
    let mut all = Vec::new();
    for it in recorded.iter().filter(|it| it.record.direction == Direction::Out && it.has_worked()) {
        let (client, server) = it.ends();
        let has_arrived = it.tally.fate(it.record) == Fate::Answered
            && it.other.is_some_and(|other| other.matches(selector) == Some(true));
        let Some(replicas) = servers.get(&server).filter(|_| has_arrived || client == server) else {
            continue;
        };
        let record = ConnectionRecord { direction: Direction::In, peer: client, ports: it.record.ports };
        let mut tally = it.tally.clone();
        tally.end = End { container: Some(Arc::new(it.container.clone())), ..End::default() };
        let is_open = |replica: &&&Identity| {
            let selection = &watched[**replica];
            !needs::is_enforced(selection, Direction::In)
                || Seen::new(replica, &record, &tally).judge(selection) == Some(Verdict::Allowed)
        };
        all.extend(replicas.iter().filter(is_open).map(|replica| (*replica, record.clone(), tally.clone())));
    }
    all
}
