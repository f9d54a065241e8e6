//! Networks, as the intent has them.

use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use overlay_api::model::{
    self as api, Endpoint, IFNAME_PREFIX_OPTION, Labels, Level, MacAddr, Multicast, Name, NetworkId,
    NetworkOptions, Subnet, UnderlayFamily, Vni,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A network has one VNI and one or two subnets, and is available on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Network {
    /// Its id.
    pub id: NetworkId,
    /// Its name, unique in the cluster.
    pub name: Name,
    /// The VXLAN network identifier, unique in the cluster.
    pub vni: Vni,
    /// At most one IPv4 and one IPv6 subnet, IPv4 first.
    pub subnets: Vec<Subnet>,
    /// Its options.
    pub options: NetworkOptions,
    /// The user's labels.
    pub labels: Labels,
    /// What it allows, if it carries broadcasts and multicasts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub multicast: Option<Multicast>,
}

impl Network {
    /// The value of [`IFNAME_PREFIX_OPTION`], if the network has one.
    pub fn ifname_prefix(&self) -> Option<&str> {
        self.labels.get(IFNAME_PREFIX_OPTION).map(String::as_str).filter(|prefix| !prefix.is_empty())
    }

    /// Returns the subnet that contains `address`.
    pub fn subnet_of(&self, address: IpAddr) -> Option<&Subnet> {
        self.subnets.iter().find(|subnet| subnet.net.contains(&address))
    }

    /// Whether this is the broadcast address of its IPv4 subnet.
    pub fn is_broadcast(&self, address: IpAddr) -> bool {
        address.is_ipv4() && self.subnets.iter().any(|subnet| subnet.net.broadcast() == address)
    }

    /// Returns the primary address, which is the one in the first subnet. It identifies an endpoint in the network.
    pub fn primary_address(&self, mut addresses: impl Iterator<Item = IpAddr>) -> Option<IpAddr> {
        let subnet = self.subnets.first()?;
        addresses.find(|address| subnet.net.contains(address))
    }

    /// The MAC address that is derived from a primary address. It is unique in the network. The result is `None` for an
    /// IPv6 address beyond the first 2^32 of its subnet, because its lower 32 bits also belong to another address.
    pub fn derived_mac(&self, primary_address: IpAddr) -> Option<MacAddr> {
        let is_unique = match (primary_address, self.subnets.first()?.net.network()) {
            (IpAddr::V6(address), IpAddr::V6(first)) => {
                address.to_bits().wrapping_sub(first.to_bits()) < 1 << 32
            }
            (address, first) => address.is_ipv4() && first.is_ipv4(),
        };
        is_unique.then(|| MacAddr::from_ip(primary_address))
    }

    /// Returns the endpoint's addresses with the prefix lengths of their subnets.
    pub fn interface_addresses(&self, endpoint: &Endpoint) -> Vec<IpNet> {
        let with_prefix = |address| IpNet::new(address, self.subnet_of(address)?.net.prefix_len()).ok();
        endpoint.addresses().filter_map(with_prefix).collect()
    }

    /// Returns the gateways of the endpoint's default routes. An internal network has none, and neither has a host's endpoint.
    pub fn default_gateways(&self, endpoint: &Endpoint) -> Vec<IpAddr> {
        let leads_out = !self.options.internal && !endpoint.is_of_host();
        let gateway = |address| self.subnet_of(address).filter(|_| leads_out).map(|net| net.gateway);
        endpoint.addresses().filter_map(gateway).collect()
    }

    /// Whether any subnet of one network overlaps a subnet of the other.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.subnets.iter().any(|mine| other.subnets.iter().any(|theirs| mine.overlaps(&theirs.net)))
    }

    /// The range of valid MTUs in bytes. The lower limit is the packet size that every host must accept (IPv4: RFC 791,
    /// section 3.1; IPv6: RFC 8200, section 5). The upper limit is the largest packet less the overhead of VXLAN over
    /// IPv4.
    pub fn mtu_range(&self) -> RangeInclusive<u16> {
        let ipv6 = self.subnets.iter().any(|subnet| subnet.gateway.is_ipv6());
        let lowest = if ipv6 { 1280 } else { 576 };
        lowest..=u16::MAX - UnderlayFamily::V4.overhead()
    }
}

/// Users read and write [`Network::multicast`] as labels. Below level 8 these stay among the labels, and are stored in the field's place.
impl Network {
    /// Its labels as users see them.
    pub fn shown_labels(&self) -> Labels {
        let mut labels = self.labels.clone();
        if let Some(multicast) = self.multicast.clone().filter(|_| !labels.contains_key(Multicast::LABEL)) {
            Multicast::add_labels(&mut labels, true, multicast.into_shared());
        }
        labels
    }

    /// Takes its multicast from its labels, if they turn that on.
    pub fn read_labels(&mut self, level: Level) {
        let Ok(Some(multicast)) = Multicast::of_labels(&self.labels) else { return };
        self.multicast = Some(multicast);
        if level >= Level::EIGHTH {
            Multicast::remove_labels(&mut self.labels);
        }
    }
}

impl Serialize for Network {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let multicast = self.multicast.clone().filter(|_| !self.labels.contains_key(Multicast::LABEL));
        Self::serialize(&Self { multicast, ..self.clone() }, serializer)
    }
}

impl<'de> Deserialize<'de> for Network {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut network = Self::deserialize(deserializer)?;
        network.read_labels(Level::SEVENTH);
        Ok(network)
    }
}

impl From<Network> for api::Network {
    fn from(network: Network) -> Self {
        let labels = network.shown_labels();
        let Network { id, name, vni, subnets, options, .. } = network;
        Self { id, name, vni, subnets, options, labels }
    }
}

impl From<api::Network> for Network {
    fn from(api::Network { id, name, vni, subnets, options, labels }: api::Network) -> Self {
        let mut network = Self { id, name, vni, subnets, options, labels, multicast: None };
        network.read_labels(Level::SUPPORTED);
        network
    }
}
