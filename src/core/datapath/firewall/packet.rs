//! Decides whether a rule matches a kind of packets: always, sometimes or never.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;

use super::{Match, Rule, Test};

/// The way between the endpoints and the outside, for one address family.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    /// The device behind which the host sees its endpoints.
    pub device: String,
    /// The addresses under which it sees them.
    pub inside: IpNet,
    /// The device that leads to the outside, if there is one.
    pub outside: Option<String>,
}

/// IPv4 or IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

/// The packets of a connection that an endpoint opens.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Packet {
    First,
    Reply,
    Later,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Matches {
    Never,
    Sometimes,
    /// Unless there are too many.
    Usually,
    Always,
}

impl Packet {
    pub(super) const ALL: [Self; 3] = [Self::First, Self::Reply, Self::Later];
}

impl Route {
    /// The address family.
    pub const fn family(&self) -> Family {
        match self.inside {
            IpNet::V4(_) => Family::V4,
            IpNet::V6(_) => Family::V6,
        }
    }
}

impl From<bool> for Matches {
    fn from(always: bool) -> Self {
        if always { Self::Always } else { Self::Never }
    }
}

impl Rule {
    pub(super) fn matches(&self, packet: Packet, route: &Route) -> Matches {
        self.matches.iter().map(|it| it.matches(packet, route)).min().unwrap_or(Matches::Always)
    }

    /// Whether the rule's author has chosen the packets by their device or their addresses. "All but those of docker0" is no such
    /// choice.
    pub(super) fn is_specific(&self) -> bool {
        self.matches.iter().any(|Match { test, negated }| match test {
            Test::Input(_) | Test::Output(_) => !negated,
            Test::Source(_) | Test::Destination(_) | Test::Family(_) => true,
            _ => false,
        })
    }
}

impl Match {
    fn matches(&self, packet: Packet, route: &Route) -> Matches {
        let is_reply = packet == Packet::Reply;
        let on_device = |names: &[String], is_inside: bool| {
            let device = if is_inside { Some(&route.device) } else { route.outside.as_ref() };
            device.map_or(Matches::Sometimes, |device| names.iter().any(|name| fits(name, device)).into())
        };
        let in_ranges = |ranges: &[RangeInclusive<IpAddr>], is_inside: bool| {
            let all = if is_inside { route.inside } else { IpNet::new_assert(route.inside.addr(), 0) };
            let (first, last) = (all.network(), all.broadcast());
            let overlaps = ranges.iter().any(|range| *range.start() <= last && first <= *range.end());
            // The outside is so large that "all but these addresses" is nearly all of it.
            let is_negligible = self.negated && !is_inside;
            if ranges.iter().any(|range| range.contains(&first) && range.contains(&last)) {
                Matches::Always
            } else if overlaps && !is_negligible {
                Matches::Sometimes
            } else {
                Matches::Never
            }
        };
        let result = match &self.test {
            // A test of an address includes one of its family, which is not negated.
            Test::Source(ranges) | Test::Destination(ranges)
                if ranges.iter().all(|range| range.start().is_ipv4() != route.inside.addr().is_ipv4()) =>
            {
                return Matches::Never;
            }
            Test::Input(names) => on_device(names, !is_reply),
            Test::Output(names) => on_device(names, is_reply),
            Test::Source(ranges) => in_ranges(ranges, !is_reply),
            Test::Destination(ranges) => in_ranges(ranges, is_reply),
            Test::State(states) => {
                let state = if packet == Packet::First { "new" } else { "established" };
                states.iter().any(|name| name == state).into()
            }
            Test::Family(family) => (*family == route.family()).into(),
            Test::Unicast(unicast) => (*unicast).into(),
            Test::Limit => Matches::Usually,
            Test::Protocol | Test::Unknown => Matches::Sometimes,
        };
        match (self.negated, result) {
            (false, result) => result,
            (true, Matches::Never) => Matches::Always,
            (true, Matches::Always) => Matches::Never,
            (true, _) => Matches::Sometimes,
        }
    }
}

fn fits(pattern: &str, device: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == device, |start| device.starts_with(start))
}
