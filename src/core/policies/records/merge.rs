//! Adds the records of all nodes up, as `overlayctl connections` and the dashboard show them.

use std::collections::BTreeSet;

use overlay_api::model::{Direction, Peer, Ports};
use overlay_api::{Connection, Verdict};

use super::record::{ConnectionReport, Fate};
use super::seen::{Seen, seen};

/// Adds the reports of the nodes up. A connection that both of its ends have counted counts once. The clients outside of one port are
/// one connection for each verdict.
pub fn merge(reports: &[ConnectionReport], now: u64) -> Vec<Connection> {
    // The records of one container follow each other, and share its name.
    let seen = seen(reports);
    let mut keyed = Vec::with_capacity(seen.len());
    for records in seen.chunk_by(|one, other| one.container == other.container) {
        let own = Peer::Containers(records[0].container.workload());
        keyed.extend(records.iter().map(|it| (own.clone(), it)));
    }
    keyed.sort_unstable_by(|one, other| key(one).cmp(&key(other)));
    let mut all = Vec::from_iter(keyed.chunk_by(|one, other| key(one) == key(other)).map(|same| {
        let (from, to, port, ..) = key(&same[0]);
        let records = Vec::from_iter(same.iter().map(|(_, it)| **it));
        sum(Connection::new(from.clone(), to.clone(), port), &records, now)
    }));
    all.dedup_by(|server, client| {
        let is_same = client.from != Peer::Outside
            && (&server.from, &server.to, server.port) == (&client.from, &client.to, client.port);
        if is_same {
            client.verdict = client.verdict.max(server.verdict);
            client.count = client.count.max(server.count);
            client.per_minute = client.per_minute.max(server.per_minute);
            client.last_seen = client.last_seen.max(server.last_seen);
            client.is_unanswered &= server.is_unanswered;
        }
        is_same
    });
    without_plain_lookups(all)
}

/// A line for each name that a workload has looked up, and that no rule can spell.
pub fn odd_name_warnings(reports: &[ConnectionReport]) -> BTreeSet<String> {
    let containers = reports.iter().flat_map(|report| &report.containers);
    let names = containers.flat_map(|it| it.odd_names.keys().map(|name| (it.identity.workload(), name)));
    names
        .map(|(workload, name)| {
            format!("no rule can allow {workload} to look up the very name {name:?} alone")
        })
        .collect()
}

/// The client, the server, and what else keeps records apart. `own` is the name of the record's container.
fn key<'a>(
    (own, seen): &'a (Peer, &Seen<'_>),
) -> (&'a Peer, &'a Peer, Option<Ports>, Option<Verdict>, Direction) {
    let Seen { record, tally, .. } = seen;
    let (client, server, apart) = match record.direction {
        _ if record.is_from_outside() => (&Peer::Outside, own, Some(tally.verdict)),
        Direction::In => (&record.peer, own, None),
        Direction::Out => (own, &record.peer, None),
    };
    (client, server, record.ports, apart, record.direction)
}

fn sum(mut sum: Connection, records: &[Seen<'_>], now: u64) -> Connection {
    for Seen { tally, .. } in records {
        if (tally.last, tally.verdict) > (sum.last_seen, sum.verdict) {
            sum.last_seen = tally.last;
            sum.verdict = tally.verdict;
        }
        sum.count = sum.count.saturating_add(tally.count);
        sum.per_minute += tally.per_minute(now);
    }
    sum.is_unanswered = records.iter().all(|it| it.tally.fate(it.record) == Fate::Failed);
    let clients = records.iter().filter(|it| it.record.is_from_outside()).map(|it| it.record.peer.clone());
    sum.clients = Vec::from_iter(BTreeSet::from_iter(clients));
    sum.clients.sort_by_key(|client| *client == Peer::Outside);
    sum
}

/// The lookups of a name come before its connections, and say no more than these.
fn without_plain_lookups(all: Vec<Connection>) -> Vec<Connection> {
    let is_plain_lookup = |pair: &[Connection]| match pair {
        [lookup, next] => {
            lookup.port.is_none()
                && (&lookup.from, &lookup.to) == (&next.from, &next.to)
                && lookup.verdict <= next.verdict
        }
        _ => false,
    };
    let hidden = Vec::from_iter(all.windows(2).map(is_plain_lookup));
    all.into_iter()
        .zip(hidden.into_iter().chain([false]))
        .filter(|(_, is_hidden)| !is_hidden)
        .map(|(it, _)| it)
        .collect()
}
