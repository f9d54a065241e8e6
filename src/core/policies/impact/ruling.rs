//! Judges one end of a connection by the former and by the new policies. Unlike a packet, a record may lack what a rule asks for,
//! such as the address of a client outside. So whether a rule means a connection has three answers, and `None` is the unknown one.

use std::net::IpAddr;

use overlay_api::Verdict;
use overlay_api::model::{Direction, Peer, Ports, Rule, Selector, SelectorKey, Term};

use super::inclusion::{has_ports, includes_all, includes_peer, intersect};
use super::parties::Party;
use crate::cluster::intent::Intent;
use crate::policies::identity::Identity;
use crate::policies::names::{ResolvedNames, exact_name, is_opened_by_name};
use crate::policies::selection::{OtherEnd, Selection};

/// The other end, as far as it is known.
#[derive(Clone, Copy)]
pub(super) enum KnownEnd<'a> {
    /// One of some replicas, with their addresses if they run.
    Replicas(&'a Identity, &'a [IpAddr]),
    /// A container of which only the workload is known.
    Workload(&'a Identity),
    /// The host of the container, at this address.
    Host(IpAddr),
    /// Anything else.
    Other(&'a Peer),
}

/// A connection as one of its ends sees it.
#[derive(Clone, Copy)]
pub(super) struct Question<'a> {
    pub(super) direction: Direction,
    pub(super) other: KnownEnd<'a>,
    /// There are none if a name was only looked up.
    pub(super) ports: Option<Ports>,
    /// The verdict that the connection has had. It tells whether one of the rules that may mean it does.
    pub(super) recorded: Verdict,
    pub(super) intent: &'a Intent,
    pub(super) resolved: &'a ResolvedNames,
}

/// The verdict before a change, and the best and the worst that is possible after it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Shift {
    pub(super) before: Verdict,
    pub(super) best: Verdict,
    pub(super) worst: Verdict,
}

impl Shift {
    /// A connection gets the worse verdict of its two ends.
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            before: self.before.max(other.before),
            best: self.best.max(other.best),
            worst: self.worst.max(other.worst),
        }
    }
}

/// What some policies say about a connection.
struct Ruling<'a> {
    /// The verdict, unless one of `candidates` allows the connection.
    verdict: Verdict,
    /// The rules that may mean it.
    candidates: Vec<&'a Rule>,
}

impl Question<'_> {
    /// What the change of this container's policies does.
    pub(super) fn ask(&self, party: &Party<'_>) -> Shift {
        let of_connection = self.ports.map(|ports| self.of_connection(party, ports));
        of_connection.unwrap_or_default().and(self.of_lookup(party))
    }

    fn of_lookup(&self, party: &Party<'_>) -> Shift {
        let KnownEnd::Other(Peer::Dns(name)) = self.other else { return Shift::default() };
        let [before, after] =
            [party.before(), party.after()].map(|it| it.judge_lookup(name.as_str()).verdict);
        Shift { before, best: after, worst: after }
    }

    fn of_connection(&self, party: &Party<'_>, ports: Ports) -> Shift {
        let former = self.ruling(party.before(), ports);
        let new = self.ruling(party.after(), ports);
        let has_candidate_allowed = !former.candidates.is_empty() && self.recorded == Verdict::Allowed;
        let before = if has_candidate_allowed { Verdict::Allowed } else { former.verdict };
        if has_candidate_allowed && includes_all(&new.candidates, &former.candidates) {
            return Shift::default();
        }
        // A candidate that has not allowed the connection so far will not allow it after the change.
        let ruled_out = if before == Verdict::Allowed { &[][..] } else { &former.candidates };
        let best = if includes_all(ruled_out, &new.candidates) { new.verdict } else { Verdict::Allowed };
        Shift { before, best, worst: new.verdict }
    }

    fn ruling<'p>(&self, selection: &Selection<'p>, ports: Ports) -> Ruling<'p> {
        let mut candidates = Vec::new();
        let rules = selection.in_force(self.direction).filter_map(|policy| policy.rules(self.direction));
        for rule in rules.flatten() {
            let has_ports = has_ports(rule, ports);
            let is_namesake = match self.other {
                KnownEnd::Replicas(other, _) | KnownEnd::Workload(other) => {
                    selection.is_namesake(rule, other)
                }
                _ => false,
            };
            if has_ports == Some(false) || is_namesake {
                continue;
            }
            match self.is_meant_by(&rule.peer) {
                Some(false) => {}
                Some(true) if has_ports.is_some() => {
                    return Ruling { verdict: Verdict::Allowed, candidates: Vec::new() };
                }
                _ => candidates.push(rule),
            }
        }
        Ruling { verdict: selection.without_rule(self.direction).verdict, candidates }
    }

    fn is_meant_by(&self, peer: &Peer) -> Option<bool> {
        let is = |other: OtherEnd<'_>| other.is(peer, self.direction);
        match (self.other, peer) {
            (KnownEnd::Host(address), _) => Some(is(OtherEnd::Host(Some(address)))),
            (KnownEnd::Replicas(identity, _), Peer::Containers(selector)) => {
                Some(identity.matches(selector) == Some(true))
            }
            (KnownEnd::Workload(identity), Peer::Containers(selector)) => may_match(identity, selector),
            (KnownEnd::Replicas(_, addresses), Peer::Subnet(..)) => {
                let mut answers = addresses.iter().map(|address| is(OtherEnd::Outside(Some(*address), None)));
                answers.next().filter(|first| answers.all(|answer| answer == *first))
            }
            (KnownEnd::Other(other @ Peer::Subnet(seen, _)), Peer::Subnet(net, except)) => {
                let is_apart = !intersect(net, seen) || except.iter().any(|it| it.contains(seen));
                if is_apart { Some(false) } else { includes_peer(peer, other).then_some(true) }
            }
            (_, Peer::Subnet(..)) => None,
            (KnownEnd::Other(Peer::Subnet(seen, _)), Peer::Dns(pattern)) => {
                if self.resolved.names_of(seen.addr()).any(|name| name == pattern.as_str()) {
                    return Some(true);
                }
                // A name may have had the address earlier, but that does not undo a denial.
                let stays_denied = self.recorded == Verdict::Denied && exact_name(pattern.as_str()).is_some();
                (stays_denied || !is_opened_by_name(seen.addr(), self.intent)).then_some(false)
            }
            (KnownEnd::Other(Peer::Subnet(seen, _)), _) => {
                Some(is(OtherEnd::Outside(Some(seen.addr()), None)))
            }
            (KnownEnd::Other(Peer::Dns(name)), _) => Some(is(OtherEnd::Outside(None, Some(name.as_str())))),
            (KnownEnd::Other(Peer::Host), _) => Some(is(OtherEnd::Host(None))),
            (KnownEnd::Other(_), Peer::Dns(_)) => None,
            (KnownEnd::Other(_), _) => Some(is(OtherEnd::Outside(None, None))),
            (KnownEnd::Replicas(..) | KnownEnd::Workload(_), _) => Some(*peer == Peer::Any),
        }
    }
}

/// A workload has the project and the service of its containers, if these have any. Of other keys, it may not tell.
fn may_match(identity: &Identity, selector: &Selector) -> Option<bool> {
    let is_known = |term: &&Term| {
        matches!(term.key, SelectorKey::Project | SelectorKey::Service)
            || !identity.values(&term.key).is_empty()
    };
    let known = Selector::from_iter(selector.terms().filter(is_known).cloned());
    let matches = identity.matches(&known) == Some(true);
    (!matches || known == *selector).then_some(matches)
}
