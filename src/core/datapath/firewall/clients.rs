//! What a table does to the new clients of published ports. The kernel decides on each client. These functions only tell whether it has
//! to be asked, and what an operator should know.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use overlay_api::model::Publish;
use serde::{Deserialize, Serialize};

use super::packet::{Arrival, Kind, Matches};
use super::{Action, Hook, Match, Rule, Table, Test};

/// The chain for an operator's rules about the ports that Docker publishes. It sees only what the host forwards.
const DOCKER_USER: &str = "DOCKER-USER";

/// Ranges of addresses, each by its first and its last one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Destinations(pub BTreeSet<(IpAddr, IpAddr)>);

impl Destinations {
    /// All addresses.
    pub fn all() -> Self {
        Self([(Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::from_bits(u128::MAX).into())].into())
    }

    /// Whether a range has this address.
    pub fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&address))
    }
}

/// How far a firewall shuts a port, from the least to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Closure {
    /// It is open to the public, but a rule may drop single clients.
    Perhaps,
    /// It is open only to some senders, or only to IPv4.
    ToStrangers,
    /// It is open only to IPv6, which most clients lack.
    ToIpv4,
    /// Nobody gets in.
    ToAll,
    /// `DOCKER-USER` restricts it, but is not asked.
    Unasked,
}

/// What one node's firewall does to a published port.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShutPort {
    /// The port.
    pub port: Publish,
    /// How far it is shut.
    pub closure: Closure,
    /// The firewall's name.
    pub firewall: String,
    /// The command that opens the port, or that lets `DOCKER-USER` judge it.
    pub command: String,
}

impl ShutPort {
    /// Sums up what a firewall does to a port in IPv4 and in IPv6.
    pub fn of_both_families([mut v4, mut v6]: [Option<Self>; 2]) -> Option<Self> {
        let drops_all = |shut: &&mut Self| shut.closure == Closure::ToAll;
        match (v4.as_mut().filter(drops_all), v6.as_mut().filter(drops_all)) {
            (Some(v4), None) => v4.closure = Closure::ToIpv4,
            (None, Some(v6)) => v6.closure = Closure::ToStrangers,
            _ => {}
        }
        v6.into_iter().chain(v4).max_by_key(|shut| shut.closure)
    }

    /// What the firewall does, as in "ufw drops all clients of 8080/tcp".
    pub fn cause(&self) -> String {
        let (firewall, port) =
            (&self.firewall, format!("{}/{}", self.port.published(), self.port.protocol()));
        match self.closure {
            Closure::Perhaps => format!("{firewall} judges the clients of {port}"),
            Closure::ToStrangers => format!("{firewall} admits only some clients to {port}"),
            Closure::ToIpv4 => format!("{firewall} drops all IPv4 clients of {port}"),
            Closure::ToAll => format!("{firewall} drops all clients of {port}"),
            Closure::Unasked => format!("{DOCKER_USER} restricts {port}, but does not see Overlay's clients"),
        }
    }

    /// What to do about it.
    pub fn hint(&self) -> String {
        let goal = if self.closure == Closure::Unasked { "let it judge them" } else { "open the port" };
        format!(
            "to {goal}, run `{}` there; a service with `--firewall ignore` asks no firewall",
            self.command
        )
    }
}

impl Table {
    /// The addresses of the host for which the table may drop an arriving packet. It errs only towards more.
    pub fn guarded(&self) -> Destinations {
        let bases =
            Vec::from_iter(self.base_chains().filter(|(_, hook)| *hook != Hook::Forward).map(|it| it.0));
        if bases.iter().any(|name| self.chains[*name].policy_drops) {
            return Destinations::all();
        }
        let may_drop = |rule: &&Rule| matches!(rule.action, Action::Drop | Action::Reject | Action::Other);
        let ranges = |rule: &Rule| match rule.destinations() {
            Some(ranges) => ranges.iter().map(|range| (*range.start(), *range.end())).collect(),
            None => Destinations::all().0,
        };
        Destinations(self.reachable(bases, |_| true).into_iter().filter(may_drop).flat_map(ranges).collect())
    }

    /// How far the table shuts a port, and the chain that does it. `target` is the port of the backends, which the rules of `DOCKER-USER` see.
    pub fn closure(&self, arrival: Arrival<'_>, target: u16) -> Option<(Closure, &str)> {
        let is_restricted = |port| self.restricts(DOCKER_USER, Arrival { port, ..arrival });
        let inputs =
            Vec::from_iter(self.base_chains().filter(|(_, hook)| *hook == Hook::Input).map(|it| it.0));
        let may_match = |rule: &Rule| rule.matches(Kind::Arriving(arrival)) != Matches::Never;
        let asks_docker_user = || {
            self.reachable(inputs.clone(), may_match).iter().any(|it| it.action.target() == Some(DOCKER_USER))
        };
        if (is_restricted(arrival.port) || is_restricted(target)) && !asks_docker_user() {
            return Some((Closure::Unasked, "INPUT"));
        }
        let to_all = self.dropper(Kind::Arriving(arrival)).map(|chain| (Closure::ToAll, chain));
        let to_strangers =
            || self.dropper(Kind::Stranger(arrival)).map(|chain| (Closure::ToStrangers, chain));
        let perhaps = || Some((Closure::Perhaps, *inputs.first().filter(|_| !self.guarded().0.is_empty())?));
        to_all.or_else(to_strangers).or_else(perhaps)
    }

    /// Whether a chain may drop these packets. A rule that names a destination is meant for a container on a bridge.
    fn restricts(&self, chain: &str, arrival: Arrival<'_>) -> bool {
        let kind = Kind::Arriving(arrival);
        let applies = |rule: &Rule| rule.destinations().is_none() && rule.matches(kind) != Matches::Never;
        let drops = |rule: &Rule| matches!(rule.action, Action::Drop | Action::Reject);
        let ends = |rule: &Rule| {
            matches!(rule.action, Action::Accept | Action::Return) && rule.matches(kind) == Matches::Always
        };
        let rules = self.chains.get(chain).into_iter().flat_map(|chain| &chain.rules);
        rules.take_while(|rule| !ends(rule)).filter(|rule| applies(rule)).any(|rule| {
            drops(rule)
                || self.reachable(Vec::from_iter(rule.action.target()), applies).into_iter().any(drops)
        })
    }

    /// The rules of these chains that apply, and of the chains to which those lead.
    fn reachable<'a>(&'a self, mut chains: Vec<&'a str>, applies: impl Fn(&Rule) -> bool) -> Vec<&'a Rule> {
        let (mut rules, mut entered) = (Vec::new(), BTreeSet::new());
        while let Some(name) = chains.pop() {
            let Some(chain) = self.chains.get(name).filter(|_| entered.insert(name)) else { continue };
            for rule in chain.rules.iter().filter(|rule| applies(rule)) {
                chains.extend(rule.action.target());
                rules.push(rule);
            }
        }
        rules
    }
}

impl Rule {
    /// The destinations to which the rule is confined.
    fn destinations(&self) -> Option<&[std::ops::RangeInclusive<IpAddr>]> {
        self.matches.iter().find_map(|it| match it {
            Match { test: Test::Destination(ranges), negated: false } => Some(&ranges[..]),
            _ => None,
        })
    }
}
