//! What the host's own network stack does for endpoints: it routes, filters and masquerades their packets to the host
//! and to the outside. It also keeps the host's own connections off the published ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Attachment, PortRange, Protocol};

use super::tables::{PortKey, ServiceTables, Tables};
use crate::addresses::EgressIpId;
use crate::containers::exposure;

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
    /// The source addresses that egress clients get, each with the number of its egress IP.
    pub egress_ips: BTreeMap<IpAddr, EgressIpId>,
    /// The host's interfaces in exposed networks, each with the machines that may use it too.
    pub routed: BTreeSet<(String, IpNet)>,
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
            exposure::allowed(&attachment.endpoint)
                .into_iter()
                .map(|subnet| (attachment.ifname.clone(), subnet))
        });
        let ports = |protocol| largest_gap(published(services, protocol, PortRange::UNPRIVILEGED.first()));
        let tcp_ports = ports(Protocol::Tcp);
        let udp_ports = ports(Protocol::Udp);
        Some(Self {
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
    let ends = published.map(u32::from).chain([u32::from(u16::MAX) + 1]);
    let gaps = ends.scan(u32::from(PortRange::UNPRIVILEGED.first()), |first, end| {
        let gap = (*first, end);
        *first = end + 1;
        Some(gap)
    });
    let largest = gaps.max_by_key(|(first, end)| end.saturating_sub(*first));
    let range = largest.and_then(|(first, end)| {
        PortRange::new(first.try_into().ok()?, end.checked_sub(1)?.try_into().ok()?).ok()
    });
    range.unwrap_or(PortRange::UNPRIVILEGED)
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
}
