//! What networks and services are found by, besides their ids.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::ops::RangeInclusive;

use overlay_api::model::{NetworkId, Preference, Protocol};

use super::Indexed;
use crate::cluster::model::{Network, Service};

/// So many consecutive ports have one key. A service may publish thousands of them.
const PORTS_PER_KEY: u16 = 32;

/// Something that a network has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum NetworkKey {
    /// Its name.
    Name(String),
    /// Its VNI.
    Vni(u32),
    /// Constraints.
    Constraints,
}

/// Something that a service has.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServiceKey {
    /// Its name, in lower case.
    Name(String),
    /// One of its networks.
    Network(NetworkId),
    /// A virtual address.
    Vip(NetworkId, IpAddr),
    /// A published port, on any address, in the group of ports with this number.
    Ports(Protocol, u16),
    /// Constraints.
    Constraints,
    /// Drained backends.
    Drains,
    /// A preference for the nearest backends.
    PrefersNearest,
    /// An egress IP.
    Egress,
}

impl ServiceKey {
    pub(in crate::cluster::intent) fn name(name: &str) -> Self {
        Self::Name(name.to_ascii_lowercase())
    }

    pub(in crate::cluster::intent) fn vips_in(network: NetworkId) -> RangeInclusive<Self> {
        let lowest = Ipv4Addr::UNSPECIFIED;
        let highest = Ipv6Addr::from_bits(u128::MAX);
        Self::Vip(network, lowest.into())..=Self::Vip(network, highest.into())
    }

    pub(in crate::cluster::intent) fn ports(
        protocol: Protocol,
        ports: RangeInclusive<u16>,
    ) -> RangeInclusive<Self> {
        Self::Ports(protocol, ports.start() / PORTS_PER_KEY)
            ..=Self::Ports(protocol, ports.end() / PORTS_PER_KEY)
    }
}

impl Indexed for Network {
    type Key = NetworkKey;

    fn index_keys(&self) -> Vec<NetworkKey> {
        let mut keys = vec![NetworkKey::Name(self.name.to_string()), NetworkKey::Vni(self.vni.get())];
        keys.extend((!self.options.constraints.is_empty()).then_some(NetworkKey::Constraints));
        keys
    }
}

impl Indexed for Service {
    type Key = ServiceKey;

    fn index_keys(&self) -> Vec<ServiceKey> {
        let mut keys = vec![ServiceKey::name(self.name.as_str())];
        keys.extend(self.networks.iter().copied().map(ServiceKey::Network));
        keys.extend(self.vips.iter().map(|vip| ServiceKey::Vip(vip.network, vip.address)));
        for publish in &self.publish {
            let groups =
                publish.published().first() / PORTS_PER_KEY..=publish.published().last() / PORTS_PER_KEY;
            keys.extend(groups.map(|group| ServiceKey::Ports(publish.protocol(), group)));
        }
        keys.extend((!self.options.constraints.is_empty()).then_some(ServiceKey::Constraints));
        keys.extend(self.options.egress.0.is_some().then_some(ServiceKey::Egress));
        keys.extend((!self.drained.is_empty()).then_some(ServiceKey::Drains));
        keys.extend((self.options.prefer == Preference::Nearest).then_some(ServiceKey::PrefersNearest));
        keys
    }
}
