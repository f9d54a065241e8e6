//! Who has talked to whom. Each node records that for its own containers, as long as a policy selects them. Times are in seconds since
//! the Unix epoch.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Direction, Peer, PortRange, Ports, Selector, SelectorKey};
use overlay_api::{Connection, Verdict};
use serde::{Deserialize, Serialize};

use super::identity::Identity;
use super::selection::Selection;
use crate::cluster::intent::Intent;

/// How many talks a node records of one container and its replicas, and of all.
const MAX_OF_CONTAINER: usize = 2000;
const MAX_OF_NODE: usize = 20_000;
/// After so many ports above 1023 of one peer, the rest of them count as one.
const MANY_PORTS: usize = 32;
/// How long a talk is remembered, and a denied one.
const MEMORY: u64 = 35 * 86_400;
const DENIED_MEMORY: u64 = 86_400;
const MINUTE: u64 = 60;

/// The connections of a container with one peer on one port.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Talk {
    /// Who opens them.
    pub direction: Direction,
    /// The other end.
    pub peer: Peer,
    /// The server's port; `None` for the lookups of a name.
    pub ports: Option<Ports>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Tally {
    pub(super) verdict: Verdict,
    pub(super) count: u64,
    last: u64,
    /// The counts in the minute of `last`, and in the one before.
    minutes: [u64; 2],
}

/// What one node has recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TalkReport {
    pub(super) containers: Vec<Watched>,
    /// The connections that are missing in it.
    pub lost: u64,
}

/// A container with its replicas on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Watched {
    pub(super) identity: Identity,
    pub(super) since: u64,
    pub(super) talks: Vec<(Talk, Tally)>,
}

/// Records the talks of one node's containers.
#[derive(Debug, Default)]
pub struct TalkLedger {
    containers: BTreeMap<Identity, Record>,
    lost: u64,
    /// Whether it has other containers, talks or verdicts than when it was last taken, and whether it has other counts.
    has_news: bool,
    has_new_counts: bool,
}

#[derive(Debug)]
struct Record {
    since: u64,
    talks: BTreeMap<Talk, Tally>,
}

impl TalkLedger {
    /// Follows the policies, and forgets what is old. `running` are this node's containers.
    pub fn follow(&mut self, intent: &Intent, running: impl Iterator<Item = Identity>, now: u64) {
        let names = names_in_use(intent);
        let is_watched = |identity: &Identity| Selection::of(identity, intent).is_watched();
        let running: BTreeSet<_> =
            running.filter(is_watched).map(|it| it.without_own_names(&names)).collect();
        let before = self.containers.len();
        self.containers.retain(|identity, record| {
            record.talks.retain(|_, it| {
                now < it.last + if it.verdict == Verdict::Denied { DENIED_MEMORY } else { MEMORY }
            });
            running.contains(identity) || !record.talks.is_empty() && is_watched(identity)
        });
        let kept = self.containers.len();
        if kept == 0 {
            self.lost = 0;
        }
        for identity in running {
            self.containers.entry(identity).or_insert_with(|| Record { since: now, talks: BTreeMap::new() });
        }
        self.has_news |= kept != before || kept != self.containers.len();
    }

    /// Counts connections of a container.
    pub fn add(
        &mut self,
        intent: &Intent,
        container: Identity,
        talk: Talk,
        (verdict, count): (Verdict, u64),
        now: u64,
    ) {
        let has_room = self.containers.values().map(|it| it.talks.len()).sum::<usize>() < MAX_OF_NODE;
        let identity = container.without_own_names(&names_in_use(intent));
        let talks = &mut self
            .containers
            .entry(identity)
            .or_insert_with(|| Record { since: now, talks: BTreeMap::new() })
            .talks;
        let talk = with_few_ports(talk, talks);
        let is_new = !talks.contains_key(&talk);
        if is_new && (!has_room || talks.len() >= MAX_OF_CONTAINER) && !forget_a_denied_one(talks) {
            return self.add_lost(count);
        }
        let tally = talks.entry(talk).or_default();
        let is_news = is_new || tally.verdict != verdict;
        if is_news {
            *tally = Tally::default();
        }
        let [this, last] = tally.minutes_at(now);
        *tally =
            Tally { verdict, count: (tally.count + count).max(1), last: now, minutes: [this + count, last] };
        self.has_news |= is_news;
        self.has_new_counts = true;
    }

    /// Counts connections of which an end is not known.
    pub const fn add_lost(&mut self, count: u64) {
        self.lost += count;
    }

    /// All records, if they have changed since they were last taken: `for_news` if they have a new kind of entry, and `for_counts` if
    /// only numbers differ.
    pub fn take_changed(&mut self, for_news: bool, for_counts: bool) -> Option<TalkReport> {
        (self.has_news && for_news || self.has_new_counts && for_counts).then(|| {
            (self.has_news, self.has_new_counts) = (false, false);
            self.report(&Selector::default())
        })
    }

