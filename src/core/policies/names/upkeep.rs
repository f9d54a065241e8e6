//! Decides which addresses of names each container keeps.
//!
//! Programs such as nginx look a name up once, and use the address for ever. So time alone closes no address of an allowed name: the
//! node must know that neither the container nor the name has it any more. Nothing closes while a resolver fails or the agent is away.
//! Times are in seconds since the host's boot.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::answers::{Answers, Need, Question};
use super::rules::{Care, NameRules};
use super::{MAX_NAMED, is_opened_by_name};
use crate::cluster::intent::Intent;

/// An address stays at least so long after the container or its name last had it.
const LIFETIME: u32 = 3600;
/// The longest time to live that counts.
const MAX_TTL: u32 = 86_400;
/// After this time without use, an address stays only if its name still has it. The record of connections is as long.
const MAX_IDLE: u32 = 35 * 86_400;
/// The last connections of a container that has gone get their names within this time.
const LINGER: u32 = 10;
/// How many addresses a node keeps. The rest of the map is for the lookups until the next upkeep.
const MAX_OF_NODE: usize = 240 * 1024;
/// How many questions a node has before it renews no further names. Their addresses stay all the same.
const MAX_QUESTIONS: usize = 4 * MAX_NAMED;

/// The addresses of each container, by the number under which the data path knows it.
pub type NamedTable = BTreeMap<u32, Addresses>;
/// The addresses of one container.
type Addresses = BTreeMap<IpAddr, NamedEntry>;

/// What a container knows an address as.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NamedEntry {
    /// The names. If there is no room for all, the first ones stay. The observed and the desired table share them.
    pub names: Arc<[String]>,
    /// Whether a rule for one of them opens the address.
    pub opens: bool,
    /// Why it stays.
    pub tenure: Tenure,
}

/// Why a container keeps an address. The least one makes room first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tenure {
    /// It expires at this time.
    Until(u32),
    /// It is in the node's latest answer for one of its names, or the node has no answer.
    Resolved,
    /// The container has looked it up or connected to it. From this time on, later addresses of its names may replace it.
    Used(u32),
}

impl Tenure {
    /// The tenure of an address that a container gets with this time to live. A connection has none.
    pub fn after_use(now: u32, ttl: u32) -> Self {
        Self::Used(now + ttl.clamp(LIFETIME, MAX_TTL))
    }

    /// Lets the address expire at `end`, unless it does so earlier.
    fn ending(self, end: u32, now: u32) -> Option<Self> {
        match self {
            Self::Until(own) if own < now => None,
            Self::Until(own) => Some(Self::Until(own.min(end))),
            Self::Resolved | Self::Used(_) => Some(Self::Until(end)),
        }
    }
}

/// A node at one moment.
pub struct Upkeep<'a> {
    /// Its containers.
    pub containers: &'a BTreeMap<u32, NameRules<'a>>,
    /// What the data path has.
    pub observed: &'a NamedTable,
    /// The intent.
    pub intent: &'a Intent,
    /// The time.
    pub now: u32,
}

impl Upkeep<'_> {
    /// What the node must ask resolvers.
    pub fn questions(&self) -> BTreeMap<Question, Need> {
        let mut questions = BTreeMap::new();
        for rules in self.containers.values() {
            let of_rules = rules.exact_names().flat_map(|name| rules.questions(name));
            questions.extend(of_rules.map(|question| (question, Need::Rule)));
        }
        for (container, addresses) in self.observed {
            let Some(rules) = self.containers.get(container) else { continue };
            for question in renewed_names(rules, addresses).into_iter().flat_map(|it| rules.questions(it)) {
                if questions.len() < MAX_QUESTIONS {
                    questions.entry(question).or_insert(Need::Renewal);
                }
            }
        }
        questions
    }

    /// What the data path should have.
    pub fn desired(&self, answers: &Answers) -> NamedTable {
        let none = Addresses::new();
        let mut ranked = BTreeMap::new();
        for (container, rules) in self.containers {
            let observed = self.observed.get(container).unwrap_or(&none);
            ranked.insert(*container, Container { upkeep: self, rules, observed, answers }.ranked());
        }
        for (container, observed) in self.observed {
            ranked.entry(*container).or_insert_with(|| self.lingering(observed));
        }
        let total = |quota: usize| ranked.values().map(|it| it.len().min(quota)).sum::<usize>();
        let quota = (1..=MAX_NAMED).rev().step_by(16).find(|quota| total(*quota) <= MAX_OF_NODE).unwrap_or(1);
        ranked.retain(|_, addresses| !addresses.is_empty());
        ranked
            .into_iter()
            .map(|(container, all)| (container, all.into_iter().take(quota).collect()))
            .collect()
    }

    /// Whether a container gets its first addresses of a name and a family. Its open connections to these may have been denied.
    pub fn opens_new_name(&self, desired: &NamedTable) -> bool {
        desired.iter().any(|(container, addresses)| {
            let known = self.observed.get(container).map(names_and_families).unwrap_or_default();
            !names_and_families(addresses).is_subset(&known)
        })
    }

    fn lingering(&self, observed: &Addresses) -> Vec<(IpAddr, NamedEntry)> {
        let linger = |(address, entry): (&IpAddr, &NamedEntry)| {
            let tenure = entry.tenure.ending(self.now + LINGER, self.now)?;
            Some((*address, NamedEntry { tenure, ..entry.clone() }))
        };
        observed.iter().filter_map(linger).collect()
    }
}

