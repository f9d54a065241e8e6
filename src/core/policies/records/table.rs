//! The connection records of one workload on one node. A *summary* is a record that stands for the clients, ports or reverse
//! lookups beyond those that are recorded singly.
//!
//! Where clients, ports or reverse lookups are too many, a *summary* stands for the rest of them. A suggestion allows all that a summary
//! stands for, so what was denied or never answered must not count towards one that has passed.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::Verdict;
use overlay_api::model::{Direction, Peer, PortRange, Ports};

use super::record::{ConnectionRecord, Fate, Records, Tally, overlap};
use crate::policies::names::is_reverse;

/// After so many clients outside on one port, the rest of them count as one.
pub(in crate::policies) const MANY_CLIENTS: usize = 16;
/// After so many ports above 1023 of one peer, or so many reverse lookups, the rest of them count as one.
const MANY_PORTS: usize = 32;
const MANY_REVERSE_LOOKUPS: usize = 64;
/// How many records a table has at most.
pub(super) const MAX_RECORDS: usize = 2000;
/// How long a record is remembered, and one that was in vain.
pub(super) const MEMORY: u64 = 35 * 86_400;
const SHORT_MEMORY: u64 = 86_400;

/// The records are sorted by their [`key`]. Most workloads have few, and a B-tree would take the memory of eleven for the first.
#[derive(Debug, Default)]
pub(super) struct Table(Records);

/// What keeps the tallies of one record apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Denied,
    Unanswered,
    Passed,
}

/// What an addition has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Added {
    /// There is another record, verdict or fate.
    News,
    Counts,
    /// There was no room.
    Nothing,
}

