//! Decides which records of one workload get rules.
//!
//! The record is coarser than the rules may be, and older. So the rules in force bound the suggestion: what they enforce against stays
//! out, and where they name a client more narrowly than the record does, their name stays.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::Verdict;
use overlay_api::model::{
    Direction, Peer, PolicyMode, PortRange, Ports, Selector, SelectorKey, SourceIp, Term,
};

use super::workloads::{Workloads, within_limit};
use crate::cluster::intent::Intent;
use crate::policies::records::{Admission, ConnectionRecord, Fate, MANY_CLIENTS, Seen, overlap};
use crate::policies::selection::Selection;

/// After so many refused UDP ports of one peer, its unanswered ones count as part of a port scan. Linux refuses the first six at once,
/// and then only one a second.
const SCANNED_PORTS: usize = 3;

/// What one workload gets rules for, and what not.
#[derive(Debug, Default)]
pub(super) struct Needs {
    /// What the rules allow, each with whether an audit has reported it.
    pub(super) allowed: BTreeMap<ConnectionRecord, bool>,
    /// Those of them that nobody has answered.
    pub(super) one_way: BTreeSet<ConnectionRecord>,
    /// What was seen more than once.
    pub(super) repeated: BTreeSet<ConnectionRecord>,
    /// What was denied, or would be by now.
    pub(super) denied: BTreeSet<ConnectionRecord>,
    /// What was refused or not answered.
    pub(super) failed: BTreeSet<ConnectionRecord>,
    /// What a rule could allow only together with much else.
    pub(super) inexpressible: BTreeSet<ConnectionRecord>,
    /// The clients outside that the rules in force do not account for.
    clients: BTreeMap<Option<Ports>, Clients>,
}

#[derive(Debug, Default)]
struct Clients {
    known: BTreeSet<Peer>,
    has_unknown: bool,
    was_audited: bool,
}

impl Needs {
    /// `records` are those of all replicas, each with the policies of its replica.
    pub(super) fn of(
        records: &[(Seen<'_>, &Selection<'_>)],
        workloads: &Workloads<'_>,
        intent: &Intent,
    ) -> Self {
        let mut needs = Self::default();
        let scans = scans(records.iter().map(|(seen, _)| seen));
        for (seen, selection) in records {
            let record = ConnectionRecord { peer: workloads.peer(&seen.record.peer), ..seen.record.clone() };
            let fate = seen.tally.fate(seen.record);
            let is_scan = fate == Fate::OneWay && scans.contains(&(record.direction, &seen.record.peer));
            if seen.tally.count > 1 {
                needs.repeated.insert(record.clone());
            }
            if fate == Fate::Denied {
                needs.add_denied(record, seen, selection);
            } else if fate == Fate::Failed || is_scan {
                needs.failed.insert(record);
            } else if is_expressible(seen.record) {
                needs.add_passed(record, seen, selection, intent);
            } else {
                needs.inexpressible.insert(record);
            }
        }
        needs.open_public_ports();
        needs.cut_denied_ports();
        needs.remove_included(intent);
        let answered = records.iter().filter(|(seen, _)| seen.tally.fate(seen.record) == Fate::Answered);
        for (seen, _) in answered {
            needs
                .one_way
                .remove(&ConnectionRecord { peer: workloads.peer(&seen.record.peer), ..seen.record.clone() });
        }
        needs
    }

    /// Whether the rules allow all of a record.
    pub(super) fn allows(&self, record: &ConnectionRecord) -> bool {
        let public = ConnectionRecord { peer: Peer::Outside, ..record.clone() };
        self.allowed.contains_key(record) || record.is_from_outside() && self.allowed.contains_key(&public)
    }

    fn add_denied(&mut self, record: ConnectionRecord, seen: &Seen<'_>, selection: &Selection<'_>) {
        let admissions = seen.admissions(selection);
        // 0.2.0 has one record for all clients outside, so a denial may hide that the rules have admitted others.
        if record.peer == Peer::Outside && seen.tally.is_answered() {
            self.keep(&record, seen, &admissions);
        }
        if !admissions.iter().any(|it| it.allows_all_of(&record)) {
            self.denied.insert(record);
        }
    }