/// The upkeep of a container that runs.
struct Container<'a> {
    upkeep: &'a Upkeep<'a>,
    rules: &'a NameRules<'a>,
    observed: &'a Addresses,
    answers: &'a Answers,
}

/// The greatest time in the [`Tenure::Used`] of each name's addresses of a family.
type LatestUses<'a> = BTreeMap<(&'a str, bool), u32>;

impl<'a> Container<'a> {
    /// The addresses that it should have. Those that make room first come last.
    fn ranked(&self) -> Vec<(IpAddr, NamedEntry)> {
        let latest = self.latest_uses();
        let keep = |(address, entry): (&IpAddr, &NamedEntry)| {
            let tenure = self.tenure(*address, entry, &latest)?;
            // A node or a network may have got the address since.
            let opens = is_opened_by_name(*address, self.upkeep.intent);
            Some((*address, NamedEntry { names: entry.names.clone(), opens, tenure }))
        };
        let mut desired: Addresses = self.observed.iter().filter_map(keep).collect();
        let of_rules = self.resolved(self.rules.exact_names());
        let renewed = self.resolved(renewed_names(self.rules, self.observed).into_iter());
        for (address, names) in renewed.iter().chain(&of_rules) {
            let fresh = NamedEntry { names: Arc::default(), opens: true, tenure: Tenure::Resolved };
            desired.entry(*address).or_insert(fresh).include(names);
        }
        // The other half is for what the container looks up itself.
        let first = BTreeSet::from_iter(of_rules.into_keys().take(MAX_NAMED / 2));
        let mut ranked = Vec::from_iter(desired);
        ranked.sort_by_key(|(address, entry)| Reverse((first.contains(address), entry.tenure)));
        ranked
    }

    /// The addresses that these names open by the latest answers, each with its names.
    fn resolved(&self, names: impl Iterator<Item = &'a str>) -> BTreeMap<IpAddr, Vec<&'a str>> {
        let mut resolved: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for name in names {
            let answers = self.rules.questions(name).filter_map(|question| self.answers.addresses(&question));
            for address in answers.flatten().filter(|it| is_opened_by_name(**it, self.upkeep.intent)) {
                resolved.entry(*address).or_default().push(name);
            }
        }
        resolved
    }

    fn latest_uses(&self) -> LatestUses<'a> {
        let mut latest = LatestUses::new();
        for (address, entry) in self.observed {
            let Tenure::Used(time) = entry.tenure else { continue };
            for name in entry.names.iter() {
                let known = latest.entry((name.as_str(), address.is_ipv6())).or_default();
                *known = time.max(*known);
            }
        }
        latest
    }

    /// The tenure of an address if no answer has it.
    fn tenure(&self, address: IpAddr, entry: &NamedEntry, latest: &LatestUses<'_>) -> Option<Tenure> {
        let now = self.upkeep.now;
        let mut names = entry.names.iter().map(String::as_str);
        if let Tenure::Used(time) = entry.tenure {
            let is_replaced = |name| {
                time < now && latest.get(&(name, address.is_ipv6())).is_some_and(|it| *it > time + LIFETIME)
            };
            let holds = |name| self.rules.care(name) != Care::Expire && !is_replaced(name);
            if now < time + MAX_IDLE && names.clone().any(holds) {
                return Some(entry.tenure);
            }
        }
        let is_unknown = |name: &str| {
            let mut questions = self.rules.questions(name).filter(|it| it.is_ipv6 == address.is_ipv6());
            self.rules.care(name) == Care::Renew && questions.any(|it| self.answers.addresses(&it).is_none())
        };
        if names.any(is_unknown) { Some(Tenure::Resolved) } else { entry.tenure.ending(now + LIFETIME, now) }
    }
}

impl NamedEntry {
    /// Notes that the latest answers for these names have the address.
    fn include(&mut self, names: &[&str]) {
        self.tenure = self.tenure.max(Tenure::Resolved);
        if names.iter().any(|name| !self.names.iter().any(|known| known == name)) {
            let others = self.names.iter().map(String::as_str).filter(|known| !names.contains(known));
            self.names = names.iter().copied().chain(others).map(str::to_owned).collect();
        }
    }
}

fn names_and_families(addresses: &Addresses) -> BTreeSet<(&String, bool)> {
    addresses.iter().flat_map(|(address, it)| it.names.iter().map(|name| (name, address.is_ipv6()))).collect()
}

fn renewed_names<'a>(rules: &NameRules<'_>, addresses: &'a Addresses) -> BTreeSet<&'a str> {
    let mut names =
        BTreeSet::from_iter(addresses.values().flat_map(|it| it.names.iter()).map(String::as_str));
    names.retain(|name| rules.care(name) == Care::Renew);
    names
}
