//! Lists the connections that get another verdict: those in the records, those that are open now, and those that published ports
//! invite.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::slice;

use overlay_api::model::{Direction, Name, Peer, Ports};
use overlay_api::{AffectedConnection, Connection, Verdict};
use serde::{Deserialize, Serialize};

use super::Evidence;
use super::pairs::{End, Pair, pairs};
use super::parties::{Parties, Party};
use super::ruling::{Question, Shift};
use crate::policies::records::{Seen, merge, seen};
use crate::policies::selection::is_group;

/// For so many seconds after a connection has passed, its kind is in use.
const IN_USE: u64 = 3600;
/// How many rules one change holds against connections at most. That takes a few seconds.
const MAX_EFFORT: usize = 20_000_000;
/// How many policies a connection names.
const MAX_POLICIES: usize = 10;

/// The connections from one client to one port of a server, of which at least one is open.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OpenConnection {
    /// The client, as a rule would name it.
    pub from: Peer,
    /// The server.
    pub to: Peer,
    /// The server's port.
    pub port: Ports,
    /// Whether the end that is an address is the host of the other one.
    pub is_with_host: bool,
}

/// What the sockets of some containers on one node show.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenReport {
    /// Their connections.
    pub connections: BTreeSet<OpenConnection>,
    /// The number of containers whose connections are missing.
    pub unread: usize,
}

/// Connections to judge, with the verdict that they have had.
pub(super) struct Case {
    pub(super) connection: AffectedConnection,
    recorded: Verdict,
    /// Whether the end that is an address is the host of the other one.
    is_with_host: bool,
}

impl Case {
    /// The recorded and the open connections. Those in use come first.
    pub(super) fn all(evidence: &Evidence<'_>) -> Vec<Self> {
        let seen = seen(&evidence.reports);
        let with_host = BTreeSet::from_iter(seen.iter().filter(|it| it.tally.end.is_host).map(Seen::ends));
        let recorded = merge(&evidence.reports, evidence.now)
            .into_iter()
            .flat_map(|it| Self::recorded(&it, &with_host, evidence.now));
        let mut all = Vec::from_iter(evidence.open.iter().cloned().map(Self::open).chain(recorded));
        all.sort_by_key(|it| !it.connection.in_use);
        all
    }

    /// One for each client outside whose address is known. The record has only the sum of their counts.
    fn recorded(record: &Connection, with_host: &BTreeSet<(Peer, Peer)>, now: u64) -> Vec<Self> {
        let clients =
            if record.clients.is_empty() { slice::from_ref(&record.from) } else { &record.clients[..] };
        let has_worked = record.verdict != Verdict::Denied && !record.is_unanswered;
        let of_client = |client: &Peer| {
            let mut connection = AffectedConnection::new(client.clone(), record.to.clone(), record.port);
            connection.count = if clients.len() == 1 { record.count } else { 0 };
            connection.last_seen = Some(record.last_seen);
            connection.in_use = has_worked && now.saturating_sub(record.last_seen) < IN_USE;
            let is_with_host = with_host.contains(&(client.clone(), record.to.clone()));
            Self { connection, recorded: record.verdict, is_with_host }
        };
        clients.iter().map(of_client).collect()
    }

    fn open(OpenConnection { from, to, port, is_with_host }: OpenConnection) -> Self {
        let mut connection = AffectedConnection::new(from, to, Some(port));
        connection.open = true;
        connection.in_use = true;
        Self { connection, recorded: Verdict::Allowed, is_with_host }
    }

    fn published(server: &Party<'_>, port: Ports) -> Self {
        let to = Peer::Containers(server.identity.workload());
        let mut connection = AffectedConnection::new(Peer::Outside, to, Some(port));
        connection.published = true;
        Self { connection, recorded: Verdict::Allowed, is_with_host: false }
    }
}

/// Returns the connections that get another verdict, the most pressing first, and the number of those that were not judged.
pub(super) fn changed(
    parties: &Parties<'_>,
    mut cases: Vec<Case>,
    evidence: &Evidence<'_>,
) -> (Vec<AffectedConnection>, usize) {
    for server in parties.all().filter(|party| party.is_affected) {
        cases.extend(server.published.iter().map(|port| Case::published(server, *port)));
    }
    let is_to_group = |it: &&AffectedConnection| matches!(it.to, Peer::Subnet(net, _) if is_group(net));
    let to_groups = cases.iter().map(|it| &it.connection).filter(is_to_group);
    let judge = Judge { parties, evidence, senders: to_groups.map(|it| (&it.from, it.port)).collect() };
    let mut found = BTreeMap::new();
    let mut effort = 0;
    let mut unjudged = 0;
    for case in cases.iter().filter(|it| judge.is_affected(&it.connection)) {
        if effort > MAX_EFFORT {
            unjudged += 1;
            continue;
        }
        effort += judge.effort(&case.connection);
        let Some(new) = judge.judge(case) else { continue };
        let key = (new.from.clone(), new.to.clone(), new.port, new.after);
        found.entry(key).and_modify(|known| add(known, &new)).or_insert(new);
    }
    let is_news = |it: &AffectedConnection| it.after > it.before || it.last_seen.is_some();
    let mut found = Vec::from_iter(found.into_values().filter(is_news));
    // The many clients of a public port must not hide the containers.
    let is_of_address = |it: &AffectedConnection| matches!(it.from, Peer::Subnet(..));
    found.sort_by_key(|it| (Reverse((it.after, it.in_use)), is_of_address(it)));
    (found, unjudged)
}

