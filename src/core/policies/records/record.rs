//! The records that nodes store and send. Old stored ones lack the fields that have a default.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::Verdict;
use overlay_api::model::{Direction, Peer, PortRange, Ports};
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::policies::identity::Identity;
use crate::policies::selection::is_group;

const MINUTE: u64 = 60;
/// A refusal counts until datagrams have gone on for so long without another one. Linux sends one a second.
const REFUSAL_LASTS: u64 = 5;
/// How many addresses of its other end a record keeps.
const MAX_ADDRESSES: usize = 8;

/// What one node has recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectionReport {
    #[serde(deserialize_with = "read_shared")]
    pub(in crate::policies) containers: Vec<Watched>,
    /// The connections that are missing in it.
    pub lost: u64,
}

/// A container with its replicas on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::policies) struct Watched {
    pub(in crate::policies) identity: Arc<Identity>,
    pub(in crate::policies) since: u64,
    /// A record may come several times. What has passed comes last.
    #[serde(rename = "talks")]
    pub(in crate::policies) records: Records,
    /// The names that it has looked up and that no rule can spell, such as `*.example.com` itself, each with the last time.
    #[serde(default)]
    pub(in crate::policies) odd_names: BTreeMap<String, u64>,
}

/// The records of one workload. A report shares them with the ledger, until that changes them.
pub(super) type Records = Arc<Vec<(ConnectionRecord, Tally)>>;

/// The connections of a container with one peer on one port. A `Tally` counts them.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ConnectionRecord {
    /// Who opens them.
    pub direction: Direction,
    /// The other end. [`Peer::Outside`] stands for clients whose addresses were not kept.
    pub peer: Peer,
    /// The server's port; `None` for the lookups of a name.
    pub ports: Option<Ports>,
}

/// What is known of the connections of a record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::policies) struct Tally {
    pub(super) verdict: Verdict,
    pub(in crate::policies) count: u64,
    /// When the first was opened, if that was before the latest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) first: Option<u64>,
    /// When the latest was opened.
    pub(super) last: u64,
    /// The counts in the minute of `last`, and in the one before.
    minutes: [u64; 2],
    /// When one was last found to be still open.
    #[serde(default)]
    pub(super) open: u64,
    #[serde(default)]
    answer: Answer,
    /// Whether an audit has ever reported one.
    #[serde(default)]
    was_audited: bool,
    #[serde(default)]
    pub(in crate::policies) end: End,
}

/// Whether the server has answered.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Answer {
    /// It has at least once, or the record does not tell.
    #[default]
    Given,
    Missing,
    /// It never has, and an ICMP error has come at this time.
    Refused(u64),
}

/// What rules can ask of the other end, beyond its name as a peer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::policies) struct End {
    /// The latest replica, if it is a container.
    pub(in crate::policies) container: Option<Arc<Identity>>,
    /// The latest comes first.
    pub(in crate::policies) addresses: Vec<IpAddr>,
    /// Whether it is the container's own host.
    pub(in crate::policies) is_host: bool,
}

/// What has become of the connections of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::policies) enum Fate {
    /// A policy has dropped them.
    Denied,
    /// They were refused, or have not got the answer that they need.
    Failed,
    /// They are datagrams that nobody has answered or refused, as those of syslog.
    OneWay,
    Answered,
}

/// The containers at the other ends of records, each with its name as a peer. Both take several times the memory of a record, so
/// all records share one copy.
#[derive(Debug, Default)]
pub(super) struct SharedEnds(BTreeMap<Arc<Identity>, Peer>);

impl SharedEnds {
    /// Lets a record use the shared copy of its other end. Returns the size of that, if it is new.
    pub(super) fn share(&mut self, record: &mut ConnectionRecord, tally: &mut Tally) -> usize {
        let Some(container) = &mut tally.end.container else { return 0 };
        let Some((shared, peer)) = self.0.get_key_value(container) else {
            self.0.insert(Arc::clone(container), record.peer.clone());
            return container.size();
        };
        *container = Arc::clone(shared);
        if record.peer == *peer {
            record.peer = peer.clone();
        }
        0
    }

    /// Forgets those that nothing else has, and returns the size of the rest.
    pub(super) fn prune(&mut self) -> usize {
        self.0.retain(|identity, _| Arc::strong_count(identity) > 1);
        self.0.keys().map(|identity| identity.size()).sum()
    }
}

/// Shares the ends of each workload's records before it reads the next workload, so that the copies never exist all at once.
fn read_shared<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Watched>, D::Error> {
    deserializer.deserialize_seq(SharedEnds::default())
}

impl<'de> Visitor<'de> for SharedEnds {
    type Value = Vec<Watched>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list of containers")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut all = Vec::new();
        while let Some(mut watched) = list.next_element::<Watched>()? {
            let records = Arc::make_mut(&mut watched.records);
            records.shrink_to_fit();
            for (record, tally) in records {
                self.share(record, tally);
            }
            all.push(watched);
        }
        Ok(all)
    }
}

