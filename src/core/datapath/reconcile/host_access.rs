//! What the host's own network stack does for endpoints: it routes, filters and masquerades their packets to the host
//! and to the outside. It also keeps the host's own connections off the published ports.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{PortRange, Protocol};

use super::tables::{PortKey, ServiceTables, Tables};
use crate::addresses::EgressIpId;
use crate::cluster::model::Attachment;
use crate::containers::exposure::{self, Entrance};

/// The MTU of Ethernet, and so of the outside.
const USUAL_MTU: u16 = 1500;

/// The parameters of the host's network stack for endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostAccess {
    /// The device behind which the host sees its endpoints: the VXLAN device.
    pub device: String,
    /// The size in bytes of the largest packet that every endpoint accepts.
    pub mtu: u16,
    /// The source ports of masqueraded TCP connections. None of them is published, because the mesh takes all packets
    /// for published ports.
    pub tcp_ports: PortRange,
    /// The source ports of masqueraded UDP flows. None of them is published.
    pub udp_ports: PortRange,
    /// The connections that get their source port from another range, so that a free port stays as it is, and a low one stays low.
    /// The first rule that matches applies.
    pub port_rules: Vec<PortRule>,
    /// Whether a UDP port is published, from which its backends may send.
    pub publishes_udp: bool,
    /// Whether peers may send containers' segments to this host as plain IP.
    pub routes_directly: bool,
    /// The source addresses that egress clients get, each with the number of its egress IP.
    pub egress_ips: BTreeMap<IpAddr, EgressIpId>,
    /// The host's interfaces in exposed networks, each with the machines that may use it too.
    pub routed: BTreeSet<(String, Entrance)>,
}

/// Connections that come from certain source ports, and the ports that they may get. None of those is published.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PortRule {
    /// The protocol.
    pub protocol: Protocol,
    /// The containers' ports.
    pub from: PortRange,
    /// The host's ports. A connection keeps its port if that is among these, and free.
    pub to: PortRange,
}

impl PortRule {
    /// The most gaps between published ports that get a rule, of the low ports and of the others.
    const MAX_GAPS: usize = 8;
    /// A gap with fewer ports could run out of them.
    const MIN_PORTS: u16 = 8;

    /// The rules for a protocol whose `published` ports are these, in ascending order.
    fn all(protocol: Protocol, published: &[u16]) -> Vec<Self> {
        let own = |gap: &PortRange| Self { protocol, from: *gap, to: *gap };
        let [low, high] = [PortRange::PRIVILEGED, PortRange::UNPRIVILEGED].map(|ports| {
            let mut gaps = gaps(published.iter().copied(), ports);
            gaps.retain(|gap| gap.last() - gap.first() >= Self::MIN_PORTS - 1);
            gaps.truncate(Self::MAX_GAPS);
            gaps
        });
        let rest_of_low =
            low.first().map(|largest| Self { protocol, from: PortRange::PRIVILEGED, to: *largest });
        low.iter().skip(1).map(own).chain(rest_of_low).chain(high.iter().skip(1).map(own)).collect()
    }
}

impl HostAccess {
    /// Computes the parameters. Without an endpoint or an egress IP on this node, the host needs nothing, unless it `has_rules`
    /// from earlier ones: those must not keep an address that was removed.
    pub fn new<'a>(
        device: &str,
        (tables, services): (&Tables, &ServiceTables),
        egress_ips: &BTreeMap<IpAddr, EgressIpId>,
        attachments: impl Iterator<Item = &'a Attachment>,
        has_rules: bool,
    ) -> Option<Self> {
        let of_egress_clients = tables.vteps.values().map(|peer| peer.mtu).chain([USUAL_MTU]);
        let of_networks = tables.networks.values().map(|network| network.mtu).min();
        // A network's MTU is that of the narrowest path already.
        let mtu = of_networks
            .or_else(|| of_egress_clients.min().filter(|_| has_rules || !egress_ips.is_empty()))?;
        let routed = attachments.filter(|it| it.netns.is_host()).flat_map(|attachment| {
            exposure::entrances(&attachment.endpoint).map(|entrance| (attachment.ifname.clone(), entrance))
        });
        let ports = |protocol| largest_gap(published(services, protocol, PortRange::UNPRIVILEGED.first()));
        let tcp_ports = ports(Protocol::Tcp);
        let udp_ports = ports(Protocol::Udp);
        let rules = |protocol| PortRule::all(protocol, &Vec::from_iter(published(services, protocol, 1)));
        Some(Self {
            port_rules: [Protocol::Tcp, Protocol::Udp].into_iter().flat_map(rules).collect(),
            publishes_udp: published(services, Protocol::Udp, 1).next().is_some(),
            routes_directly: tables.node.is_some_and(|node| node.direct_routing),
            device: device.to_owned(),
            mtu,
            tcp_ports,
            udp_ports,
            egress_ips: egress_ips.clone(),
            routed: routed.collect(),
        })
    }
}

