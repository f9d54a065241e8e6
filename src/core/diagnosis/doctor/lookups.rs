//! Remembers what the host's resolvers have made of the containers' look-ups, and decides whether they fail.
//!
//! It counts names, not queries, because programs repeat what fails. A name that does not exist has had its answer. All times
//! count from the host's boot.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::kinds::FindingKind;
use super::symptoms::symptom;
use super::text::list;
use crate::cluster::facts::Symptom;
use crate::diagnosis::redact::LOOKED_UP;

/// The delay from which a reply is too late for many programs. One lost datagram costs only a second.
pub const SLOW_REPLY: Duration = Duration::from_secs(2);
/// How long a look-up is remembered, and how many are.
const MEMORY: Duration = Duration::from_mins(2);
const MAX_REMEMBERED: usize = 1024;
/// How long a late reply counts. A repeated look-up may be answered from a cache, and so proves no end of the delays.
const LATE_MEMORY: Duration = Duration::from_secs(30);
/// How many failed look-ups an examination repeats.
const MAX_REPEATED: usize = 16;
/// The minimum number of failing names that blames a resolver, and their share as one in N. A domain that fails as a whole counts
/// as one name.
const MIN_FAILED: usize = 3;
const ONE_IN: usize = 10;
/// The number of names from which wholly failing domains are a warning, if they are also a quarter of all.
const MIN_FAILED_IN_DOMAINS: usize = 8;
/// How many names the evidence has, and how many characters of each.
const MAX_SHOWN: usize = 4;
const MAX_SHOWN_LENGTH: usize = 80;
/// The domains at which many healthy resolvers fail: those of private addresses and of multicast DNS.
const UNRELIABLE_DOMAINS: [&str; 2] = ["arpa", "local"];
/// The type of the records with IPv6 addresses (RFC 3596).
const AAAA: u16 = 28;

/// Why a look-up has had no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LookupFailure {
    /// The reply was SERVFAIL.
    ServFail,
    /// The reply was REFUSED, or it only referred to other servers.
    Refused,
    /// No reply came before programs give up.
    Timeout,
    /// The answer took [`SLOW_REPLY`] or longer.
    Late,
    /// The answer did not fit a datagram, and TCP did not bring it.
    Truncated,
}

/// A look-up that the host's resolvers were asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PastLookup {
    /// The name in lower case, without the last dot, and with only printable characters.
    pub name: String,
    /// The type of the records that were asked for.
    pub record_type: u16,
    /// The query as it was sent.
    pub query: Vec<u8>,
    /// Why no resolver has answered it.
    pub failure: Option<LookupFailure>,
    /// When it has ended.
    pub at: Duration,
}

/// One resolver's results for an examination's queries.
#[derive(Debug, Clone)]
pub struct ResolverTrial {
    /// The resolver.
    pub address: IpAddr,
    /// Why it has not given the root's name servers.
    pub root: Option<LookupFailure>,
    /// How long that reply has taken. It is zero without one.
    pub delay: Duration,
    /// Why it has failed at each look-up of [`LookupLog::to_repeat`].
    pub repeated: Vec<Option<LookupFailure>>,
}

/// The latest look-up of each name and type.
#[derive(Debug, Default)]
pub struct LookupLog(BTreeMap<(String, u16), PastLookup>);

/// The names that fail, and those that do not.
struct Tally<'a> {
    failed: BTreeMap<&'a str, LookupFailure>,
    answered: BTreeSet<&'a str>,
    /// Whether all failures are of queries for IPv6 addresses, as behind a firewall that drops these (RFC 4074).
    is_only_ipv6: bool,
}

impl ResolverTrial {
    /// Whether the resolver has replied to anything.
    pub fn replies(&self) -> bool {
        self.repeated.iter().chain([&self.root]).any(|it| *it != Some(LookupFailure::Timeout))
    }

    fn is_prompt(&self) -> bool {
        self.replies() && self.delay < SLOW_REPLY
    }
}

