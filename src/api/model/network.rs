//! Networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::RangeInclusive;

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Constraint, Endpoint, MacAddr, Multicast, Name, NetworkId, Subnet, UnderlayFamily, Vni};

/// Key-value pairs that users attach to an object. Overlay stores them and does not interpret them.
pub type Labels = BTreeMap<String, String>;

/// Docker's option for the start of the interfaces' names in containers, such as `eth`. A network has it as a label.
pub const IFNAME_PREFIX_OPTION: &str = "com.docker.network.container_iface_prefix";

/// A network has one VNI and one or two subnets, and is available on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Network {
    /// The network's id.
    pub id: NetworkId,
    /// The network's name, unique in the cluster.
    pub name: Name,
    /// The VXLAN network identifier, unique in the cluster.
    pub vni: Vni,
    /// At most one IPv4 and one IPv6 subnet, IPv4 first.
    pub subnets: Vec<Subnet>,
    /// Its options.
    pub options: NetworkOptions,
    /// The user's labels.
    pub labels: Labels,
}

/// The options of a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NetworkOptions {
    /// The MTU of the endpoints in bytes, if the user set it. Otherwise it follows the MTU of the underlay.
    pub mtu: Option<u16>,
    /// Whether the network is isolated: its endpoints reach nothing outside of it, and get no default route.
    pub internal: bool,
    /// Whether endpoints may ask the cloud's metadata service, which hands out the credentials of their host.
    pub metadata: bool,
    /// Whether the subnets may overlap those of another network.
    pub allow_overlap: bool,
    /// Only nodes that meet all of these may have endpoints in the network.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub constraints: BTreeSet<Constraint>,
}

impl Network {
    /// The value of [`IFNAME_PREFIX_OPTION`], if the network has one.
    pub fn ifname_prefix(&self) -> Option<&str> {
        self.labels.get(IFNAME_PREFIX_OPTION).map(String::as_str).filter(|prefix| !prefix.is_empty())
    }

    /// What it allows, if it carries broadcasts and multicasts. Each call parses the labels, and a wrong value gives `None`.
    /// [`Multicast::of_labels`] tells what is wrong.
    pub fn multicast(&self) -> Option<Multicast> {
        Multicast::of_labels(&self.labels).ok().flatten()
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