    fn add_passed(
        &mut self,
        record: ConnectionRecord,
        seen: &Seen<'_>,
        selection: &Selection<'_>,
        intent: &Intent,
    ) {
        if seen.judge(selection) == Some(Verdict::Denied) {
            self.denied.insert(record);
            return;
        }
        if !seen.tally.is_answered() {
            self.one_way.insert(record.clone());
        }
        let was_audited = seen.tally.was_audited();
        let admissions = seen.admissions(selection);
        if !admissions.is_empty() && (is_enforced(selection, record.direction) || !was_audited) {
            return self.keep(&record, seen, &admissions);
        }
        if record.is_from_outside() {
            let clients = self.clients.entry(record.ports).or_default();
            clients.has_unknown |= record.peer == Peer::Outside || is_behind_snat(seen, intent);
            clients.was_audited |= was_audited;
            clients.known.insert(record.peer.clone());
        }
        if record.peer != Peer::Outside {
            self.allow(record, was_audited);
        }
    }

    /// Allows a record as far as the rules in force do.
    fn keep(&mut self, record: &ConnectionRecord, seen: &Seen<'_>, admissions: &[Admission<'_>]) {
        // Another client's rule for one port of a range says nothing new if a rule has the whole range.
        let has_whole = admissions.iter().any(|it| it.allows_all_of(record));
        for admission in admissions.iter().filter(|it| !has_whole || Some(it.ports) == record.ports) {
            for peer in kept_peers(record, admission) {
                let record =
                    ConnectionRecord { direction: record.direction, peer, ports: Some(admission.ports) };
                self.allow(record, seen.tally.was_audited());
            }
        }
    }

    fn allow(&mut self, record: ConnectionRecord, was_audited: bool) {
        *self.allowed.entry(record).or_default() |= was_audited;
    }

    /// Opens the ports that have more clients than a list would hold to all, unless that would let in one that was denied.
    fn open_public_ports(&mut self) {
        for (ports, clients) in std::mem::take(&mut self.clients) {
            if !clients.has_unknown && clients.known.len() <= MANY_CLIENTS {
                continue;
            }
            let public = ConnectionRecord { direction: Direction::In, peer: Peer::Outside, ports };
            if self.denied.iter().any(|it| it.is_from_outside() && shared_ports(it, &public).is_some()) {
                self.inexpressible.insert(public);
            } else {
                self.allow(public, clients.was_audited);
            }
        }
    }

    /// Splits each range around the ports that were denied to its peer.
    fn cut_denied_ports(&mut self) {
        let ranges = Vec::from_iter(self.allowed.extract_if(.., |record, _| record.has_range()));
        for (record, was_audited) in ranges {
            let denied = self.denied.iter().filter(|it| it.peer == record.peer && !it.has_range());
            let holes =
                denied.filter_map(|it| shared_ports(it, &record)?.range()).map(PortRange::first).collect();
            for ports in record.ports.into_iter().flat_map(|ports| around(ports, &holes)) {
                self.allow(ConnectionRecord { ports: Some(ports), ..record.clone() }, was_audited);
            }
        }
    }

    /// Removes what another rule allows anyway. Which ports and clients a summary has come after is chance.
    fn remove_included(&mut self, intent: &Intent) {
        let all = Vec::from_iter(self.allowed.keys().cloned());
        let is_wide = |record: &&ConnectionRecord| {
            record.has_range()
                || record.has_wildcard()
                || matches!(record.peer, Peer::Outside | Peer::Containers(_))
        };
        let wide = Vec::from_iter(all.iter().filter(is_wide));
        for (index, record) in all.iter().enumerate() {
            // The lookups of a name come right before its connections.
            let next = all.get(index + 1).filter(|_| record.ports.is_none());
            let is_wider = |other: &&ConnectionRecord| {
                *other != record && includes(other, record, intent) && self.allowed.contains_key(*other)
            };
            if let Some(wider) = wide.iter().copied().chain(next).find(is_wider) {
                let was_audited = self.allowed.remove(record).unwrap_or_default();
                self.allow(wider.clone(), was_audited);
            }
        }
    }
}

pub(super) fn is_enforced(selection: &Selection<'_>, direction: Direction) -> bool {
    selection.mode(direction) == Some(PolicyMode::Enforce)
}

/// The peers that scan this workload, and those that it scans.
fn scans<'a, 'b: 'a>(records: impl Iterator<Item = &'a Seen<'b>>) -> BTreeSet<(Direction, &'b Peer)> {
    let mut refused: BTreeMap<_, BTreeSet<Ports>> = BTreeMap::new();
    for Seen { record, .. } in records.filter(|it| it.tally.fate(it.record) == Fate::Failed) {
        let ports = record.ports.filter(|it| it.protocol() == Ports::UDP);
        refused.entry((record.direction, &record.peer)).or_default().extend(ports);
    }
    refused.into_iter().filter(|(_, ports)| ports.len() >= SCANNED_PORTS).map(|(peer, _)| peer).collect()
}

