//! Endpoints.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    CONNECTION_LABEL, ContainerInfo, EndpointId, Labels, MacAddr, Name, NetworkId, ServiceDeclaration,
    ServiceMembership,
};

/// The label of an endpoint through which a host reaches the network. Its value lists the subnets of other machines that may use it
/// too, separated by commas.
pub const HOST_LABEL: &str = "overlay.host";

/// The label that a node gives to an endpoint whose new connections wait, because its container is being replaced.
pub const HELD_LABEL: &str = "overlay.held";

/// The label of an endpoint that lists its aliases such as `*.app.test`, separated by commas.
pub const WILDCARDS_LABEL: &str = "overlay.wildcard-aliases";

/// Returns the first IPv4 and the first IPv6 address.
pub fn by_family(addresses: &[IpAddr]) -> (Option<Ipv4Addr>, Option<Ipv6Addr>) {
    let ip4 = addresses.iter().find_map(|address| match address {
        IpAddr::V4(address) => Some(*address),
        IpAddr::V6(_) => None,
    });
    let ip6 = addresses.iter().find_map(|address| match address {
        IpAddr::V4(_) => None,
        IpAddr::V6(address) => Some(*address),
    });
    (ip4, ip6)
}

/// An endpoint is the interface of one network namespace in one network. Every node knows these fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Endpoint {
    /// The endpoint's id.
    pub id: EndpointId,
    /// The network that the endpoint is attached to.
    pub network: NetworkId,
    /// The endpoint's name, unique in the network.
    pub name: Name,
    /// The interface's MAC address.
    pub mac: MacAddr,
    /// The IPv4 address, if the network has an IPv4 subnet.
    pub ip4: Option<Ipv4Addr>,
    /// The IPv6 address, if the network has an IPv6 subnet.
    pub ip6: Option<Ipv6Addr>,
    /// More names for the endpoint, also unique in the network.
    pub aliases: Vec<Name>,
    /// The user's labels.
    pub labels: Labels,
    /// Whether the endpoint forwards packets for others, like a router. Then it may send from any source IP address,
    /// but still only from its own MAC address.
    #[serde(default)]
    pub forward: bool,
    /// The service that the endpoint is a backend of, if any.
    #[serde(default)]
    pub service: Option<ServiceMembership>,
    /// The container, if its runtime has told about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_info: Option<ContainerInfo>,
}

impl Endpoint {
    /// Returns the name, then the aliases.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        std::iter::once(&self.name).chain(&self.aliases)
    }

    /// Whether Docker attaches this endpoint by its network driver.
    pub fn is_joined_by_docker(&self) -> bool {
        self.labels.contains_key(CONNECTION_LABEL)
    }

    /// Whether it stands for its host: see [`HOST_LABEL`].
    pub fn is_of_host(&self) -> bool {
        self.labels.contains_key(HOST_LABEL)
    }

    /// Whether its new connections wait: see [`HELD_LABEL`].
    pub fn is_held(&self) -> bool {
        self.labels.contains_key(HELD_LABEL)
    }

    /// Returns [`ContainerInfo::dns_names`], and then the aliases in [`WILDCARDS_LABEL`].
    pub fn dns_names(&self) -> impl Iterator<Item = &str> {
        let wildcards = self.labels.get(WILDCARDS_LABEL).into_iter().flat_map(|list| list.split(','));
        let wildcards = wildcards.filter(|alias| alias.starts_with("*."));
        self.container_info.iter().flat_map(|info| &info.dns_names).map(String::as_str).chain(wildcards)
    }

    /// Whether the endpoint is able to serve the clients of its service, as far as known.
    pub fn is_healthy(&self) -> bool {
        self.service.as_ref().is_none_or(ServiceMembership::is_healthy)
    }

    /// The endpoint that stands for this one's container among the backends: see [`ServiceMembership::primary`].
    pub fn backend_id(&self) -> EndpointId {
        self.service.as_ref().and_then(|membership| membership.primary).unwrap_or(self.id)
    }

    /// The service that the labels of its container declare.
    pub fn declaration(&self) -> Option<&ServiceDeclaration> {
        self.container_info.as_ref()?.declaration.as_ref()
    }

    /// Returns the addresses, IPv4 first.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> + use<> {
        self.ip4.map(IpAddr::V4).into_iter().chain(self.ip6.map(IpAddr::V6))
    }
}