impl ConnectionRecord {
    /// An estimate of the bytes that it takes in the store. In memory, it takes fewer, beside its [shared end](SharedEnds).
    pub(super) fn size(&self, Tally { end, .. }: &Tally) -> usize {
        let addresses: usize = end.addresses.iter().map(|it| if it.is_ipv4() { 18 } else { 42 }).sum();
        let other = match &self.peer {
            Peer::Dns(name) => name.as_str().len(),
            _ => end.container.as_ref().map_or(0, |it| 100 + 2 * it.text_size()),
        };
        250 + addresses + other
    }

    /// Whether its client is no endpoint, and is known by its address or not at all.
    pub(in crate::policies) const fn is_from_outside(&self) -> bool {
        matches!((self.direction, &self.peer), (Direction::In, Peer::Outside | Peer::Subnet(..)))
    }

    /// Whether it stands for many ports.
    pub(in crate::policies) fn has_range(&self) -> bool {
        self.ports.and_then(Ports::range).is_some_and(|range| range.first() != range.last())
    }

    /// Whether it stands for many names.
    pub(in crate::policies) fn has_wildcard(&self) -> bool {
        matches!(&self.peer, Peer::Dns(pattern) if pattern.as_str().starts_with('*'))
    }

    /// The members of a group answer a ping from their own addresses.
    fn needs_answer(&self) -> bool {
        let is_to_group = matches!(self.peer, Peer::Subnet(net, _) if is_group(net));
        !is_to_group && self.ports.is_some_and(|it| matches!(it.protocol(), Ports::TCP | Ports::ICMP))
    }
}

impl Tally {
    /// Connections that have just been opened.
    pub(super) const fn new(verdict: Verdict, count: u64, answer: Answer, end: End, now: u64) -> Self {
        Self {
            verdict,
            count,
            first: None,
            last: now,
            minutes: [count, 0],
            open: 0,
            answer,
            was_audited: false,
            end,
        }
    }

    /// Adds later connections. Only those with the latest verdict are counted.
    pub(super) fn add(&mut self, later: Self) {
        if self.verdict != later.verdict {
            self.set_verdict(later.verdict);
            self.count = 0;
            self.minutes = [0, 0];
        }
        let [this, before] = self.minutes_at(later.last);
        self.minutes = [this + later.count, before];
        self.count = (self.count + later.count).max(1);
        self.first.get_or_insert(self.last);
        self.last = later.last;
        if self.answer != Answer::Given && later.answer != Answer::Missing {
            self.answer = later.answer;
        }
        let earlier = std::mem::replace(&mut self.end, later.end).addresses;
        let addresses = &mut self.end.addresses;
        let latest = addresses.first().copied();
        addresses.extend(earlier.into_iter().filter(|it| Some(*it) != latest).take(MAX_ADDRESSES - 1));
    }

    pub(super) fn set_verdict(&mut self, verdict: Verdict) {
        self.was_audited = self.was_audited();
        self.verdict = verdict;
    }

    pub(in crate::policies) fn was_audited(&self) -> bool {
        self.was_audited || self.verdict == Verdict::Audited
    }

    pub(in crate::policies) fn is_answered(&self) -> bool {
        self.answer == Answer::Given
    }

    pub(super) fn last_active(&self) -> u64 {
        self.last.max(self.open)
    }

    pub(in crate::policies) fn fate(&self, record: &ConnectionRecord) -> Fate {
        match self.answer {
            _ if self.verdict == Verdict::Denied => Fate::Denied,
            Answer::Given => Fate::Answered,
            Answer::Refused(at) if self.last_active().saturating_sub(at) <= REFUSAL_LASTS => Fate::Failed,
            _ if record.needs_answer() => Fate::Failed,
            _ => Fate::OneWay,
        }
    }

    const fn minutes_at(&self, now: u64) -> [u64; 2] {
        match (now / MINUTE).saturating_sub(self.last / MINUTE) {
            0 => self.minutes,
            1 => [0, self.minutes[0]],
            _ => [0, 0],
        }
    }

    /// The count of the last 60 seconds, if that of the minute before was even.
    pub(super) fn per_minute(&self, now: u64) -> f64 {
        let [this, last] = self.minutes_at(now);
        this as f64 + (last.saturating_mul(MINUTE - now % MINUTE) / MINUTE) as f64
    }
}

/// The ports that are among both.
pub(in crate::policies) fn overlap(one: Ports, other: Ports) -> Option<Ports> {
    let range = match (one.range(), other.range()) {
        (Some(one), Some(other)) => {
            Some(PortRange::new(one.first().max(other.first()), one.last().min(other.last())).ok()?)
        }
        (one, other) => one.or(other),
    };
    (one.protocol() == other.protocol()).then(|| Ports::new(one.protocol(), range))
}
