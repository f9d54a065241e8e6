//! Follows a kind of packets through the chains of a table. Only rules that match all of them count.

use std::collections::BTreeSet;

use super::packet::{Arrival, Kind, Matches, Packet, Route};
use super::{Action, Hook, Place, Rule, RuleId, Table};

/// The deepest jump that is followed. nftables allows 16.
const MAX_DEPTH: usize = 64;

/// A rule or a policy that drops the packets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    /// The name of its chain.
    pub chain: String,
    /// The rule; `None` for the chain's policy.
    pub rule: Option<RuleId>,
    /// Whether it drops the replies, and not what endpoints send.
    pub drops_replies: bool,
}

/// One pass through the chains.
pub(super) struct Walk<'a> {
    table: &'a Table,
    kind: Kind<'a>,
    /// The places of the agent's rules.
    accepted_at: &'a [Place],
    /// Packets leave a chain by a `return` that matches at least so often.
    returns: Matches,
    /// A chain that was entered before has returned, and would do so again.
    entered: BTreeSet<&'a str>,
    /// The current rule, and before it those that have led to its chain.
    path: Vec<Place>,
}

enum Outcome {
    Accepted,
    Dropped,
    Returned,
}

impl Table {
    /// Finds what still drops the packets if the agent's rules are at these places.
    pub fn blockers(&self, route: &Route, accepted_at: &[Place]) -> Vec<Blocker> {
        // The kernel has not chosen the way yet.
        let unrouted = Route { outside: None, ..route.clone() };
        let blocker = |(name, hook): (&str, Hook)| {
            let (route, packets) = match hook {
                Hook::Prerouting => (&unrouted, &[Packet::First][..]),
                Hook::Forward => (route, &Packet::ALL[..]),
                Hook::Input => return None,
            };
            packets.iter().find_map(|packet| {
                let walk = Walk::new(self, Kind::Forwarded(*packet, route), accepted_at, Matches::Usually);
                Some(self.blocker(name, &walk.dropped(name)?, *packet == Packet::Reply))
            })
        };
        self.base_chains().filter_map(blocker).collect()
    }

    /// Whether the table drops these packets, whoever sends them.
    pub fn closes(&self, arrival: Arrival<'_>) -> bool {
        self.dropper(Kind::Arriving(arrival)).is_some()
    }

    /// The base chain that drops all of these arriving packets.
    pub(super) fn dropper(&self, kind: Kind<'_>) -> Option<&str> {
        let drops = |name| Walk::new(self, kind, &[], Matches::Sometimes).dropped(name).is_some();
        self.base_chains().find(|(name, hook)| *hook != Hook::Forward && drops(name)).map(|(name, _)| name)
    }

    /// Names the reason for which packets are dropped at the end of this path from a base chain.
    pub(super) fn blocker(&self, base: &str, path: &[Place], drops_replies: bool) -> Blocker {
        // A chain that many rules lead to, such as one that logs and drops, does not tell the reason.
        let is_reason = |place: &&Place| self.rule_at(place).is_some_and(|rule| rule.is_specific());
        let drops = |place: &&Place| {
            self.rule_at(place).is_some_and(|rule| matches!(rule.action, Action::Drop | Action::Reject))
        };
        let last = path.last().filter(drops);
        let place = last.and_then(|last| path.iter().rfind(is_reason).or(Some(last)));
        Blocker {
            chain: place.map_or(base, |place| &place.chain).to_owned(),
            rule: place.and_then(|place| self.rule_at(place)).map(|rule| rule.id.clone()),
            drops_replies,
        }
    }

    pub(super) fn base_chains(&self) -> impl Iterator<Item = (&str, Hook)> {
        self.chains.iter().filter_map(|(name, chain)| Some((name.as_str(), chain.hook?)))
    }
}

impl<'a> Walk<'a> {
    pub(super) const fn new(
        table: &'a Table,
        kind: Kind<'a>,
        accepted_at: &'a [Place],
        returns: Matches,
    ) -> Self {
        Self { table, kind, accepted_at, returns, entered: BTreeSet::new(), path: Vec::new() }
    }

    /// Returns the jumps from a base chain to the place where the packets are dropped, and that place. For the policy, it is where
    /// they leave the chains.
    pub(super) fn dropped(mut self, base: &'a str) -> Option<Vec<Place>> {
        match self.enter(base) {
            Outcome::Dropped => Some(self.path),
            Outcome::Returned if self.table.chains.get(base)?.policy_drops => Some(self.path),
            _ => None,
        }
    }

    /// An exception for the first packets of some connections is meant for their other packets too.
    fn is_exception(&self, rule: &Rule, matches: Matches) -> bool {
        let of_first = rule.matches(self.kind.first());
        matches >= self.returns || (self.returns == Matches::Sometimes && of_first >= self.returns)
    }

    /// A port that is open to some senders may be open to the nodes.
    fn opens_for_some(&mut self, rule: &'a Rule) -> bool {
        matches!(self.kind, Kind::Arriving(_) | Kind::Stranger(_))
            && rule.names_ports_or_senders()
            && (rule.action == Action::Accept
                || rule.action.target().is_some_and(|target| matches!(self.enter(target), Outcome::Accepted)))
    }

    fn enter(&mut self, name: &'a str) -> Outcome {
        let depth = self.path.len();
        let Some(chain) = self.table.chains.get(name) else { return Outcome::Returned };
        if depth == MAX_DEPTH || !self.entered.insert(name) {
            return Outcome::Returned;
        }
        self.path.push(Place { chain: name.to_owned(), index: 0 });
        for index in 0..=chain.rules.len() {
            self.path.truncate(depth + 1);
            self.path[depth].index = index;
            if self.accepted_at.contains(&self.path[depth]) {
                return Outcome::Accepted;
            }
            let Some(rule) = chain.rules.get(index) else { break };
            match (&rule.action, rule.matches(self.kind)) {
                // What a chain drops behind its exceptions, such as behind a list of allowed addresses, is no catch-all.
                (Action::Return, matches) if depth > 0 && self.is_exception(rule, matches) => break,
                (Action::Return, Matches::Always) => break,
                (Action::Accept, Matches::Always) => return Outcome::Accepted,
                (Action::Drop | Action::Reject, Matches::Always) => return Outcome::Dropped,
                (Action::Goto(target), Matches::Always) => return self.enter(target),
                (Action::Jump(target), Matches::Always) => match self.enter(target) {
                    Outcome::Returned => {}
                    outcome => return outcome,
                },
                (_, Matches::Sometimes | Matches::Usually) if self.opens_for_some(rule) => {
                    return Outcome::Accepted;
                }
                _ => {}
            }
        }
        Outcome::Returned
    }
}