/// Published ports that the kernel may also give to a connection of the host, or of a container on one of its bridges. The mesh
/// would take the replies, so such a connection gets another source port by NAT.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortClash {
    /// The protocol.
    pub protocol: Protocol,
    /// The ports.
    pub published: Vec<PortRange>,
    /// The ports that those connections get instead.
    pub free: PortRange,
}

impl PortClash {
    /// The start of `ip_local_port_range` in a new network namespace, such as that of a container.
    const USUAL_FIRST_EPHEMERAL: u16 = 32_768;

    /// Finds the clashes on a host whose `ip_local_port_range` starts at `first_ephemeral`.
    pub fn all(services: &ServiceTables, first_ephemeral: Option<u16>) -> Vec<Self> {
        let first = first_ephemeral.unwrap_or(u16::MAX).min(Self::USUAL_FIRST_EPHEMERAL);
        let of = |protocol| {
            let clashing =
                published(services, protocol, first).filter_map(|port| PortRange::new(port, port).ok());
            let clashing = Some(PortRange::merged(clashing.collect())).filter(|ports| !ports.is_empty())?;
            let free = largest_gap(published(services, protocol, PortRange::UNPRIVILEGED.first()));
            Some(Self { protocol, published: clashing, free })
        };
        [Protocol::Tcp, Protocol::Udp].into_iter().filter_map(of).collect()
    }
}

/// The published ports from `first` on, in ascending order.
fn published(services: &ServiceTables, protocol: Protocol, first: u16) -> impl Iterator<Item = u16> {
    let keys = services.ports.range(PortKey { protocol, port: first, address: None }..).map(|(key, _)| key);
    keys.take_while(move |key| key.protocol == protocol).map(|key| key.port)
}

/// Returns the largest range of unprivileged ports that contains none of `published`, which are sorted. If there is no
/// such range, all ports must do. A port may occur several times.
fn largest_gap(published: impl Iterator<Item = u16>) -> PortRange {
    gaps(published, PortRange::UNPRIVILEGED).first().copied().unwrap_or(PortRange::UNPRIVILEGED)
}

/// Returns the ranges of `ports` that lie between the `published` ones, the largest first.
fn gaps(published: impl Iterator<Item = u16>, ports: PortRange) -> Vec<PortRange> {
    let ends = published.filter(|port| (ports.first()..=ports.last()).contains(port));
    let ends = ends.map(u32::from).chain([u32::from(ports.last()) + 1]);
    let gaps =
        ends.scan(u32::from(ports.first()), |first, end| Some((std::mem::replace(first, end + 1), end)));
    let range =
        |(first, end): (u32, u32)| PortRange::new(first.try_into().ok()?, (end - 1).try_into().ok()?).ok();
    let mut gaps = Vec::from_iter(gaps.filter_map(range));
    gaps.sort_by_key(|gap| Reverse((gap.last() - gap.first(), gap.first())));
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn masqueraded_connections_get_the_largest_range_without_a_published_port() {
        let gap = |published: &[u16]| largest_gap(published.iter().copied()).to_string();
        assert_eq!(gap(&[]), "1024-65535");
        assert_eq!(gap(&[8080]), "8081-65535");
        assert_eq!(gap(&[1024, 1025, 60_000]), "1026-59999");
        assert_eq!(gap(&[30_000, 30_000, 65_535]), "30001-65534");
        assert_eq!(gap(&(1024..=65_535).collect::<Vec<_>>()), "1024-65535");
    }

    #[test]
    fn a_free_port_stays_as_it_is_and_a_low_one_stays_low() {
        let rules = PortRule::all(Protocol::Udp, &[53, 500, 5060, 5062, 40_000]);
        let range = |port| {
            let rule = rules.iter().find(|rule| (rule.from.first()..=rule.from.last()).contains(&port));
            rule.map(|rule| rule.to.to_string())
        };
        assert_eq!(
            [123, 500, 800].map(range),
            ["54-499", "501-1023", "501-1023"].map(|it| Some(it.to_owned()))
        );
        assert_eq!([4500, 50_000].map(range), ["1024-5059", "40001-65535"].map(|it| Some(it.to_owned())));
        // These get the largest range.
        assert_eq!([5060, 5061, 6000].map(range), [None, None, None]);
        assert_eq!(PortRule::all(Protocol::Tcp, &Vec::from_iter(1..=1023)), []);
    }
}