impl LookupLog {
    /// Takes a look-up. Programs try each name in the domains of `search`, so a failure there counts only after an answer.
    pub fn record(&mut self, lookup: PastLookup, search: &[String]) {
        let key = (lookup.name.clone(), lookup.record_type);
        let is_searched = |domain: &String| is_in(&key.0, &domain.trim_end_matches('.').to_lowercase());
        let is_guess = lookup.failure.is_some() && search.iter().any(is_searched);
        let is_unreliable = !key.0.contains('.') || UNRELIABLE_DOMAINS.iter().any(|it| is_in(&key.0, it));
        if is_unreliable || is_guess && !self.0.contains_key(&key) {
            return;
        }
        if self.0.len() >= MAX_REMEMBERED {
            let mut times = Vec::from_iter(self.0.values().map(|it| it.at));
            let median = *times.select_nth_unstable(MAX_REMEMBERED / 2).1;
            self.0.retain(|_, it| it.at > median);
        }
        self.0.insert(key, lookup);
    }

    /// The look-ups that show whether a fault still lasts: the latest that have failed, and one that has not. There are none
    /// without a suspicion.
    pub fn to_repeat(&mut self, now: Duration) -> Vec<PastLookup> {
        self.0.retain(|_, it| {
            now < it.at + if it.failure == Some(LookupFailure::Late) { LATE_MEMORY } else { MEMORY }
        });
        let tally = self.tally();
        if !tally.blames_resolver(true) && !tally.blames_domains() {
            return Vec::new();
        }
        let mut latest = Vec::from_iter(self.0.values());
        latest.sort_by_key(|it| Reverse(it.at));
        let failed = latest.iter().filter(|it| tally.failed.contains_key(&*it.name) && it.failure.is_some());
        let answered = latest.iter().find(|it| it.failure.is_none());
        failed.take(MAX_REPEATED).chain(answered).map(|it| (*it).clone()).collect()
    }

    /// Takes the trials of the look-ups that were `repeated`, and returns the symptom if names still fail. A resolver that replies
    /// late or to nothing has a symptom of its own.
    pub fn judge(&mut self, repeated: &[PastLookup], trials: &[ResolverTrial]) -> Option<Symptom> {
        let mut still_fails = false;
        for (index, lookup) in repeated.iter().enumerate().filter(|(_, it)| it.failure.is_some()) {
            let may_be_cached =
                lookup.failure == Some(LookupFailure::Late) && trials.iter().all(ResolverTrial::is_prompt);
            if may_be_cached || !trials.iter().any(|trial| trial.repeated.get(index) == Some(&None)) {
                still_fails = true;
            } else if let Some(known) = self.0.get_mut(&(lookup.name.clone(), lookup.record_type)) {
                known.failure = None;
            }
        }
        if !still_fails {
            self.0.retain(|_, it| repeated.is_empty() || it.failure.is_none());
            return None;
        }
        let alive = Vec::from_iter(trials.iter().filter(|trial| trial.is_prompt()));
        let root_fails = alive.iter().all(|trial| trial.root == Some(LookupFailure::ServFail));
        let resolvers = Vec::from_iter(alive.iter().map(|trial| trial.address));
        self.tally().symptom(&resolvers, root_fails).filter(|_| !alive.is_empty())
    }

    fn tally(&self) -> Tally<'_> {
        let all = BTreeSet::from_iter(self.0.values().map(|it| &*it.name));
        // A container may have search domains of its own, and appends them to a name that it also asks for as it is.
        let is_expanded = |name: &str| name.match_indices('.').any(|(dot, _)| all.contains(&name[..dot]));
        let failures = self.0.values().filter_map(|it| Some((&*it.name, it.failure?)));
        let mut failed = BTreeMap::from_iter(failures);
        let answered = all.iter().copied().filter(|name| !failed.contains_key(name)).collect();
        failed.retain(|name, _| !is_expanded(name));
        let is_only_ipv6 = self.0.values().all(|it| it.failure.is_none() || it.record_type == AAAA);
        Tally { failed, answered, is_only_ipv6 }
    }
}

