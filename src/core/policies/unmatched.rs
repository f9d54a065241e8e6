//! Finds the selectors that match nothing or exclude nothing, which mostly are typing errors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use overlay_api::model::{EndpointId, NodeId, Peer, Policy, Selector, SelectorKey, Term};

use super::identity::Identity;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;

/// So many warnings are given for one policy.
const MAX_WARNINGS: usize = 10;
/// For so many values, the nearest name is looked for. Each search compares all names of the cluster.
const MAX_SEARCHES: usize = 200;
/// The likeness from which a name is offered, in percent.
const NEAR: u8 = 70;

/// The containers that run in a cluster.
pub struct Population {
    containers: Vec<Identity>,
    /// The places of the containers with each value of each key.
    values: BTreeMap<SelectorKey, BTreeMap<String, Vec<usize>>>,
    searches: AtomicUsize,
}

impl Population {
    /// Indexes the endpoints of all nodes. `own` are the attachments of the node `me`.
    pub fn new(
        (me, own): (NodeId, &SharedMap<EndpointId, Attachment>),
        intent: &Intent,
        view: &View,
    ) -> Self {
        let others = view.node_views().filter(|(node, _)| *node != me);
        let others = others
            .flat_map(|(_, facts)| Identity::of_node(facts.endpoints.values(), intent))
            .map(|(it, _)| it);
        let containers =
            Vec::from_iter(Identity::of_local(own.values(), intent).map(|(it, _)| it).chain(others));
        let mut values: BTreeMap<_, BTreeMap<_, Vec<_>>> = BTreeMap::new();
        for (index, container) in containers.iter().enumerate() {
            container.pairs().for_each(|(key, value)| {
                values.entry(key).or_default().entry(value.clone()).or_default().push(index);
            });
        }
        Self { containers, values, searches: AtomicUsize::new(0) }
    }

    /// All of them.
    pub fn containers(&self) -> &[Identity] {
        &self.containers
    }

    /// The number of containers that a selector matches.
    pub fn count(&self, selector: &Selector) -> usize {
        self.matching(selector).collect::<BTreeSet<_>>().len()
    }

    /// The places of the containers that a selector matches. Some may come twice.
    fn matching(&self, selector: &Selector) -> impl Iterator<Item = usize> {
        let size = |term: &&Term| self.having(term).map(<[_]>::len).sum::<usize>();
        let narrowest = selector.terms().filter(|it| is_positive(it)).min_by_key(size);
        let indexed = narrowest.into_iter().flat_map(|term| self.having(term)).flatten().copied();
        let others = 0..if narrowest.is_some() { 0 } else { self.containers.len() };
        indexed.chain(others).filter(|index| self.containers[*index].matches(selector) == Some(true))
    }

    /// The places of the containers with each value of a condition that any has.
    fn having(&self, term: &Term) -> impl Iterator<Item = &[usize]> {
        let known = self.values.get(&term.key);
        term.values.iter().filter_map(move |value| Some(known?.get(value)?.as_slice()))
    }

    /// A line for each selector of a policy that matches nothing, or seems to misspell what it excludes.
    pub fn warnings(&self, policy: &Policy) -> Vec<String> {
        let peers = policy.all_rules().filter_map(|(_, rule)| match &rule.peer {
            Peer::Containers(selector) => Some(selector),
            _ => None,
        });
        let selectors = [&policy.selector]
            .into_iter()
            .chain(BTreeSet::from_iter(peers).into_iter().filter(|it| **it != policy.selector));
        let warnings = selectors
            .filter_map(|selector| self.warning(selector).or_else(|| self.misspelt_exclusion(selector)));
        warnings.take(MAX_WARNINGS).map(|warning| format!("the policy {}: {warning}", policy.name)).collect()
    }

    /// Says that a selector matches nothing, if it does, and which name is nearest.
    pub fn warning(&self, selector: &Selector) -> Option<String> {
        if self.matching(selector).next().is_some() {
            return None;
        }
        let guess = selector
            .terms()
            .filter(|it| is_positive(it) && self.having(it).next().is_none())
            .find_map(|it| self.nearest(it));
        let guess = guess.map(|guess| format!("; did you mean {guess}?")).unwrap_or_default();
        Some(format!("{selector} matches no running container{guess}"))
    }

    /// `service!=wbe` lets `web` in. What is excluded need not run, so only a name that is almost the same counts.
    fn misspelt_exclusion(&self, selector: &Selector) -> Option<String> {
        selector.terms().filter(|term| term.is_negated).find_map(|term| {
            let Some(known) = self.values.get(&term.key) else { return self.misspelt_tag(&term.key) };
            let unknown = term.values.iter().filter(|value| !known.contains_key(*value));
            unknown.take_while(|_| self.may_search()).find_map(|value| {
                let is_meant = |name: &&String| !term.values.contains(*name) && is_typo(value, name);
                let name = known.keys().find(is_meant)?;
                let key = &term.key;
                Some(format!("{key}!={value} excludes no running container; did you mean {key}!={name}?"))
            })
        })
    }

    /// No container has this key, so a condition that negates it holds for all.
    fn misspelt_tag(&self, key: &SelectorKey) -> Option<String> {
        let SelectorKey::Tag(written) = key else { return None };
        let is_meant = |it: &&SelectorKey| matches!(it, SelectorKey::Tag(known) if is_typo(written, known));
        let meant = self.may_search().then(|| self.values.keys().find(is_meant))??;
        Some(format!("no running container has {key}, so it excludes none; did you mean {meant}?"))
    }

    /// The user may also have mistaken the key.
    fn nearest(&self, term: &Term) -> Option<Term> {
        let known =
            || self.values.iter().flat_map(|(key, values)| values.keys().map(move |value| (key, value)));
        let rated = term.values.iter().take_while(|_| self.may_search()).flat_map(|wanted| {
            let words = known().filter(|(_, value)| Selector::is_word(value));
            words.map(move |(key, value)| ((likeness(wanted, value), *key == term.key), key, value))
        });
        let near =
            rated.filter(|((likeness, is_same_key), ..)| *likeness >= if *is_same_key { NEAR } else { 100 });
        near.max_by_key(|(rank, ..)| *rank).map(|(_, key, value)| Term::is(key.clone(), value))
    }

    fn may_search(&self) -> bool {
        self.searches.fetch_add(1, Ordering::Relaxed) < MAX_SEARCHES
    }
}

/// In percent. Two swapped letters count little also in a short name.
fn likeness(one: &str, other: &str) -> u8 {
    let rate = (strsim::jaro_winkler(one, other) * 100.0) as u8;
    if is_typo(one, other) { rate.max(NEAR) } else { rate }
}

/// Whether two names differ only in case, or in one letter. `web1` and `web2` are both meant.
fn is_typo(one: &str, other: &str) -> bool {
    let letters = |name: &str| name.to_ascii_lowercase().replace(|it: char| it.is_ascii_digit(), "");
    one.eq_ignore_ascii_case(other)
        || (strsim::osa_distance(one, other) == 1 && letters(one) != letters(other))
}

fn is_positive(term: &Term) -> bool {
    !term.is_negated && !term.values.is_empty()
}