fn add(known: &mut AffectedConnection, other: &AffectedConnection) {
    known.count = known.count.saturating_add(other.count);
    known.last_seen = known.last_seen.max(other.last_seen);
    known.open |= other.open;
    known.in_use |= other.in_use;
    known.published |= other.published;
}

struct Judge<'a, 'p> {
    parties: &'a Parties<'p>,
    evidence: &'a Evidence<'a>,
    /// Who sends to a multicast group on which port. The receivers record that as a connection with themselves, but the sender needs
    /// only the rule for the group.
    senders: BTreeSet<(&'a Peer, Option<Ports>)>,
}

impl<'p> Judge<'_, 'p> {
    fn is_affected(&self, connection: &AffectedConnection) -> bool {
        self.parties
            .of(&connection.from)
            .iter()
            .chain(self.parties.of(&connection.to))
            .any(|it| it.is_affected)
    }

    /// How many rules are held against a connection at most.
    fn effort(&self, connection: &AffectedConnection) -> usize {
        let [clients, servers] = [&connection.from, &connection.to].map(|end| self.parties.of(end));
        let rules = |parties: &[Party<'_>]| parties.iter().map(Party::rule_count).sum::<usize>();
        rules(clients) * servers.len().max(1) + rules(servers) * clients.len().max(1)
    }

    /// The connection with its verdicts, unless the change leaves it alone.
    fn judge(&self, case: &Case) -> Option<AffectedConnection> {
        let mut shifts = self.shifts(case);
        // A connection that has passed was not one between the replicas that are denied anyway.
        if case.recorded != Verdict::Denied && shifts.iter().any(|it| it.before != Verdict::Denied) {
            shifts.retain(|it| it.before != Verdict::Denied);
        }
        let worse = shifts.iter().filter(|it| it.worst > it.before).map(|it| (it.worst, it.before)).max();
        let better = || shifts.iter().filter(|it| it.best < it.before).map(|it| (it.best, it.before)).min();
        let (after, before) = worse.or_else(better)?;
        let mut connection = case.connection.clone();
        connection.before = before;
        connection.after = after;
        connection.certain = shifts.iter().all(|it| it.best == after && it.worst == after);
        connection.policies = self.refusing(case, after);
        Some(connection)
    }

    /// What the change does between each kind of client and each kind of server.
    fn shifts(&self, case: &Case) -> Vec<Shift> {
        let both = |pair: &Pair<'_, 'p>| {
            let ends = self.questions(case, pair).into_iter().map(|(party, question)| question.ask(party));
            ends.fold(Shift::default(), Shift::and)
        };
        pairs(self.parties, &case.connection, case.is_with_host).iter().map(both).collect()
    }

    /// The policies that may give the connection this verdict after the change.
    fn refusing(&self, case: &Case, verdict: Verdict) -> Vec<Name> {
        let mut names = BTreeSet::new();
        for pair in pairs(self.parties, &case.connection, case.is_with_host)
            .iter()
            .filter(|_| verdict != Verdict::Allowed)
        {
            for (party, question) in self.questions(case, pair) {
                if question.ask(party).worst == verdict {
                    names.extend(
                        party.after().without_rule(question.direction).policies.iter().map(|it| &it.name),
                    );
                }
            }
        }
        names.into_iter().take(MAX_POLICIES).cloned().collect()
    }

    /// The ends that are containers, each with the connection as it sees it.
    fn questions<'c>(&'c self, case: &Case, pair: &Pair<'c, 'p>) -> Vec<(&'c Party<'p>, Question<'c>)> {
        let [client, server] = *pair;
        let connection = &case.connection;
        let is_multicast =
            server.party.is_some() && self.senders.contains(&(&connection.from, connection.port));
        let ends = [
            (client.party.filter(|_| !is_multicast), Direction::Out, server),
            (server.party, Direction::In, client),
        ];
        let question = |direction, other: End<'c, 'p>| Question {
            direction,
            other: other.known_as,
            ports: connection.port,
            recorded: case.recorded,
            intent: self.parties.difference.after,
            resolved: &self.evidence.resolved,
        };
        ends.into_iter()
            .filter_map(|(party, direction, other)| Some((party?, question(direction, other))))
            .collect()
    }
}
