//! The records of one node.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::Verdict;
use overlay_api::model::{Direction, Peer, Selector, SelectorKey};

use super::record::{Answer, End, Talk, TalkReport, Tally, Watched};
use super::seen::Seen;
use super::sighting::Sighting;
use super::table::{Added, MEMORY, Table};
use crate::cluster::intent::Intent;
use crate::policies::identity::Identity;
use crate::policies::names::exact_name;
use crate::policies::selection::Selection;

/// How many talks a node records of all its containers.
const MAX_TALKS: usize = 20_000;
/// How many names that no rule can spell it records of one workload.
const MAX_ODD_NAMES: usize = 8;

/// Records the talks of one node's containers.
#[derive(Debug, Default)]
pub struct TalkLedger {
    containers: BTreeMap<Identity, Record>,
    lost: u64,
    /// Whether it has other containers, talks or verdicts than when it was last taken, and whether it has other counts.
    has_news: bool,
    has_new_counts: bool,
}

/// See [`Watched`].
#[derive(Debug)]
struct Record {
    since: u64,
    talks: Table,
    odd_names: BTreeMap<String, u64>,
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
            let selection = Selection::of(identity, intent);
            record.odd_names.retain(|_, last| now < *last + MEMORY);
            record.talks.forget_old(now);
            record.talks.acquit(|talk, tally| {
                Seen::new(identity, talk, tally).judge(&selection) == Some(Verdict::Allowed)
            });
            running.contains(identity) || !record.talks.is_empty() && selection.is_watched()
        });
        let kept = self.containers.len();
        if kept == 0 {
            self.lost = 0;
        }
        for identity in running {
            self.containers.entry(identity).or_insert_with(|| Record::new(now));
        }
        self.has_news |= kept != before || kept != self.containers.len();
    }

    /// Counts connections of a container.
    pub fn add(&mut self, intent: &Intent, container: &Identity, sighting: &Sighting<'_>, now: u64) {
        self.count(intent, container, sighting.talk(intent), sighting.tally(now));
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
            let talk = Talk { direction: Direction::Out, peer: Peer::Dns(name), ports: None };
            return self.count(
                intent,
                container,
                talk,
                Tally::new(verdict, 1, Answer::Given, End::default(), now),
            );
        }
        let names = &mut self.record(intent, container, now).odd_names;
        if let Some(last) = names.get_mut(name) {
            *last = now;
        } else if verdict != Verdict::Denied && names.len() < MAX_ODD_NAMES {
            names.insert(name.to_owned(), now);
            self.has_news = true;
        }
    }

    /// Notes that a connection was still open at a time, so that its talk is not forgotten.
    pub fn keep_open(&mut self, intent: &Intent, container: &Identity, sighting: &Sighting<'_>, at: u64) {
        let identity = container.clone().without_own_names(&names_in_use(intent));
        if let Some(record) = self.containers.get_mut(&identity) {
            record.talks.keep_open(&sighting.talk(intent), sighting.address(), at);
            self.has_new_counts = true;
        }
    }

    /// Counts connections of which an end is not known.
    pub const fn add_lost(&mut self, count: u64) {
        self.lost += count;
    }

    /// All records, if they have changed since they were last taken: `for_news` if they have a new kind of entry, and `for_counts` if
    /// only numbers differ.
    pub fn take_changed(&mut self, for_news: bool, for_counts: bool) -> Option<TalkReport> {
        (self.has_news && for_news || self.has_new_counts && for_counts).then(|| {
            self.has_news = false;
            self.has_new_counts = false;
            self.report(&Selector::default())
        })
    }

    /// Whether it has changed in more than its counts since [`TalkLedger::take_changed`].
    pub const fn has_news(&self) -> bool {
        self.has_news
    }

    /// The records of the containers that a selector matches.
    pub fn report(&self, selector: &Selector) -> TalkReport {
        let chosen = self.containers.iter().filter(|(identity, _)| identity.matches(selector) == Some(true));
        let watched = |(identity, record): (&Identity, &Record)| Watched {
            identity: identity.clone(),
            since: record.since,
            talks: record.talks.iter().map(|(talk, tally)| (talk.clone(), tally.clone())).collect(),
            odd_names: record.odd_names.clone(),
        };
        TalkReport { containers: chosen.map(watched).collect(), lost: self.lost }
    }

    fn count(&mut self, intent: &Intent, container: &Identity, talk: Talk, news: Tally) {
        let may_grow = self.containers.values().map(|it| it.talks.len()).sum::<usize>() < MAX_TALKS;
        let count = news.count;
        match self.record(intent, container, news.last).talks.add(talk, news, may_grow) {
            Added::News => self.has_news = true,
            Added::Counts => self.has_new_counts = true,
            Added::Nothing => self.add_lost(count),
        }
    }

    fn record(&mut self, intent: &Intent, container: &Identity, now: u64) -> &mut Record {
        let identity = container.clone().without_own_names(&names_in_use(intent));
        self.containers.entry(identity).or_insert_with(|| Record::new(now))
    }
}

impl Record {
    fn new(since: u64) -> Self {
        Self { since, talks: Table::default(), odd_names: BTreeMap::new() }
    }
}

impl From<TalkReport> for TalkLedger {
    fn from(TalkReport { containers, lost }: TalkReport) -> Self {
        let record = |Watched { identity, since, talks, odd_names }| {
            (identity, Record { since, talks: talks.into_iter().collect(), odd_names })
        };
        Self { containers: containers.into_iter().map(record).collect(), lost, ..Self::default() }
    }
}

fn names_in_use(intent: &Intent) -> BTreeSet<&String> {
    let terms = intent.policies.values().flat_map(|policy| policy.selector.terms());
    terms.filter(|term| term.key == SelectorKey::Name).flat_map(|term| &term.values).collect()
}
