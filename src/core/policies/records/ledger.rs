//! The records of one node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_api::Verdict;
use overlay_api::model::{Direction, Peer, Selector, SelectorKey};

use super::eviction::{Census, Tenant};
use super::record::{Answer, ConnectionRecord, ConnectionReport, End, SharedEnds, Tally, Watched};
use super::seen::Seen;
use super::sighting::Sighting;
use super::table::{self, Added, MEMORY, Table, Worth, worth};
use crate::cluster::intent::Intent;
use crate::policies::identity::Identity;
use crate::policies::names::exact_name;
use crate::policies::selection::Selection;

/// How many records a node keeps of all its containers.
const MAX_RECORDS: usize = 20_000;
/// How many bytes they take with their containers. Only thousands of different containers reach this before [`MAX_RECORDS`].
const MAX_SIZE: usize = 15 << 20;
/// An eviction frees one part in so many of a table, because it has to visit all records.
const EVICTED_PART: usize = 8;
/// How many new records wait for [`ConnectionLedger::make_room`].
const MAX_WAITING: usize = 1024;
/// How many names that no rule can spell it records of one workload.
const MAX_ODD_NAMES: usize = 8;

/// Keeps the connection records of one node's containers.
#[derive(Debug, Default)]
pub struct ConnectionLedger {
    containers: BTreeMap<Arc<Identity>, Workload>,
    ends: SharedEnds,
    /// The number of records, and an estimate of all bytes. [`ConnectionLedger::measure`] corrects the latter.
    records: usize,
    size: usize,
    /// The records that have found no room, each with its workload.
    waiting: Vec<(Identity, ConnectionRecord, Tally)>,
    lost: u64,
    /// Whether it has other containers, records or verdicts than when it was last taken, and whether it has other counts.
    has_news: bool,
    has_new_counts: bool,
}

