//! Warns of the rules by name for which a node cannot open the addresses that a program already has.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{Direction, DnsPattern, Policy};
use overlay_api::text::list;

use super::is_opened_by_name;
use super::rules::{MAX_EXACT_NAMES, has_addresses, rules_by_name};
use crate::cluster::intent::Intent;
use crate::policies::identity::Identity;
use crate::policies::selection::Selection;

/// How many names or containers a warning lists.
const MAX_LISTED: usize = 3;

/// What a wildcard cannot do, and what helps.
pub const WILDCARD_CAVEAT: &str = "a wildcard opens no address that a program has looked up before a policy selected its \
    container, as nginx does when it starts; restart or reload such a program, or add the exact name";

/// The warnings of a change for the containers that run.
pub fn name_warnings(old: &Intent, new: &Intent, running: &[Identity]) -> Vec<String> {
    let mut wildcards = BTreeSet::new();
    let mut with_wildcards = BTreeSet::new();
    let mut with_too_many = BTreeSet::new();
    for identity in running {
        let after = patterns_in_force(identity, new);
        if after.is_empty() {
            continue;
        }
        let before = patterns_in_force(identity, old);
        let is_new_wildcard = |pattern: &&DnsPattern| {
            pattern.as_str().starts_with('*') && after[*pattern] && before.get(*pattern) != Some(&true)
        };
        for wildcard in after.keys().copied().filter(is_new_wildcard) {
            wildcards.insert(format!("dns:{}", wildcard.as_str()));
            with_wildcards.insert(identity.workload());
        }
        if after != before && after.keys().filter(|it| has_addresses(it.as_str())).count() > MAX_EXACT_NAMES {
            with_too_many.insert(identity.workload());
        }
    }
    let mut warnings = Vec::new();
    if !wildcards.is_empty() {
        let wildcards = list(&Vec::from_iter(wildcards), MAX_LISTED);
        let containers = list(&Vec::from_iter(with_wildcards), MAX_LISTED);
        warnings
            .push(format!("{wildcards} is new for running containers of {containers}: {WILDCARD_CAVEAT}"));
    }
    if !with_too_many.is_empty() {
        let containers = list(&Vec::from_iter(with_too_many), MAX_LISTED);
        warnings.push(format!(
            "a node resolves only {MAX_EXACT_NAMES} of the names of {containers}; the others open when a container looks them up"
        ));
    }
    warnings
}

/// A container's names and wildcards, and whether each allows connections.
fn patterns_in_force<'a>(identity: &Identity, intent: &'a Intent) -> BTreeMap<&'a DnsPattern, bool> {
    let mut patterns = BTreeMap::new();
    for policy in Selection::of(identity, intent).in_force(Direction::Out) {
        for (pattern, connects) in patterns_of(policy) {
            *patterns.entry(pattern).or_default() |= connects;
        }
    }
    patterns
}

fn patterns_of(policy: &Policy) -> impl Iterator<Item = (&DnsPattern, bool)> {
    rules_by_name(policy)
        .map(|(pattern, rule)| (pattern, rule.ports.as_ref().is_none_or(|it| !it.is_empty())))
}

/// The exact names to which a change newly allows connections.
pub fn new_exact_names<'a>(old: &Intent, new: &'a Intent) -> BTreeSet<&'a str> {
    fn names(policy: &Policy) -> BTreeSet<&str> {
        let connected = patterns_of(policy).filter(|(_, connects)| *connects);
        connected.map(|(pattern, _)| pattern.as_str()).filter(|name| has_addresses(name)).collect()
    }
    let mut found = BTreeSet::new();
    for policy in new.policies.values() {
        let former = old.policies.get(&policy.name);
        let former = former.filter(|it| (&it.selector, it.mode) == (&policy.selector, policy.mode));
        let known = former.map(names).unwrap_or_default();
        found.extend(names(policy).into_iter().filter(|name| !known.contains(*name)));
    }
    found
}

/// What the resolvers of the node that a user asks say about some names.
#[derive(Debug, Clone, Default)]
pub struct ResolvedNames {
    /// `None` where the resolvers have failed.
    addresses: BTreeMap<String, Option<BTreeSet<IpAddr>>>,
}

impl FromIterator<(String, Option<BTreeSet<IpAddr>>)> for ResolvedNames {
    fn from_iter<I: IntoIterator<Item = (String, Option<BTreeSet<IpAddr>>)>>(names: I) -> Self {
        Self { addresses: names.into_iter().collect() }
    }
}

impl ResolvedNames {
    /// The names that lead to an address. They open it only if [`is_opened_by_name`].
    pub fn names_of(&self, address: IpAddr) -> impl Iterator<Item = &str> {
        let leading =
            self.addresses.iter().filter(move |(_, all)| all.iter().any(|it| it.contains(&address)));
        leading.map(|(name, _)| name.as_str())
    }

    /// An address of the name, if it opens none of those that it has.
    pub fn only_closed(&self, name: &str, intent: &Intent) -> Option<IpAddr> {
        let addresses = self.addresses.get(name)?.as_ref()?;
        addresses.first().copied().filter(|_| !addresses.iter().any(|it| is_opened_by_name(*it, intent)))
    }

    /// A line for the names that the resolvers fail at, one for those without addresses, and one for each that does not open all of
    /// its addresses.
    pub fn warnings(&self, intent: &Intent) -> Vec<String> {
        let mut unknown = Vec::new();
        let mut absent = Vec::new();
        let mut warnings = Vec::new();
        for (name, addresses) in &self.addresses {
            match addresses {
                None => unknown.push(name),
                Some(all) if all.is_empty() => absent.push(name),
                Some(all) => warnings.extend(all.iter().find(|it| !is_opened_by_name(**it, intent)).map(|address| {
                    format!(
                        "{name} leads to {address}, and no name opens an address of a node, of a network of the cluster or of a \
                         cloud's metadata; allow it by its address or by a selector"
                    )
                })),
            }
        }
        if !absent.is_empty() {
            let names = list(&absent, MAX_LISTED);
            warnings.push(format!(
                "this node's resolvers have no address for {names}; a rule needs the whole name, with its search domain"
            ));
        }
        if !unknown.is_empty() {
            let names = list(&unknown, MAX_LISTED);
            warnings.push(format!(
                "this node's resolvers do not answer for {names}; addresses that programs have looked up before a policy \
                 selected their containers stay closed until they do"
            ));
        }
        warnings
    }
}