    /// The records of the containers that a selector matches.
    pub fn report(&self, selector: &Selector) -> TalkReport {
        let chosen = self.containers.iter().filter(|(identity, _)| identity.matches(selector) == Some(true));
        let watched = |(identity, record): (&Identity, &Record)| Watched {
            identity: identity.clone(),
            since: record.since,
            talks: record.talks.clone().into_iter().collect(),
        };
        TalkReport { containers: chosen.map(watched).collect(), lost: self.lost }
    }
}

impl From<TalkReport> for TalkLedger {
    fn from(TalkReport { containers, lost }: TalkReport) -> Self {
        let record =
            |it: Watched| (it.identity, Record { since: it.since, talks: it.talks.into_iter().collect() });
        Self { containers: containers.into_iter().map(record).collect(), lost, ..Self::default() }
    }
}

impl Tally {
    const fn minutes_at(&self, now: u64) -> [u64; 2] {
        match (now / MINUTE).saturating_sub(self.last / MINUTE) {
            0 => self.minutes,
            1 => [0, self.minutes[0]],
            _ => [0, 0],
        }
    }

    /// The count of the last 60 seconds, if that of the minute before was even.
    fn per_minute(&self, now: u64) -> f64 {
        let [this, last] = self.minutes_at(now);
        this as f64 + (last.saturating_mul(MINUTE - now % MINUTE) / MINUTE) as f64
    }
}

fn names_in_use(intent: &Intent) -> BTreeSet<&String> {
    let terms = intent.policies.values().flat_map(|policy| policy.selector.terms());
    terms.filter(|term| term.key == SelectorKey::Name).flat_map(|term| &term.values).collect()
}

/// FTP, RTP and scanners use a new port each time, and so do the answers to a multicast.
fn with_few_ports(talk: Talk, known: &BTreeMap<Talk, Tally>) -> Talk {
    let Some(ports) = talk.ports.filter(|_| !known.contains_key(&talk)) else { return talk };
    let of_peer = known.range(Talk { ports: None, ..talk.clone() }..).map(|(other, _)| other);
    let of_peer = of_peer.take_while(|other| (other.direction, &other.peer) == (talk.direction, &talk.peer));
    let has_many = |(range, many): &(PortRange, usize)| {
        let is_in = |it: &Ports| {
            it.protocol() == ports.protocol() && it.range().is_some_and(|it| range.contains(it.first()))
        };
        is_in(&ports) && of_peer.clone().filter_map(|other| other.ports).filter(is_in).count() >= *many
    };
    let may_be_answer = ports.protocol() == Ports::UDP && matches!(talk.peer, Peer::Containers(_));
    let mut ranges = may_be_answer
        .then_some((PortRange::EPHEMERAL, 1))
        .into_iter()
        .chain([(PortRange::UNPRIVILEGED, MANY_PORTS)]);
    match ranges.find(has_many) {
        Some((range, _)) => Talk { ports: Some(Ports::new(ports.protocol(), Some(range))), ..talk },
        None => talk,
    }
}

fn forget_a_denied_one(talks: &mut BTreeMap<Talk, Tally>) -> bool {
    let oldest = talks.iter().filter(|(_, it)| it.verdict == Verdict::Denied).min_by_key(|(_, it)| it.last);
    oldest.map(|(talk, _)| talk.clone()).is_some_and(|talk| talks.remove(&talk).is_some())
}

/// Adds the reports of the nodes up. A connection that both of its ends have counted counts once.
pub fn merge(reports: &[TalkReport], now: u64) -> Vec<Connection> {
    let mut ends: BTreeMap<_, Connection> = BTreeMap::new();
    for Watched { identity, talks, .. } in reports.iter().flat_map(|report| &report.containers) {
        let own = Peer::Containers(identity.workload());
        for (Talk { direction, peer, ports }, tally) in talks {
            let (from, to) = if *direction == Direction::Out { (&own, peer) } else { (peer, &own) };
            let new = || Connection::new(from.clone(), to.clone(), *ports);
            let sum = ends.entry((from.clone(), to.clone(), *ports, *direction)).or_insert_with(new);
            (sum.last_seen, sum.verdict) = (sum.last_seen, sum.verdict).max((tally.last, tally.verdict));
            (sum.count, sum.per_minute) =
                (sum.count.saturating_add(tally.count), sum.per_minute + tally.per_minute(now));
        }
    }
    let mut all = Vec::from_iter(ends.into_values());
    all.dedup_by(|server, client| {
        let is_same = (&server.from, &server.to, server.port) == (&client.from, &client.to, client.port);
        if is_same {
            (client.verdict, client.count) =
                (client.verdict.max(server.verdict), client.count.max(server.count));
            client.per_minute = client.per_minute.max(server.per_minute);
            client.last_seen = client.last_seen.max(server.last_seen);
        }
        is_same
    });
    // The lookups of a name come before its connections, and say no more than these.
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