/// What is known of a container and its replicas on this node. [`Watched`] is the form that is stored and sent.
#[derive(Debug)]
struct Workload {
    since: u64,
    /// Whether it is known that no replica runs on this node.
    has_ended: bool,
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
            workload.has_ended = !running.contains(&**identity);
            !workload.has_ended || !workload.records.is_empty() && selection.is_watched()
        });
        let kept = self.containers.len();
        if kept == 0 {
            self.lost = 0;
        }
        for identity in running {
            self.workload(&identity, now);
        }
        self.has_news |= kept != before || kept != self.containers.len();
        self.waiting.retain(|(identity, ..)| is_watched(identity));
        self.measure();
    }

    /// Takes the place of [`ConnectionLedger::follow`] if nothing has happened but that this container has started.
    pub fn add_container(&mut self, intent: &Intent, container: &Identity, now: u64) {
        if Selection::of(container, intent).is_watched() {
            let identity = without_own_names(container, intent);
            self.has_news |= !self.containers.contains_key(&identity);
            self.workload(&identity, now).has_ended = false;
        }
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
        let names = &mut self.workload(&without_own_names(container, intent), now).odd_names;
        if let Some(last) = names.get_mut(name) {
            *last = now;
        } else if verdict != Verdict::Denied && names.len() < MAX_ODD_NAMES {
            names.insert(name.to_owned(), now);
            self.has_news = true;
        }
    }

    /// Notes that a connection was still open at a time, so that its record is not forgotten.
    pub fn keep_open(&mut self, intent: &Intent, container: &Identity, sighting: &Sighting<'_>, at: u64) {
        if let Some(workload) = self.containers.get_mut(&without_own_names(container, intent)) {
            workload.records.keep_open(&sighting.record(intent), sighting.address(), at);
            self.has_new_counts = true;
        }
    }

    /// Whether new records wait for [`ConnectionLedger::make_room`].
    pub const fn needs_room(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Evicts records of ended containers for those that wait, and adds these. What is evicted or still has no room counts as lost.
    pub fn make_room(&mut self, census: &Census<'_>) {
        let waiting = std::mem::take(&mut self.waiting);
        for mut tenant in
            self.containers.iter_mut().map(tenant).filter(|it| it.records.len() >= table::MAX_RECORDS)
        {
            let new = waiting.iter().filter(|(identity, ..)| identity == tenant.identity).count();
            if new > 0 {
                self.lost += census
                    .evict(std::slice::from_mut(&mut tenant), new.max(table::MAX_RECORDS / EVICTED_PART));
            }
        }
        self.measure();
        let capacity = MAX_RECORDS.min(MAX_SIZE / self.size.div_ceil(self.records.max(1)).max(1));
        if let Some(excess) =
            (self.records + waiting.len()).checked_sub(capacity).filter(|_| !waiting.is_empty())
        {
            let mut tenants = Vec::from_iter(self.containers.iter_mut().map(tenant));
            self.lost += census.evict(&mut tenants, excess + capacity / EVICTED_PART);
            self.containers.retain(|_, it| !it.has_ended || !it.records.is_empty());
            self.measure();
        }
        for (identity, record, news) in waiting {
            if !self.try_add(&identity, &record, &news, Worth::Doubtful) {
                self.add_lost(news.count);
            }
        }
    }

    /// An estimate of the bytes that the records take.
    pub const fn size(&self) -> usize {
        self.size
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
        let watched = |(identity, workload): (&Arc<Identity>, &Workload)| Watched {
            identity: Arc::clone(identity),
            since: workload.since,
            records: workload.records.shared(),
            odd_names: workload.odd_names.clone(),
        };
        ConnectionReport { containers: chosen.map(watched).collect(), lost: self.lost }
    }

    /// A new record takes the place of a doubtful one only after those of ended containers have had their turn.
    fn count(&mut self, intent: &Intent, container: &Identity, record: ConnectionRecord, news: Tally) {
        let identity = without_own_names(container, intent);
        let may_wait = self.waiting.len() < MAX_WAITING && worth(&record, &news) > Worth::InVain;
        match self.try_add(&identity, &record, &news, if may_wait { Worth::InVain } else { Worth::Doubtful })
        {
            true => {}
            false if may_wait => self.waiting.push((identity, record, news)),
            false => self.add_lost(news.count),
        }
    }

    /// Returns whether there was room.
    fn try_add(
        &mut self,
        identity: &Identity,
        record: &ConnectionRecord,
        news: &Tally,
        expendable: Worth,
    ) -> bool {
        let may_grow = self.records < MAX_RECORDS && self.size < MAX_SIZE;
        let (mut record, mut news) = (record.clone(), news.clone());
        self.size += self.ends.share(&mut record, &mut news);
        let size = record.size(&news);
        let table = &mut self.workload(identity, news.last).records;
        let before = table.len();
        let added = table.add(record, news, may_grow, expendable);
        let after = table.len();
        self.records = self.records + after - before;
        self.size += size * after.saturating_sub(before);
        self.has_news |= added == Added::News;
        self.has_new_counts |= added == Added::Counts;
        added != Added::Nothing
    }

    fn workload(&mut self, identity: &Identity, since: u64) -> &mut Workload {
        self.containers.entry(Arc::new(identity.clone())).or_insert_with(|| {
            self.size += identity.size();
            Workload { since, has_ended: false, records: Table::default(), odd_names: BTreeMap::new() }
        })
    }

    fn measure(&mut self) {
        (self.records, self.size) = (0, self.ends.prune());
        for (identity, Workload { records, odd_names, .. }) in &self.containers {
            let sizes = records.iter().map(|(record, tally)| record.size(tally));
            self.size += identity.size() + sizes.chain(odd_names.keys().map(String::len)).sum::<usize>();
            self.records += records.len();
        }
    }
}

/// Takes all records, also beyond the limits.
impl From<ConnectionReport> for ConnectionLedger {
    fn from(ConnectionReport { containers, lost }: ConnectionReport) -> Self {
        let mut ledger = Self { lost, ..Self::default() };
        for Watched { identity, since, records: stored, odd_names } in containers {
            let mut records = Table::default();
            for (mut record, mut tally) in Arc::unwrap_or_clone(stored) {
                ledger.ends.share(&mut record, &mut tally);
                records.put(record, tally);
            }
            ledger.containers.insert(identity, Workload { since, has_ended: false, records, odd_names });
        }
        ledger.measure();
        ledger
    }
}

fn tenant<'a>((identity, workload): (&'a Arc<Identity>, &'a mut Workload)) -> Tenant<'a> {
    Tenant { identity, since: workload.since, has_ended: workload.has_ended, records: &mut workload.records }
}

fn without_own_names(container: &Identity, intent: &Intent) -> Identity {
    container.clone().without_own_names(&names_in_use(intent))
}

fn names_in_use(intent: &Intent) -> BTreeSet<&String> {
    let terms = intent.policies.values().flat_map(|policy| policy.selector.terms());
    terms.filter(|term| term.key == SelectorKey::Name).flat_map(|term| &term.values).collect()
}