/// Which records make room first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Worth {
    InVain,
    Doubtful,
    Needed,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&ConnectionRecord, &Tally)> + Clone {
        self.0.iter().map(|(record, tally)| (record, tally))
    }

    pub(super) fn shared(&self) -> Records {
        Arc::clone(&self.0)
    }

    /// Adds connections. Without `may_grow`, a new record must take the place of another, which is worth `expendable` at most.
    pub(super) fn add(
        &mut self,
        record: ConnectionRecord,
        mut news: Tally,
        may_grow: bool,
        expendable: Worth,
    ) -> Added {
        let record = self.with_former_name(record, &news);
        let has_replaced = self.remove_outdated(&record, &news);
        let record = self.summed_up(record, &news);
        if let Ok(index) = self.find(key(&record, &news)) {
            let (_, tally) = &mut Arc::make_mut(&mut self.0)[index];
            let before = (tally.verdict, tally.fate(&record));
            tally.add(news);
            let is_same = !has_replaced && before == (tally.verdict, tally.fate(&record));
            return if is_same { Added::Counts } else { Added::News };
        }
        let has_room = has_replaced || may_grow && self.len() < MAX_RECORDS;
        if !has_room && !self.make_room(worth(&record, &news), expendable) {
            return Added::Nothing;
        }
        news.count = news.count.max(1);
        self.put(record, news);
        Added::News
    }

    /// Notes that a connection was still open at a time. That adds no record: the flow may have outlived its other end.
    pub(super) fn keep_open(&mut self, open: &ConnectionRecord, address: Option<IpAddr>, at: u64) {
        for (record, tally) in Arc::make_mut(&mut self.0) {
            let has_port =
                record.ports.zip(open.ports).is_some_and(|(one, other)| overlap(one, other).is_some());
            if tally.verdict == Verdict::Denied || record.direction != open.direction || !has_port {
                continue;
            }
            let is_same_peer = match record.peer {
                Peer::Outside => open.is_from_outside(),
                Peer::Dns(_) | Peer::Subnet(..) => {
                    address.is_some_and(|it| tally.end.addresses.contains(&it))
                }
                _ => false,
            };
            if is_same_peer || record.peer == open.peer {
                tally.open = tally.open.max(at);
            }
        }
    }

    /// Withdraws the reports of an audit for the records that are allowed by now.
    pub(super) fn acquit(&mut self, is_allowed: impl Fn(&ConnectionRecord, &Tally) -> bool) {
        for (record, tally) in Arc::make_mut(&mut self.0) {
            if tally.verdict == Verdict::Audited && is_allowed(record, tally) {
                tally.set_verdict(Verdict::Allowed);
            }
        }
    }

    pub(super) fn forget_old(&mut self, now: u64) {
        self.retain(|record, tally| {
            let memory = if worth(record, tally) == Worth::InVain { SHORT_MEMORY } else { MEMORY };
            now < tally.last_active() + memory
        });
    }

    pub(super) fn retain(&mut self, mut keep: impl FnMut(&ConnectionRecord, &Tally) -> bool) {
        let records = Arc::make_mut(&mut self.0);
        records.retain(|(record, tally)| keep(record, tally));
        records.shrink_to_fit();
    }

    fn find(&self, wanted: (&ConnectionRecord, Group)) -> Result<usize, usize> {
        self.0.binary_search_by(|(record, tally)| key(record, tally).cmp(&wanted))
    }

    pub(super) fn put(&mut self, record: ConnectionRecord, tally: Tally) {
        let place = self.find(key(&record, &tally));
        let records = Arc::make_mut(&mut self.0);
        match place {
            Ok(index) => records[index] = (record, tally),
            Err(index) => {
                records.reserve_exact(1);
                records.insert(index, (record, tally));
            }
        }
    }

    /// An open connection may outlast the name under which it was opened.
    fn with_former_name(&self, record: ConnectionRecord, news: &Tally) -> ConnectionRecord {
        let address = news.end.addresses.first();
        let is_bare = record.direction == Direction::Out && matches!(record.peer, Peer::Subnet(..));
        let Some(address) = address.filter(|_| is_bare && news.count == 0) else { return record };
        let named = self.iter().find(|(other, tally)| {
            matches!(other.peer, Peer::Dns(_))
                && other.ports == record.ports
                && tally.end.addresses.contains(address)
        });
        named.map_or(record, |(named, _)| named.clone())
    }

    /// Removes what the news contradict, and returns whether there was any. The verdict of one replica says nothing about another.
    fn remove_outdated(&mut self, record: &ConnectionRecord, news: &Tally) -> bool {
        let before = self.len();
        if !is_summary(record) {
            let opposite = if news.verdict == Verdict::Denied { Group::Passed } else { Group::Denied };
            self.remove_if((record, opposite), |tally| {
                tally.end.container.is_none() || tally.end.container == news.end.container
            });
        }
        // 0.2.0 has recorded each address of the host as `host`, and without the address.
        if news.end.is_host && record.peer != Peer::Host && news.verdict != Verdict::Denied {
            self.remove_if(
                (&ConnectionRecord { peer: Peer::Host, ..record.clone() }, Group::Passed),
                |tally| !tally.end.is_host,
            );
        }
        self.len() != before
    }

    fn remove_if(&mut self, key: (&ConnectionRecord, Group), is_outdated: impl Fn(&Tally) -> bool) {
        if let Some(index) = self.find(key).ok().filter(|index| is_outdated(&self.0[*index].1)) {
            Arc::make_mut(&mut self.0).remove(index);
        }
    }

    /// The record itself, or the summary that it belongs to.
    fn summed_up(&self, record: ConnectionRecord, news: &Tally) -> ConnectionRecord {
        let is_known = |record: &ConnectionRecord| {
            self.find(key(record, news)).is_ok_and(|index| group(&self.0[index].1) >= group(news))
        };
        if is_known(&record) {
            return record;
        }
        let alike =
            self.iter().filter(|(other, it)| other.direction == record.direction && group(it) == group(news));
        let record =
            ConnectionRecord { ports: range_for(&record, alike.clone()).or(record.ports), ..record.clone() };
        if is_known(&record) {
            return record;
        }
        let alike = alike.filter(|(other, it)| other.ports == record.ports && it.verdict == news.verdict);
        match peer_for(&record, alike.map(|(other, _)| other)) {
            Some(peer) => ConnectionRecord { peer, ..record },
            None => record,
        }
    }

    /// Forgets the oldest of the records that are worth least, unless it is worth as much as the new one.
    fn make_room(&mut self, needed: Worth, expendable: Worth) -> bool {
        let all = self
            .iter()
            .zip(0..)
            .map(|((record, tally), index)| (worth(record, tally), tally.last_active(), index));
        let victim = all
            .min()
            .filter(|(worth, ..)| *worth == Worth::InVain || *worth < needed && *worth <= expendable);
        victim.map(|(.., index)| Arc::make_mut(&mut self.0).remove(index)).is_some()
    }
}

