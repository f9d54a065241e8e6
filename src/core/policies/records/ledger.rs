//! The records of one node.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::Verdict;
use overlay_api::model::{Direction, Peer, Selector, SelectorKey};

use super::record::{Answer, ConnectionRecord, ConnectionReport, End, Tally, Watched};
use super::seen::Seen;
use super::sighting::Sighting;
use super::table::{Added, MEMORY, Table};
use crate::cluster::intent::Intent;
use crate::policies::identity::Identity;
use crate::policies::names::exact_name;
use crate::policies::selection::Selection;

/// How many records a node keeps of all its containers.
const MAX_RECORDS: usize = 20_000;
/// How many names that no rule can spell it records of one workload.
const MAX_ODD_NAMES: usize = 8;

/// Keeps the connection records of one node's containers.
#[derive(Debug, Default)]
pub struct ConnectionLedger {
    containers: BTreeMap<Identity, Workload>,
    lost: u64,
    /// Whether it has other containers, records or verdicts than when it was last taken, and whether it has other counts.
    has_news: bool,
    has_new_counts: bool,
}

/// What is known of a container and its replicas on this node. [`Watched`] is the form that is stored and sent.
#[derive(Debug)]
struct Workload {
    since: u64,
    records: Table,
    odd_names: BTreeMap<String, u64>,
}

impl ConnectionLedger {
    /// Follows the policies, and forgets what is old. `running` are this node's containers.
    pub fn follow(&mut self, intent: &Intent, running: impl Iterator<Item = Identity>, now: u64) {
        let names = names_in_use(intent);
        let is_watched = |identity: &Identity| Selection::of(identity, intent).is_watched();
        let running: BTreeSet<_> =
            running.filter(is_watched).map(|it| it.without_own_names(&names)).collect();
        let before = self.containers.len();
        self.containers.retain(|identity, workload| {
            let selection = Selection::of(identity, intent);
            workload.odd_names.retain(|_, last| now < *last + MEMORY);
            workload.records.forget_old(now);
            workload.records.acquit(|record, tally| {
                Seen::new(identity, record, tally).judge(&selection) == Some(Verdict::Allowed)
            });
            running.contains(identity) || !workload.records.is_empty() && selection.is_watched()
        });
        let kept = self.containers.len();
        if kept == 0 {
            self.lost = 0;
        }
        for identity in running {
            self.containers.entry(identity).or_insert_with(|| Workload::new(now));
        }
        self.has_news |= kept != before || kept != self.containers.len();
    }

    /// Counts connections of a container.
    pub fn add(&mut self, intent: &Intent, container: &Identity, sighting: &Sighting<'_>, now: u64) {
        self.count(intent, container, sighting.record(intent), sighting.tally(now));
    }

    /// Counts a lookup of a name in lower case, as the container has asked for it.
    pub fn add_lookup(
        &mut self,
        intent: &Intent,
        container: &Identity,
        name: &str,
        verdict: Verdict,
        now: u64,
    ) {
        if let Some(name) = exact_name(name) {
            let record = ConnectionRecord { direction: Direction::Out, peer: Peer::Dns(name), ports: None };
            return self.count(
                intent,
                container,
                record,
                Tally::new(verdict, 1, Answer::Given, End::default(), now),
            );
        }
        let names = &mut self.workload(intent, container, now).odd_names;
        if let Some(last) = names.get_mut(name) {
            *last = now;
        } else if verdict != Verdict::Denied && names.len() < MAX_ODD_NAMES {
            names.insert(name.to_owned(), now);
            self.has_news = true;
        }
    }

    /// Notes that a connection was still open at a time, so that its record is not forgotten.
    pub fn keep_open(&mut self, intent: &Intent, container: &Identity, sighting: &Sighting<'_>, at: u64) {
        let identity = container.clone().without_own_names(&names_in_use(intent));
        if let Some(workload) = self.containers.get_mut(&identity) {
            workload.records.keep_open(&sighting.record(intent), sighting.address(), at);
            self.has_new_counts = true;
        }
    }

    /// Counts connections of which an end is not known.
    pub const fn add_lost(&mut self, count: u64) {
        self.lost += count;
    }

    /// All records, if they have changed since they were last taken: `for_news` if they have a new kind of entry, and `for_counts` if
    /// only numbers differ.
    pub fn take_changed(&mut self, for_news: bool, for_counts: bool) -> Option<ConnectionReport> {
        (self.has_news && for_news || self.has_new_counts && for_counts).then(|| {
            self.has_news = false;
            self.has_new_counts = false;
            self.report(&Selector::default())
        })
    }

    /// Whether it has changed in more than its counts since [`ConnectionLedger::take_changed`].
    pub const fn has_news(&self) -> bool {
        self.has_news
    }

    /// The records of the containers that a selector matches.
    pub fn report(&self, selector: &Selector) -> ConnectionReport {
        let chosen = self.containers.iter().filter(|(identity, _)| identity.matches(selector) == Some(true));
        let watched = |(identity, workload): (&Identity, &Workload)| Watched {
            identity: identity.clone(),
            since: workload.since,
            records: workload.records.iter().map(|(record, tally)| (record.clone(), tally.clone())).collect(),
            odd_names: workload.odd_names.clone(),
        };
        ConnectionReport { containers: chosen.map(watched).collect(), lost: self.lost }
    }

    fn count(&mut self, intent: &Intent, container: &Identity, record: ConnectionRecord, news: Tally) {
        let may_grow = self.containers.values().map(|it| it.records.len()).sum::<usize>() < MAX_RECORDS;
        let count = news.count;
        match self.workload(intent, container, news.last).records.add(record, news, may_grow) {
            Added::News => self.has_news = true,
            Added::Counts => self.has_new_counts = true,
            Added::Nothing => self.add_lost(count),
        }
    }

    fn workload(&mut self, intent: &Intent, container: &Identity, now: u64) -> &mut Workload {
        let identity = container.clone().without_own_names(&names_in_use(intent));
        self.containers.entry(identity).or_insert_with(|| Workload::new(now))
    }
}

impl Workload {
    fn new(since: u64) -> Self {
        Self { since, records: Table::default(), odd_names: BTreeMap::new() }
    }
}

impl From<ConnectionReport> for ConnectionLedger {
    fn from(ConnectionReport { containers, lost }: ConnectionReport) -> Self {
        let workload = |Watched { identity, since, records, odd_names }| {
            (identity, Workload { since, records: records.into_iter().collect(), odd_names })
        };
        Self { containers: containers.into_iter().map(workload).collect(), lost, ..Self::default() }
    }
}

fn names_in_use(intent: &Intent) -> BTreeSet<&String> {
    let terms = intent.policies.values().flat_map(|policy| policy.selector.terms());
    terms.filter(|term| term.key == SelectorKey::Name).flat_map(|term| &term.values).collect()
}