impl Tally<'_> {
    /// Whether the failures are the resolver's fault. `root_fails` says that the root fails too, which no domain can cause.
    fn blames_resolver(&self, root_fails: bool) -> bool {
        let mut by_domain = BTreeMap::<_, Vec<&str>>::new();
        for name in self.failed.keys().copied() {
            let domain = name.rmatch_indices('.').nth(1).map_or(name, |(dot, _)| &name[dot + 1..]);
            by_domain.entry(domain).or_default().push(name);
        }
        let weight = |names: &Vec<&str>| if self.fail_as_a_domain(names) { 1 } else { names.len() };
        let failed: usize = by_domain.values().map(weight).sum();
        failed >= MIN_FAILED && failed * ONE_IN >= failed + self.answered.len()
            || root_fails && self.failed.len() > self.answered.len()
            || self.is_truncated()
    }

    /// Whether nothing is answered in the smallest domain that has all these names.
    fn fail_as_a_domain(&self, names: &[&str]) -> bool {
        let Some(first) = names.first().copied() else { return false };
        let parents = first.match_indices('.').map(|(dot, _)| &first[dot + 1..]);
        let common = [first].into_iter().chain(parents).find(|it| names.iter().all(|name| is_in(name, it)));
        common.is_some_and(|domain| !self.answered.iter().any(|name| is_in(name, domain)))
    }

    fn blames_domains(&self) -> bool {
        self.failed.len() >= MIN_FAILED_IN_DOMAINS && 3 * self.failed.len() >= self.answered.len()
    }

    fn is_truncated(&self) -> bool {
        self.failed.values().any(|failure| *failure == LookupFailure::Truncated)
    }

    fn symptom(&self, resolvers: &[IpAddr], root_fails: bool) -> Option<Symptom> {
        let kind = FindingKind::LookupsFail;
        let resolvers = list(resolvers);
        let is_mild = !self.blames_resolver(root_fails);
        let text = if is_mild {
            format!("look-ups in whole domains fail at the host's resolver {resolvers}")
        } else {
            format!("look-ups fail at the host's resolver {resolvers}")
        };
        let hint = if self.is_truncated() {
            "allow TCP 53 from the host to that resolver, and let it listen there: long answers need that"
        } else if is_mild {
            "look at the name servers of these domains, and at where that resolver forwards them"
        } else {
            "look at that resolver's log, and at the servers that it asks; or name another one in /etc/resolv.conf, or in the \
             file of the setting resolv_conf"
        };
        let affected = if self.is_only_ipv6 {
            "only queries for IPv6 addresses (AAAA) fail, but most programs wait for them before they connect"
        } else {
            "containers do not find some names outside the cluster"
        };
        let texts = [&text, affected, hint];
        (!is_mild || self.blames_domains()).then(|| Symptom {
            severity: kind.severity_unless(is_mild),
            evidence: self.evidence(),
            ..symptom(kind, texts)
        })
    }

    /// Returns the evidence. Containers have chosen the names, so these stand only in the line that `support` redacts.
    fn evidence(&self) -> Vec<String> {
        let mut counts = BTreeMap::<_, usize>::new();
        self.failed.values().for_each(|failure| *counts.entry(*failure).or_default() += 1);
        let count = |(failure, names): (LookupFailure, usize)| match failure {
            LookupFailure::ServFail => format!("{names} with SERVFAIL"),
            LookupFailure::Refused => format!("{names} with REFUSED"),
            LookupFailure::Timeout => format!("{names} without a reply in time"),
            LookupFailure::Late => format!("{names} with an answer after {SLOW_REPLY:?} or more"),
            LookupFailure::Truncated => format!("{names} with a truncated answer that TCP does not complete"),
        };
        let failed = self.failed.len();
        let all = self.failed.len() + self.answered.len();
        let shown = |name: &&str| String::from_iter(name.chars().take(MAX_SHOWN_LENGTH));
        vec![
            format!(
                "{failed} of the {all} names that containers have asked for lately fail ({} %): {}",
                100 * failed / all.max(1),
                list(&Vec::from_iter(counts.into_iter().map(count)))
            ),
            format!("{LOOKED_UP}{}", list(&Vec::from_iter(self.failed.keys().take(MAX_SHOWN).map(shown)))),
        ]
    }
}

/// Whether a name is a domain, or lies below it.
fn is_in(name: &str, domain: &str) -> bool {
    name.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}
