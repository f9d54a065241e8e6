//! The policies that select one container, and what they say about one connection. The data path gets the same answers from the
//! [compiled](super::Rulebook) rules.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use overlay_api::Verdict;
use overlay_api::model::{Direction, DnsPattern, Peer, Policy, PolicyMode, Rule};

use super::identity::{Identity, relative_terms};
use crate::cluster::intent::Intent;

pub(super) const DIRECTIONS: [Direction; 2] = [Direction::In, Direction::Out];

/// The policies of a container. Those for fewer containers come first.
#[derive(Debug, Clone, Default)]
pub struct Selection<'a> {
    certain: Vec<&'a Policy>,
    /// Those that may select it once its identity is complete. They restrict it already, and allow nothing.
    possible: Vec<&'a Policy>,
    /// The container's project, if a rule names a service without one. Such a rule means no service of another project.
    pub project: Option<String>,
}

/// The other end of a connection.
#[derive(Debug, Clone, Copy)]
pub enum OtherEnd<'a> {
    /// An endpoint that uses its own address.
    Endpoint(&'a Identity, IpAddr),
    /// The container's host.
    Host(Option<IpAddr>),
    /// Anything else, and the name under which the container knows it.
    Outside(Option<IpAddr>, Option<&'a str>),
}

/// What a container's policies say.
#[derive(Debug, Clone)]
pub struct Judgement<'a> {
    /// The verdict.
    pub verdict: Verdict,
    /// The policy that allows it, or those that restrict the direction and do not. There are none if no policy restricts it.
    pub policies: Vec<&'a Policy>,
    /// The rule that allows it.
    pub rule: Option<&'a Rule>,
}

impl<'a> Selection<'a> {
    /// Finds the policies of a container.
    pub fn of(identity: &Identity, intent: &'a Intent) -> Self {
        let mut selection = Self::default();
        for policy in intent.policies.values() {
            match identity.matches(&policy.selector) {
                Some(true) => selection.certain.push(policy),
                Some(false) => {}
                None => selection.possible.push(policy),
            }
        }
        selection.certain.sort_by_key(|policy| Reverse(policy.selector.terms().count()));
        let mut peers =
            selection.certain.iter().flat_map(|policy| policy.all_rules()).map(|(_, rule)| &rule.peer);
        let is_relative =
            |peer: &Peer| matches!(peer, Peer::Containers(it) if relative_terms(it).next().is_some());
        selection.project = identity.project().filter(|_| peers.any(is_relative)).map(str::to_owned);
        selection
    }

    /// Whether any policy is for the container.
    pub const fn is_watched(&self) -> bool {
        !self.certain.is_empty() || !self.possible.is_empty()
    }

    /// Whether one of its policies learns.
    pub fn is_learning(&self) -> bool {
        self.certain.iter().any(|policy| policy.mode == PolicyMode::Learn)
    }

    /// The strictest mode among the policies that name a direction.
    pub fn mode(&self, direction: Direction) -> Option<PolicyMode> {
        self.restricting(direction).map(|policy| policy.mode).min()
    }