/// A rule for port 0 would be one for all ports, and one for a container without a name would be one for all containers. 0.2.0 has
/// recorded the very name `*.example.com` as the wildcard.
fn is_expressible(record: &ConnectionRecord) -> bool {
    let Some(ports) = record.ports else { return true };
    let is_port_0 = ports.range().is_none() && Ports::one(ports.protocol(), 1).range().is_some();
    !is_port_0 && !record.has_wildcard() && record.peer != Peer::Containers(Selector::default())
}

/// Whether the client is a node that stands in for others. The next one may come through any node.
fn is_behind_snat(seen: &Seen<'_>, intent: &Intent) -> bool {
    let services = seen.container.values(&SelectorKey::Service);
    let mut own = intent.services.values().filter(|it| services.iter().any(|name| name == it.name.as_str()));
    let is_node = seen.tally.end.is_host
        || intent.nodes.values().any(|node| Peer::address(node.addr) == seen.record.peer);
    is_node && own.any(|service| service.options.source_ip == SourceIp::Snat)
}

/// The peers for a record that a rule in force allows.
fn kept_peers(record: &ConnectionRecord, &Admission { peer, is_certain, .. }: &Admission<'_>) -> Vec<Peer> {
    match (&record.peer, peer) {
        // Each replica may mean its own host, or all may mean this node.
        (Peer::Subnet(..), Peer::Host) => vec![Peer::Host, record.peer.clone()],
        (_, Peer::Outside | Peer::Subnet(..)) if record.is_from_outside() => vec![peer.clone()],
        (Peer::Subnet(seen, _), Peer::Subnet(net, _)) if !net.contains(seen) => vec![peer.clone()],
        (Peer::Containers(_), Peer::Subnet(..)) if is_certain => vec![peer.clone()],
        (Peer::Containers(workload), Peer::Containers(selector)) if is_certain => {
            let further = selector.terms().filter(|term| !is_implied(term, workload)).cloned();
            vec![Peer::Containers(within_limit(workload, further))]
        }
        _ => vec![record.peer.clone()],
    }
}

/// Whether a condition holds for all containers that a selector matches.
fn is_implied(term: &Term, selector: &Selector) -> bool {
    let implies = |own: &Term| {
        let has_value = !own.values.is_empty() && own.values.is_subset(&term.values);
        own.key == term.key && !own.is_negated && !term.is_negated && (has_value || term.values.is_empty())
    };
    selector.terms().any(|own| own == term || implies(own))
}

fn shared_ports(one: &ConnectionRecord, other: &ConnectionRecord) -> Option<Ports> {
    overlap(one.ports?, other.ports?).filter(|_| one.direction == other.direction)
}

/// The ranges between the holes. A single port is left out, because it would pass for one that was seen.
fn around(ports: Ports, holes: &BTreeSet<u16>) -> Vec<Ports> {
    let Some(range) = ports.range() else { return vec![ports] };
    let firsts = [range.first()].into_iter().chain(holes.iter().map(|hole| hole.saturating_add(1)));
    let lasts = holes.iter().map(|hole| hole - 1).chain([range.last()]);
    let ranges = firsts.zip(lasts).filter(|(first, last)| first < last);
    ranges.map(|(first, last)| Ports::new(ports.protocol(), PortRange::new(first, last).ok())).collect()
}

/// Whether the rule for one record allows all of another.
fn includes(wider: &ConnectionRecord, record: &ConnectionRecord, intent: &Intent) -> bool {
    let has_ports = record.ports.is_none() || shared_ports(wider, record) == record.ports;
    has_ports
        && match (&wider.peer, &record.peer) {
            (Peer::Outside, Peer::Subnet(net, _)) => {
                let is_endpoint = intent.networks.values().any(|it| it.subnet_of(net.addr()).is_some());
                net.prefix_len() == net.max_prefix_len() && !is_endpoint
            }
            (Peer::Containers(wider), Peer::Containers(own)) => {
                wider.terms().all(|term| is_implied(term, own))
            }
            (Peer::Dns(pattern), Peer::Dns(name)) => pattern.matches(name.as_str()),
            (wider, own) => wider == own,
        }
}