fn group(tally: &Tally) -> Group {
    match tally.verdict {
        Verdict::Denied => Group::Denied,
        _ if tally.is_answered() => Group::Passed,
        _ => Group::Unanswered,
    }
}

/// A single record keeps its tally when its answer comes.
fn key<'a>(record: &'a ConnectionRecord, tally: &Tally) -> (&'a ConnectionRecord, Group) {
    match group(tally) {
        Group::Unanswered if !is_summary(record) => (record, Group::Passed),
        group => (record, group),
    }
}

fn is_summary(record: &ConnectionRecord) -> bool {
    record.peer == Peer::Outside || record.has_range() || record.has_wildcard()
}

/// Refused datagrams are kept as long as unanswered ones, because they tell a port scan from one-way traffic.
pub(super) fn worth(record: &ConnectionRecord, tally: &Tally) -> Worth {
    match (tally.fate(record), record.ports.map(Ports::protocol)) {
        (Fate::Failed, Some(Ports::UDP)) | (Fate::OneWay, _) | (Fate::Answered, None) => Worth::Doubtful,
        (Fate::Denied | Fate::Failed, _) => Worth::InVain,
        (Fate::Answered, _) => Worth::Needed,
    }
}

/// FTP, RTP and scanners use a new port each time, and so do the answers to a multicast. Clients outside count together.
fn range_for<'a>(
    record: &ConnectionRecord,
    alike: impl Iterator<Item = (&'a ConnectionRecord, &'a Tally)>,
) -> Option<Ports> {
    let ports = record.ports?;
    let is_of_peer = |other: &&ConnectionRecord| {
        other.peer == record.peer || other.is_from_outside() && record.is_from_outside()
    };
    let known =
        BTreeSet::from_iter(alike.map(|(other, _)| other).filter(is_of_peer).filter_map(|it| it.ports));
    let may_be_answer = ports.protocol() == Ports::UDP && matches!(record.peer, Peer::Containers(_));
    let ephemeral = may_be_answer.then_some((PortRange::EPHEMERAL, 1));
    ephemeral.into_iter().chain([(PortRange::UNPRIVILEGED, MANY_PORTS)]).find_map(|(range, many)| {
        let range = Ports::new(ports.protocol(), Some(range));
        let is_in = |it: &&Ports| overlap(**it, range) == Some(**it);
        (is_in(&&ports) && !known.contains(&ports) && known.iter().filter(is_in).count() >= many)
            .then_some(range)
    })
}

/// A public server has any number of clients, and may ask for the name of each.
fn peer_for<'a>(
    record: &ConnectionRecord,
    alike: impl Iterator<Item = &'a ConnectionRecord>,
) -> Option<Peer> {
    if record.is_from_outside() {
        return (alike.filter(|it| it.is_from_outside()).count() >= MANY_CLIENTS).then_some(Peer::Outside);
    }
    let wildcard = reverse_wildcard(record)?;
    let count = alike.filter(|it| reverse_wildcard(it) == Some(wildcard)).count();
    wildcard.parse().ok().filter(|_| count >= MANY_REVERSE_LOOKUPS).map(Peer::Dns)
}

fn reverse_wildcard(record: &ConnectionRecord) -> Option<&'static str> {
    let Peer::Dns(name) = &record.peer else { return None };
    let wildcard = if name.as_str().ends_with(".ip6.arpa") { "*.ip6.arpa" } else { "*.in-addr.arpa" };
    (record.ports.is_none() && is_reverse(name.as_str())).then_some(wildcard)
}
