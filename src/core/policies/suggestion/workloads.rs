//! Tells workloads apart. `service=db` also matches that service of any project, and a tag matches all who have further tags. These
//! must not get the rights of the one that was seen.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Peer, Selector, SelectorKey, Term};

use crate::policies::identity::Identity;
use crate::policies::records::Seen;

/// The containers that run or were recorded.
pub(super) struct Workloads<'a> {
    /// What the user has asked for.
    selector: &'a Selector,
    /// Each with its workload.
    known: BTreeMap<&'a Identity, Selector>,
    /// The selectors of the peers, by their workloads.
    peers: BTreeMap<&'a Selector, Selector>,
}

impl<'a> Workloads<'a> {
    pub(super) fn new(
        selector: &'a Selector,
        watched: impl Iterator<Item = &'a Identity>,
        recorded: &[Seen<'a>],
        running: &'a [Identity],
    ) -> Self {
        let all =
            BTreeSet::from_iter(watched.chain(recorded.iter().filter_map(|it| it.other)).chain(running));
        let known = all.into_iter().map(|it| (it, it.workload())).collect();
        let mut workloads = Self { selector, known, peers: BTreeMap::new() };
        for it in recorded {
            if let Peer::Containers(peer) = &it.record.peer
                && !workloads.peers.contains_key(peer)
            {
                workloads.peers.insert(peer, workloads.narrowed(peer.clone(), peer));
            }
        }
        workloads
    }

    /// The selector of a container's policy. `None` if no condition tells it from the others.
    pub(super) fn own(&self, container: &Identity) -> Option<Selector> {
        let workload = Some(container.workload()).filter(|it| it.terms().next().is_some())?;
        Some(self.narrowed(workload.terms().chain(self.selector.terms()).cloned().collect(), &workload))
    }

    /// The peer of a rule for a recorded one.
    pub(super) fn peer(&self, recorded: &Peer) -> Peer {
        let Peer::Containers(workload) = recorded else { return recorded.clone() };
        let known = self.peers.get(workload).cloned();
        Peer::Containers(known.unwrap_or_else(|| self.narrowed(workload.clone(), workload)))
    }

    /// Whether a selector matches containers of several workloads.
    pub(super) fn is_ambiguous(&self, selector: &Selector) -> bool {
        let mut matched = self.known.iter().filter(|(it, _)| it.matches(selector) == Some(true));
        matched.next().is_some_and(|(_, first)| matched.any(|(_, other)| other != first))
    }

    /// Adds conditions that keep out the containers of other workloads, as far as there are any.
    fn narrowed(&self, mut selector: Selector, workload: &Selector) -> Selector {
        for (other, _) in self.known.iter().filter(|(_, own)| *own != workload) {
            if other.matches(&selector) != Some(true) {
                continue;
            }
            let Some((key, _)) = other.pairs().find(|(key, _)| lacks(workload, key)) else { continue };
            let mut without = Term::is(key, "");
            without.is_negated = true;
            without.values.clear();
            selector = within_limit(&selector, [without]);
        }
        selector
    }
}

/// A selector with further conditions, unless it would be too long to be read back.
pub(super) fn within_limit(selector: &Selector, more: impl IntoIterator<Item = Term>) -> Selector {
    let longer: Selector = selector.terms().cloned().chain(more).collect();
    if longer.to_string().len() <= Selector::MAX_LENGTH { longer } else { selector.clone() }
}

/// Whether no container of a workload has a value for this key. See [`Identity::workload`].
fn lacks(workload: &Selector, key: &SelectorKey) -> bool {
    let has = |key: &SelectorKey| workload.terms().any(|term| term.key == *key);
    match key {
        SelectorKey::Project | SelectorKey::Service => !has(key),
        SelectorKey::Tag(_) => !has(key) && !has(&SelectorKey::Service) && !has(&SelectorKey::Name),
        _ => false,
    }
}
