//! What keeps clients and nodes out. A recovery does not widen that on one node's word, and names what it has lost of it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use overlay_api::model::{Constraint, Policy};
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use crate::cluster::intent::Intent;
use crate::cluster::model::Service;

/// For this long, a loss is named unless a user changes the thing.
const REPORT_TIME: Duration = Duration::from_hours(24);

pub(super) const NAME_OF_BANS: &str = "the bans";

/// A hash of each restriction of an intent, by its name for users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restrictions(BTreeMap<String, u64>);

/// The restrictions that only nodes had which were away during a recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostRestrictions(BTreeMap<String, Loss>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Loss {
    /// The host name of a node that had it.
    node: String,
    /// The hash of what the managers had in its place, and when, in seconds since the Unix epoch.
    instead: Option<u64>,
    since: u64,
}

impl Restrictions {
    /// The restrictions of `intent`.
    pub fn of(intent: &Intent) -> Self {
        let hash = |it: &dyn Debug| SipHasher13::new().hash(format!("{it:?}").as_bytes());
        let limited = intent.services.values().filter(|it| !it.options.allow_from.is_any());
        let clients = limited.map(|it| (name_of_clients(it), hash(&it.options.allow_from)));
        let constraints = intent.all_constraints().map(|(of, it)| (name_of_constraints(&of), hash(it)));
        let policies = intent.policies.values().map(|it| (name_of_policy(it), hash(it)));
        let bans = Vec::from_iter(intent.bans.values());
        let bans = (!bans.is_empty()).then(|| (NAME_OF_BANS.to_owned(), hash(&bans)));
        Self(clients.chain(constraints).chain(policies).chain(bans).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn agrees_with(&self, other: &Self, name: &str) -> bool {
        self.0.get(name) == other.0.get(name)
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Takes over those of a `node` that `intent` has got back, so that it shows if a user sets them back again.
    pub fn regain(&mut self, node: &Self, intent: &Intent) {
        let present = std::cell::LazyCell::new(|| Self::of(intent));
        self.0.extend(node.0.clone().into_iter().filter(|(name, _)| present.agrees_with(node, name)));
    }

    /// Returns those that the recovery has not ended with. If the managers lack another one, a user has changed it since.
    #[must_use]
    pub fn newer_than(mut self, recovered: Option<&Self>) -> Self {
        self.0.retain(|name, hash| recovered.is_none_or(|recovered| recovered.0.get(name) != Some(hash)));
        self
    }

    /// Keeps those that `intent` lacks, or has in another version.
    pub(super) fn keep_missing_in(&mut self, intent: &Intent) {
        if !self.is_empty() {
            let present = Self::of(intent);
            self.0.retain(|name, hash| present.0.get(name) != Some(hash));
        }
    }
}

impl LostRestrictions {
    /// Notes that the node with this host name had `newer` restrictions than the recovery has seen.
    pub fn add(&mut self, node: &str, newer: &Restrictions, intent: &Intent, now: u64) {
        let present = std::cell::LazyCell::new(|| Restrictions::of(intent));
        for (name, _) in newer.0.iter().filter(|(name, hash)| present.0.get(*name) != Some(hash)) {
            let loss = Loss { node: node.to_owned(), instead: present.0.get(name).copied(), since: now };
            self.0.insert(name.clone(), loss);
        }
    }

    /// Whether none was noted.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Those that no user has changed since, as texts for users.
    pub fn describe(&self, intent: &Intent, now: u64) -> Vec<String> {
        let present = std::cell::LazyCell::new(|| Restrictions::of(intent));
        let open = self.0.iter().filter(|(name, loss)| {
            now.abs_diff(loss.since) < REPORT_TIME.as_secs() && present.0.get(*name).copied() == loss.instead
        });
        open.map(|(name, Loss { node, .. })| {
            format!("{name}: {node} was away, and had a newer version, which does not hold as a whole; make that change again")
        })
        .collect()
    }
}

pub(super) fn name_of_clients(service: &Service) -> String {
    format!("--allow-from of the service {}", service.name)
}

pub(super) fn name_of_constraints(owner: &str) -> String {
    format!("the constraints of the {owner}")
}

pub(super) fn name_of_policy(policy: &Policy) -> String {
    format!("the policy {}", policy.name)
}

/// Takes back a change of a service that does nothing to a restriction but widen it.
pub(super) fn keep_narrower(service: &mut Service, old: &Service) {
    let (new, former) = (&service.options.allow_from, &old.options.allow_from);
    let covers = |subnet| new.is_any() || new.subnets().any(|it| it.contains(&subnet));
    if !former.is_any() && former.subnets().all(covers) {
        service.options.allow_from = former.clone();
    }
    keep_constraints(&mut service.options.constraints, &old.options.constraints);
}

/// Takes back a change that has only removed constraints.
pub(super) fn keep_constraints(new: &mut BTreeSet<Constraint>, old: &BTreeSet<Constraint>) {
    if new.is_subset(old) {
        new.clone_from(old);
    }
}
