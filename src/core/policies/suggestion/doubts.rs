//! Words what a suggestion leaves out, and what its reader should check.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Direction, Peer, Ports, Seconds, Selector};
use overlay_api::text::list;

use super::needs::Needs;
use crate::cluster::intent::Intent;
use crate::policies::identity::Identity;
use crate::policies::names::is_opened_by_name;
use crate::policies::records::ConnectionRecord;

/// A shorter time gets a warning, in seconds.
const SHORT_PERIOD: u64 = 86_400;
/// How many items a warning lists.
const MAX_LISTED: usize = 10;
/// So many ports above 1023 of one peer, each used once, look as if they were chosen anew for each connection.
const MIN_CHANGING_PORTS: usize = 3;

/// The warnings that pass, and so stand beside the manifest. `period` is how long the containers have been watched.
pub(super) fn of(
    needs: &BTreeMap<Selector, Needs>,
    period: u64,
    intent: &Intent,
) -> impl Iterator<Item = String> {
    let records = |choose: &dyn Fn(&Needs) -> Vec<&ConnectionRecord>| {
        listed(
            needs.iter().flat_map(|(own, needs)| choose(needs).into_iter().map(move |it| describe(own, it))),
        )
    };
    let new = records(&|workload| {
        workload.allowed.iter().filter(|(_, was_audited)| **was_audited).map(|(record, _)| record).collect()
    });
    let listed_clients = records(&|it| it.allowed.keys().filter(|record| is_single_client(record)).collect());
    let one_way =
        records(&|it| it.one_way.iter().filter(|record| it.allowed.contains_key(*record)).collect());
    let failed = records(&|it| it.failed.iter().filter(|record| !it.allows(record)).collect());
    let denied = records(&|it| it.denied.iter().filter(|record| !it.allows(record)).collect());
    let silent = listed(needs.iter().filter(|(_, it)| it.allowed.is_empty()).map(|(own, _)| own.to_string()));
    let allowed = needs.values().flat_map(|it| it.allowed.keys());
    let unnamed = listed(allowed.filter(|it| could_have_name(it, intent)).map(|it| it.peer.to_string()));
    let changing = records(&changing_ports);
    let doubts = [
        (period < SHORT_PERIOD).then(|| {
            format!("{} may be too short for backups and other rare jobs; --mode audit only reports what is missing", duration(period))
        }),
        new.map(|it| format!("the rules marked NEW allow what an audit has reported: {it}; remove those that you do not want")),
        listed_clients.map(|it| format!("only the clients that were seen get in: {it}; for a public port, write `from: outside`")),
        changing.map(|it| format!("these ports were used only once: {it}; if they change, as in passive FTP, write the server's range in their place")),
        one_way.map(|it| format!("these datagrams get rules, although nobody has answered them: {it}")),
        failed.map(|it| format!("these get no rule, because they were refused or not answered: {it}")),
        denied.map(|it| format!("these get no rule, because policies deny them: {it}")),
        silent.map(|it| format!("no connection was seen of {it}, which will have none")),
        unnamed.map(|address| {
            format!("no name is known for {address}; if a container has looked one up before it was watched, restart it and ask again")
        }),
    ];
    doubts.into_iter().flatten()
}

fn changing_ports(needs: &Needs) -> Vec<&ConnectionRecord> {
    let mut by_peer = BTreeMap::<_, Vec<_>>::new();
    for record in needs.allowed.keys().filter(|it| !it.has_range() && !needs.repeated.contains(*it)) {
        if record.ports.and_then(Ports::range).is_some_and(|range| range.first() > 1023) {
            by_peer.entry((record.direction, &record.peer)).or_default().push(record);
        }
    }
    by_peer.into_values().filter(|records| records.len() >= MIN_CHANGING_PORTS).flatten().collect()
}

/// What has passed, and what no rule of a workload can express.
pub(super) fn gaps<'a>(own: &'a Selector, needs: &'a Needs) -> impl Iterator<Item = String> + 'a {
    needs.inexpressible.iter().map(move |record| {
        let cause = match &record.peer {
            Peer::Outside if record.ports.is_some_and(|it| it.range().is_some()) => {
                "it has more clients than are listed, and `outside` would also let in those that were denied"
            }
            Peer::Dns(_) if record.has_wildcard() => {
                "that is the very name, and a rule would mean all names below it"
            }
            Peer::Containers(other) if other.terms().next().is_none() => {
                "the container has no name for a selector"
            }
            _ => "a rule would also allow other ports or clients",
        };
        format!("no rule can express {}: {cause}", describe(own, record))
    })
}

/// The running containers that a selector matches, and of whose workloads no node has sent a record.
pub(super) fn unreported<'a>(
    selector: &Selector,
    reported: impl Iterator<Item = &'a Identity>,
    running: &[Identity],
) -> Option<String> {
    let reported = BTreeSet::from_iter(reported.map(Identity::workload));
    let matching = running.iter().filter(|it| it.matches(selector) == Some(true)).map(Identity::workload);
    let missing = listed(matching.filter(|it| !reported.contains(it)).map(|it| it.to_string()))?;
    Some(format!(
        "no node has sent the connections of {missing}, which these policies would close; ask again when all nodes answer"
    ))
}

fn listed(items: impl Iterator<Item = String>) -> Option<String> {
    let items = Vec::from_iter(BTreeSet::from_iter(items));
    (!items.is_empty()).then(|| list(&items, MAX_LISTED))
}

/// Both ends of a connection get the same text. A name has no `dns:`, so that nobody takes it for a rule.
fn describe(own: &Selector, ConnectionRecord { direction, peer, ports }: &ConnectionRecord) -> String {
    let peer = if let Peer::Dns(name) = peer { name.as_str().to_owned() } else { peer.to_string() };
    let ports = ports.map_or_else(|| "lookup".to_owned(), |ports| format!("port {ports}"));
    match direction {
        Direction::Out => format!("{own} -> {peer} {ports}"),
        Direction::In => format!("{peer} -> {own} {ports}"),
    }
}

fn is_single_client(record: &ConnectionRecord) -> bool {
    record.direction == Direction::In && is_address(&record.peer)
}

/// No name opens some addresses, such as those of nodes.
fn could_have_name(record: &ConnectionRecord, intent: &Intent) -> bool {
    record.direction == Direction::Out
        && is_address(&record.peer)
        && matches!(record.peer, Peer::Subnet(net, _) if is_opened_by_name(net.addr(), intent))
}

fn is_address(peer: &Peer) -> bool {
    matches!(peer, Peer::Subnet(net, _) if net.prefix_len() == net.max_prefix_len())
}

/// Seconds matter only in a short time.
fn duration(seconds: u64) -> Seconds {
    Seconds(u32::try_from(if seconds > 600 { seconds / 60 * 60 } else { seconds }).unwrap_or(u32::MAX))
}
