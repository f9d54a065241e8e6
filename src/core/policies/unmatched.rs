//! Finds the selectors that match nothing, which mostly are typing errors.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Attachment, EndpointId, NodeId, Peer, Policy, Selector, SelectorKey, Term};

use super::identity::Identity;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;

/// So many warnings are given for one policy.
const MAX_WARNINGS: usize = 10;
/// The likeness from which a name is offered, in percent.
const NEAR: u8 = 70;

/// The containers that run in a cluster.
pub struct Population {
    containers: Vec<Identity>,
    /// The places of the containers with each value of each key.
    values: BTreeMap<SelectorKey, BTreeMap<String, Vec<usize>>>,
}

impl Population {
    /// Indexes the endpoints of all nodes. `own` are the attachments of the node `me`.
    pub fn new((me, own): (NodeId, &BTreeMap<EndpointId, Attachment>), intent: &Intent, view: &View) -> Self {
        let others = view.node_views().filter(|(node, _)| *node != me);
        let others = others
            .flat_map(|(_, facts)| Identity::of_node(facts.endpoints.values(), intent))
            .map(|(it, _)| it);
        let containers =
            Vec::from_iter(Identity::of_local(own.values(), intent).map(|(it, _)| it).chain(others));
        let mut values: BTreeMap<_, BTreeMap<_, Vec<_>>> = BTreeMap::new();
        for (place, container) in containers.iter().enumerate() {
            container.pairs().for_each(|(key, value)| {
                values.entry(key).or_default().entry(value.clone()).or_default().push(place);
            });
        }
        Self { containers, values }
    }

    /// The number of containers that a selector matches.
    pub fn count(&self, selector: &Selector) -> usize {
        let narrowest =
            selector.terms().filter(|it| is_positive(it)).map(|it| self.having(it)).min_by_key(BTreeSet::len);
        let places = narrowest.unwrap_or_else(|| (0..self.containers.len()).collect());
        places.into_iter().filter(|place| self.containers[*place].matches(selector) == Some(true)).count()
    }

    fn having(&self, term: &Term) -> BTreeSet<usize> {
        let known = self.values.get(&term.key);
        term.values.iter().filter_map(|value| known?.get(value)).flatten().copied().collect()
    }

    /// A line for each selector of a policy that matches nothing.
    pub fn warnings(&self, policy: &Policy) -> Vec<String> {
        let peers = policy.all_rules().filter_map(|(_, rule)| match &rule.peer {
            Peer::Containers(selector) => Some(selector),
            _ => None,
        });
        let selectors = [&policy.selector]
            .into_iter()
            .chain(BTreeSet::from_iter(peers).into_iter().filter(|it| **it != policy.selector));
        let warnings = selectors.filter_map(|selector| self.warning(selector));
        warnings.take(MAX_WARNINGS).map(|warning| format!("the policy {}: {warning}", policy.name)).collect()
    }

    /// Says that a selector matches nothing, if it does, and which name is nearest.
    pub fn warning(&self, selector: &Selector) -> Option<String> {
        if self.count(selector) > 0 {
            return None;
        }
        let guess = selector
            .terms()
            .filter(|it| is_positive(it) && self.having(it).is_empty())
            .find_map(|it| self.nearest(it));
        let guess = guess.map(|guess| format!("; did you mean {guess}?")).unwrap_or_default();
        Some(format!("{selector} matches no running container{guess}"))
    }

    /// The user may also have mistaken the key.
    fn nearest(&self, term: &Term) -> Option<Term> {
        let known = self.values.iter().flat_map(|(key, values)| values.keys().map(move |value| (key, value)));
        let rated = known.filter(|(_, value)| Selector::is_word(value)).flat_map(|(key, value)| {
            let likeness = move |wanted: &String| likeness(wanted, value);
            term.values.iter().map(move |wanted| ((likeness(wanted), *key == term.key), key, value))
        });
        let near =
            rated.filter(|((likeness, is_same_key), ..)| *likeness >= if *is_same_key { NEAR } else { 100 });
        near.max_by_key(|(rank, ..)| *rank).map(|(_, key, value)| Term::is(key.clone(), value))
    }
}

/// In percent. Two swapped letters count little also in a short name.
fn likeness(one: &str, other: &str) -> u8 {
    let rate = (strsim::jaro_winkler(one, other) * 100.0) as u8;
    if strsim::osa_distance(one, other) == 1 { rate.max(NEAR) } else { rate }
}

fn is_positive(term: &Term) -> bool {
    !term.is_negated && !term.values.is_empty()
}
