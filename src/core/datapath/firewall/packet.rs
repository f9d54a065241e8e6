//! Decides whether a rule matches a kind of packets: always, sometimes or never.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use overlay_api::model::Protocol;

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

/// The VXLAN packets that come out of the tunnel.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TunnelInput {
    /// The tunnel's device.
    pub device: String,
    /// The data port.
    pub port: u16,
    /// The family of the nodes' addresses.
    pub family: Family,
    /// The addresses of the other nodes.
    pub peers: BTreeSet<IpAddr>,
}

/// The first packet of another node to a port of the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival<'a> {
    /// The device on which it arrives.
    pub device: &'a str,
    /// Its address family.
    pub family: Family,
    /// Its protocol.
    pub protocol: Protocol,
    /// Its destination port.
    pub port: u16,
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

/// A kind of packets.
#[derive(Debug, Clone, Copy)]
pub(super) enum Kind<'a> {
    /// Packets between endpoints and the outside.
    Forwarded(Packet, &'a Route),
    /// VXLAN from the tunnel, with this source or with any.
    Tunneled(&'a TunnelInput, Option<IpAddr>),
    /// Packets to a port of the host, from any source.
    Arriving(Arrival<'a>),
    /// The same from a source that no rule names.
    Stranger(Arrival<'a>),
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

impl Kind<'_> {
    /// The packets that open the same connections.
    pub(super) const fn first(self) -> Self {
        match self {
            Self::Forwarded(_, route) => Self::Forwarded(Packet::First, route),
            Self::Tunneled(..) | Self::Arriving(_) | Self::Stranger(_) => self,
        }
    }
}

impl Family {
    /// The family of an address.
    pub const fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

impl Route {
    /// The address family.
    pub fn family(&self) -> Family {
        Family::of(self.inside.addr())
    }
}

impl From<bool> for Matches {
    fn from(always: bool) -> Self {
        if always { Self::Always } else { Self::Never }
    }
}

impl Rule {
    pub(super) fn matches(&self, kind: Kind<'_>) -> Matches {
        self.matches.iter().map(|it| it.matches(kind)).min().unwrap_or(Matches::Always)
    }

    /// Whether the rule is for certain ports or senders. A named set may hold either.
    pub(super) fn names_ports_or_senders(&self) -> bool {
        self.matches
            .iter()
            .any(|it| !it.negated && matches!(it.test, Test::Port(..) | Test::Source(_) | Test::NamedSet))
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
    fn matches(&self, kind: Kind<'_>) -> Matches {
        let family = match kind {
            Kind::Forwarded(_, route) => route.family(),
            Kind::Tunneled(tunnel, _) => tunnel.family,
            Kind::Arriving(arrival) | Kind::Stranger(arrival) => arrival.family,
        };
        let result = match (&self.test, kind) {
            // A test of an address includes one of its family, which is not negated.
            (Test::Source(ranges) | Test::Destination(ranges), _)
                if ranges.iter().all(|range| Family::of(*range.start()) != family) =>
            {
                return Matches::Never;
            }
            (Test::Family(wanted), _) => (*wanted == family).into(),
            (Test::Unicast(unicast), _) => (*unicast).into(),
            (Test::Limit, _) => Matches::Usually,
            (_, Kind::Forwarded(packet, route)) => self.tests_forwarded(packet, route),
            // The host's routes to the other nodes lead past the tunnel.
            (Test::ReversePath, Kind::Tunneled(..)) => Matches::Never,
            (Test::Source(ranges), Kind::Tunneled(_, Some(source))) => {
                ranges.iter().any(|range| range.contains(&source)).into()
            }
            // VXLAN gets no replies, so each packet is a first one: the other direction has other ports.
            (_, Kind::Tunneled(TunnelInput { device, port, .. }, _)) => {
                self.tests_arrival(Arrival { device, family, protocol: Protocol::Udp, port: *port })
            }
            (Test::Source(ranges), Kind::Stranger(_)) => {
                ranges.iter().any(|it| it.start().is_unspecified()).into()
            }
            (Test::NamedSet, Kind::Stranger(_)) => Matches::Never,
            (_, Kind::Arriving(arrival) | Kind::Stranger(arrival)) => self.tests_arrival(arrival),
        };
        match (self.negated, result) {
            (false, result) => result,
            (true, Matches::Never) => Matches::Always,
            (true, Matches::Always) => Matches::Never,
            (true, _) => Matches::Sometimes,
        }
    }

    fn tests_arrival(&self, Arrival { device, protocol, port, .. }: Arrival<'_>) -> Matches {
        match &self.test {
            Test::Input(names) => names.iter().any(|name| fits(name, device)).into(),
            Test::State(states) => states.iter().any(|name| name == "new").into(),
            Test::Protocol(Some(protocols)) => protocols.contains(&protocol).into(),
            Test::Port(Some(other), _) if *other != protocol => Matches::Never,
            Test::Port(_, ranges) => ranges.iter().any(|range| range.contains(&port)).into(),
            Test::Output(_) => Matches::Never,
            Test::ReversePath => Matches::Always,
            _ => Matches::Sometimes,
        }
    }

    fn tests_forwarded(&self, packet: Packet, route: &Route) -> Matches {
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
        match &self.test {
            Test::Input(names) => on_device(names, !is_reply),
            Test::Output(names) => on_device(names, is_reply),
            Test::Source(ranges) => in_ranges(ranges, !is_reply),
            Test::Destination(ranges) => in_ranges(ranges, is_reply),
            Test::State(states) => {
                let state = if packet == Packet::First { "new" } else { "established" };
                states.iter().any(|name| name == state).into()
            }
            _ => Matches::Sometimes,
        }
    }
}

fn fits(pattern: &str, device: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == device, |start| device.starts_with(start))
}
