//! Reads the records, and holds them against any policies.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use overlay_api::Verdict;
use overlay_api::model::{Direction, Peer, Policy, Ports, Rule};

use super::record::{ConnectionRecord, ConnectionReport, Fate, Tally, overlap};
use crate::policies::identity::Identity;
use crate::policies::selection::{OtherEnd, Selection};

/// A record of one end of some connections, from the report of one node.
#[derive(Debug, Clone, Copy)]
pub(in crate::policies) struct Seen<'a> {
    /// The container. It has only those of its own names that policies use.
    pub(in crate::policies) container: &'a Identity,
    /// Its peer, port and direction.
    pub(in crate::policies) record: &'a ConnectionRecord,
    /// The container at the other end, if the record tells.
    pub(in crate::policies) other: Option<&'a Identity>,
    pub(in crate::policies) tally: &'a Tally,
}

/// What one rule allows of a record.
pub(in crate::policies) struct Admission<'a> {
    /// The rule's peer.
    pub(in crate::policies) peer: &'a Peer,
    /// Whether it surely means the record's other end. Otherwise the record lacks a detail.
    pub(in crate::policies) is_certain: bool,
    pub(in crate::policies) ports: Ports,
}

/// The records in these reports, without the bare addresses that their workloads have since reached by a name.
pub(in crate::policies) fn seen(reports: &[ConnectionReport]) -> Vec<Seen<'_>> {
    let containers = reports.iter().flat_map(|report| &report.containers);
    let mut all = Vec::from_iter(containers.flat_map(|watched| {
        watched.records.iter().map(|(record, tally)| Seen::new(&watched.identity, record, tally))
    }));
    let mut named = BTreeMap::new();
    for it in all.iter().filter(|it| matches!(it.record.peer, Peer::Dns(_)) && it.has_worked()) {
        for address in &it.tally.end.addresses {
            let last = named.entry((*address, it.record.ports, it.container.workload())).or_insert(0);
            *last = it.tally.last.max(*last);
        }
    }
    all.retain(|seen| match seen.record.peer {
        Peer::Subnet(net, _) if seen.record.direction == Direction::Out && !seen.tally.end.is_host => named
            .get(&(net.addr(), seen.record.ports, seen.container.workload()))
            .is_none_or(|last| *last < seen.tally.last),
        _ => true,
    });
    all
}

impl Admission<'_> {
    pub(in crate::policies) fn allows_all_of(&self, record: &ConnectionRecord) -> bool {
        self.is_certain && Some(self.ports) == record.ports
    }
}

impl<'a> Seen<'a> {
    pub(in crate::policies) fn new(
        container: &'a Identity,
        record: &'a ConnectionRecord,
        tally: &'a Tally,
    ) -> Self {
        Self { container, record, other: tally.end.container.as_deref(), tally }
    }

    /// The client and the server.
    pub(in crate::policies) fn ends(&self) -> (Peer, Peer) {
        let own = Peer::Containers(self.container.workload());
        match self.record.direction {
            Direction::Out => (own, self.record.peer.clone()),
            Direction::In => (self.record.peer.clone(), own),
        }
    }

    /// Whether it was neither denied nor refused, and has got the answer that it needs.
    pub(in crate::policies) fn has_worked(&self) -> bool {
        matches!(self.tally.fate(self.record), Fate::Answered | Fate::OneWay)
    }

    /// What the container's policies say. `None` if the record does not tell, or they allow only a part.
    pub(in crate::policies) fn judge(&self, selection: &Selection<'_>) -> Option<Verdict> {
        if let (Peer::Dns(name), None) = (&self.record.peer, self.record.ports) {
            return Some(selection.judge_lookup(name.as_str()).verdict);
        }
        let admissions = self.admissions(selection);
        if admissions.iter().any(|it| it.allows_all_of(self.record)) {
            return Some(Verdict::Allowed);
        }
        admissions.is_empty().then(|| selection.without_rule(self.record.direction).verdict)
    }

    /// What the rules in force allow of its connections, or may allow.
    pub(in crate::policies) fn admissions<'p>(&self, selection: &Selection<'p>) -> Vec<Admission<'p>> {
        let Some(ports) = self.record.ports else { return Vec::new() };
        let direction = self.record.direction;
        let ends = self.other_ends();
        let mut admissions = Vec::new();
        let rules = selection.in_force(direction).filter_map(|policy: &'p Policy| policy.rules(direction));
        for Rule { peer, ports: allowed, .. } in rules.flatten() {
            let is_certain = ends.iter().any(|end| end.is(peer, direction)) || self.is_named_by(peer);
            if is_certain || self.may_be(peer) {
                let shared = allowed.iter().flatten().filter_map(|it| overlap(*it, ports));
                let shared = shared.chain(allowed.is_none().then_some(ports));
                admissions.extend(shared.map(|ports| Admission { peer, is_certain, ports }));
            }
        }
        admissions
    }

    /// The other end with each of its addresses. A container whose identity is unknown has none.
    fn other_ends(&self) -> Vec<OtherEnd<'a>> {
        let end = &self.tally.end;
        let latest = end.addresses.first().copied();
        match &self.record.peer {
            Peer::Containers(_) => {
                let address = latest.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
                Vec::from_iter(self.other.map(|identity| OtherEnd::Endpoint(identity, address)))
            }
            Peer::Dns(name) => {
                let addresses = end.addresses.iter().copied().map(Some).chain([None]);
                addresses.map(|address| OtherEnd::Outside(address, Some(name.as_str()))).collect()
            }
            Peer::Host => vec![OtherEnd::Host(latest)],
            Peer::Subnet(..) if end.is_host => vec![OtherEnd::Host(latest)],
            Peer::Subnet(net, _) => vec![OtherEnd::Outside(latest.or(Some(net.addr())), None)],
            _ => vec![OtherEnd::Outside(None, None)],
        }
    }

    /// Whether a rule's peer includes that of the record by its text alone.
    fn is_named_by(&self, peer: &Peer) -> bool {
        match (&self.record.peer, peer) {
            (Peer::Containers(own), Peer::Containers(wider)) => {
                wider.terms().all(|term| own.terms().any(|it| it == term))
            }
            (own, _) => own == peer || *peer == Peer::Any,
        }
    }

    /// Whether the record lacks what a rule's peer asks for.
    fn may_be(&self, peer: &Peer) -> bool {
        match (&self.record.peer, peer) {
            (Peer::Outside, Peer::Subnet(..)) => true,
            (Peer::Containers(_), Peer::Containers(_)) => self.other.is_none(),
            (Peer::Containers(_) | Peer::Dns(_) | Peer::Host, Peer::Subnet(..)) => {
                self.tally.end.addresses.is_empty()
            }
            _ => false,
        }
    }
}