    /// The policies whose rules count. One that audits allows nothing that another one enforces.
    pub fn in_force(&self, direction: Direction) -> impl Iterator<Item = &'a Policy> {
        let mode = self.mode(direction);
        self.certain.iter().copied().filter(move |it| Some(it.mode) == mode && it.rules(direction).is_some())
    }

    fn restricting(&self, direction: Direction) -> impl Iterator<Item = &'a Policy> {
        self.certain.iter().chain(&self.possible).copied().filter(move |it| it.rules(direction).is_some())
    }

    /// Judges a connection to this port of this IP protocol.
    pub fn judge(
        &self,
        direction: Direction,
        other: OtherEnd<'_>,
        (protocol, port): (u8, u16),
    ) -> Judgement<'a> {
        let is_meant =
            |rule: &Rule| !matches!(other, OtherEnd::Endpoint(it, _) if self.is_namesake(rule, it));
        self.judge_by(direction, |rule| {
            rule.has_port(protocol, port) && other.is(&rule.peer, direction) && is_meant(rule)
        })
    }

    /// Whether a rule matches the `other` container at most by the name of its service in another project.
    pub(super) fn is_namesake(&self, rule: &Rule, other: &Identity) -> bool {
        matches!(&rule.peer, Peer::Containers(selector) if other.is_namesake(selector, self.project.as_deref()))
    }

    /// Judges a DNS query for a name outside, in lower case. Where no answer could be used, the query itself could still carry data out.
    pub fn judge_lookup(&self, name: &str) -> Judgement<'a> {
        self.judge_by(Direction::Out, |rule| {
            OtherEnd::Outside(None, Some(name)).is(&rule.peer, Direction::Out)
        })
    }

    fn judge_by(&self, direction: Direction, allows: impl Fn(&Rule) -> bool) -> Judgement<'a> {
        let allowing =
            |policy: &'a Policy| Some((policy, policy.rules(direction)?.iter().find(|rule| allows(rule))?));
        if let Some((policy, rule)) = self.in_force(direction).find_map(allowing) {
            return Judgement { verdict: Verdict::Allowed, policies: vec![policy], rule: Some(rule) };
        }
        self.without_rule(direction)
    }

    /// Judges a connection that no rule allows.
    pub fn without_rule(&self, direction: Direction) -> Judgement<'a> {
        let mode = self.mode(direction);
        let verdict = match mode {
            Some(PolicyMode::Enforce) => Verdict::Denied,
            Some(PolicyMode::Audit) => Verdict::Audited,
            Some(PolicyMode::Learn) | None => Verdict::Allowed,
        };
        Judgement {
            verdict,
            policies: self.restricting(direction).filter(|it| Some(it.mode) == mode).collect(),
            rule: None,
        }
    }
}

/// Multicast and broadcast addresses. Their packets go to containers, so `outside` does not mean them.
pub(crate) const GROUPS: [IpNet; 3] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 4),
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::BROADCAST), 32),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0)), 8),
];

pub(crate) fn is_group(prefix: IpNet) -> bool {
    GROUPS.iter().any(|groups| groups.contains(&prefix))
}

/// The pattern that matches this name and no other, if there is one. A query may have any bytes, also `*`.
pub fn exact_name(name: &str) -> Option<DnsPattern> {
    name.parse().ok().filter(|_| !name.contains('*'))
}

impl OtherEnd<'_> {
    /// Whether a rule in this direction means it.
    pub(super) fn is(self, peer: &Peer, direction: Direction) -> bool {
        match (peer, self) {
            (Peer::Any, _) | (Peer::Host, Self::Host(_)) => true,
            (Peer::Outside, Self::Outside(address, _)) => !address.is_some_and(|it| is_group(it.into())),
            (Peer::Outside, Self::Host(_)) => direction == Direction::In,
            (Peer::Containers(selector), Self::Endpoint(identity, _)) => {
                identity.matches(selector) == Some(true)
            }
            (Peer::Dns(pattern), Self::Outside(_, Some(name))) => pattern.matches(name),
            (
                Peer::Subnet(net, except),
                Self::Endpoint(_, address) | Self::Host(Some(address)) | Self::Outside(Some(address), _),
            ) => net.contains(&address) && !except.iter().any(|net| net.contains(&address)),
            _ => false,
        }
    }

    /// How a rule would name it.
    pub fn as_peer(self) -> Peer {
        match self {
            Self::Endpoint(identity, _) => Peer::Containers(identity.workload()),
            Self::Host(_) => Peer::Host,
            Self::Outside(address, name) => {
                let named = name.and_then(exact_name).map(Peer::Dns);
                named.or(address.map(Peer::address)).unwrap_or(Peer::Outside)
            }
        }
    }
}
