//! What the host's own network stack does for endpoints: it routes, filters and masquerades their packets to the host
//! and to the outside.

use overlay_api::model::{PortRange, Protocol};

use super::tables::{PortKey, ServiceTables, Tables};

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
    /// The same for UDP.
    pub udp_ports: PortRange,
}

impl HostAccess {
    /// Computes the parameters from the tables. Without an endpoint on this node, the host needs nothing.
    pub fn new(device: &str, tables: &Tables, services: &ServiceTables) -> Option<Self> {
        let mtu = tables.networks.values().map(|network| network.mtu).min()?;
        let ports = |protocol| {
            let first = PortKey { protocol, port: PortRange::UNPRIVILEGED.first(), address: None };
            let published = services.ports.range(first..).map(|(key, _)| key);
            largest_gap(published.take_while(|key| key.protocol == protocol).map(|key| key.port))
        };
        let (tcp_ports, udp_ports) = (ports(Protocol::Tcp), ports(Protocol::Udp));
        Some(Self { device: device.to_owned(), mtu, tcp_ports, udp_ports })
    }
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
