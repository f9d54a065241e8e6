//! Requests and responses about endpoints.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{
    ContainerInfo, DefaultRoute, Endpoint, Labels, MacAddr, Name, NodeId, Publish, Weight, is_default,
};
use crate::schema::IpNetText;

routes! {
    /// Lists the endpoints of all nodes.
    LIST_ENDPOINTS: GET "/v1/endpoints", gives Json<Vec<EndpointRow>>;
    /// Lists the endpoints on this node, including those that requests before this one have just attached. There are none if
    /// the node is in no cluster.
    LIST_LOCAL_ENDPOINTS: GET "/v1/local/endpoints", gives Json<Vec<EndpointRow>>;
    /// Attaches a network namespace of this node to a network.
    ATTACH_ENDPOINT: POST "/v1/endpoints",
        takes Json<EndpointAttach>, gives Json<EndpointRow>, secrets(CONTAINER_LABELS);
    /// Returns an endpoint of any node.
    INSPECT_ENDPOINT: GET "/v1/endpoints/{reference}", gives Json<EndpointRow>;
    /// Changes an endpoint of this node.
    UPDATE_ENDPOINT: POST "/v1/endpoints/{reference}",
        takes Json<EndpointUpdate>, gives Json<EndpointRow>, secrets(CONTAINER_LABELS);
    /// Detaches an endpoint of this node.
    DETACH_ENDPOINT: DELETE "/v1/endpoints/{reference}", gives Json<EndpointRow>;
    /// Returns the interface of an endpoint of this node, as the kernel has it.
    ENDPOINT_INTERFACE: GET "/v1/endpoints/{reference}/interface", gives Json<EndpointInterface>;
}

/// The labels of containers may have passwords.
const CONTAINER_LABELS: &[&str] = &["/container_info/labels"];

/// Attaches a network namespace of this node to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointAttach {
    /// The network namespace: a name below `/run/netns`, a path, or a process id. If it is empty, the endpoint's name and
    /// addresses are only reserved, until a namespace is attached with one of them.
    pub netns: String,
    /// A Docker container on this node, by name or id, in place of `netns`. It is attached again whenever it starts.
    #[serde(default)]
    pub container: Option<String>,
    /// The network's name or id.
    pub network: String,
    /// The endpoint's name, unique in the network.
    pub name: Name,
    /// The endpoint's IPv4 address. By default, a free one is chosen.
    #[serde(default)]
    pub ip: Option<Ipv4Addr>,
    /// The endpoint's IPv6 address. By default, a free one is chosen.
    #[serde(default)]
    pub ip6: Option<Ipv6Addr>,
    /// The interface's MAC address. By default, it is derived from the IP address.
    #[serde(default)]
    pub mac: Option<MacAddr>,
    /// The interface's name inside the namespace. The default is the first free name of `eth0`, `eth1`, …
    #[serde(default)]
    pub ifname: Option<String>,
    /// More names for the endpoint. Other endpoints may have the same, but not as their own name.
    #[serde(default)]
    pub aliases: Vec<Name>,
    /// The user's labels.
    #[serde(default)]
    pub labels: Labels,
    /// Allows the endpoint to forward packets for others, like a router: it may send from any source IP address.
    #[serde(default)]
    pub forward: bool,
    /// Makes the endpoint a backend of this service, given by name or id.
    #[serde(default)]
    pub service: Option<String>,
    /// The endpoint's share of the service's new flows, relative to the other backends. The default is 1.
    #[serde(default)]
    pub weight: Option<Weight>,
    /// Ports of this host that lead to the endpoint, whatever their mode is. A service publishes ports on all hosts.
    #[serde(default)]
    pub publish: Vec<Publish>,
    /// What the runtime says about the container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_info: Option<ContainerInfo>,
    /// Leaves the interface on the host, as [`EndpointLocal::handover_ifname`]. The runtime moves it into the namespace, names
    /// it, adds its addresses, and then sends [`EndpointUpdate::handed_over`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub handover: bool,
    /// Whether the interface is the namespace's way out.
    #[serde(default, skip_serializing_if = "is_default")]
    pub default_route: DefaultRoute,
}

/// Changes an endpoint. Fields that are left out do not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct EndpointUpdate {
    /// The endpoint's name.
    pub name: Option<Name>,
    /// All of its further names.
    pub aliases: Option<Vec<Name>>,
    /// The name or id of the service whose backend it is, or an empty text for none.
    pub service: Option<String>,
    /// What the runtime says about the container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub container_info: Option<ContainerInfo>,
    /// The runtime has moved the interface into the namespace: see [`EndpointAttach::handover`].
    pub handed_over: bool,
}

impl EndpointAttach {
    /// A request without any of the optional fields.
    pub fn new(netns: impl Into<String>, network: impl Into<String>, name: Name) -> Self {
        let (container, ip, ip6, mac, ifname) = Default::default();
        let (aliases, labels, forward, service, weight, publish) = Default::default();
        let (netns, network) = (netns.into(), network.into());
        Self {
            netns,
            container,
            network,
            name,
            ip,
            ip6,
            mac,
            ifname,
            aliases,
            labels,
            forward,
            service,
            weight,
            publish,
            container_info: None,
            handover: false,
            default_route: DefaultRoute::Fallback,
        }
    }
}

/// An endpoint, as `endpoint ls` and `endpoint inspect` show it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointRow {
    /// The endpoint.
    #[serde(flatten)]
    pub endpoint: Endpoint,
    /// The network's name.
    pub network_name: Name,
    /// The endpoint's node.
    pub node: NodeId,
    /// The host name of the endpoint's node.
    pub hostname: String,
    /// The endpoint's interface. Only the endpoint's own node returns it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local: Option<EndpointLocal>,
    /// The constraint that the endpoint's node does not meet, as a text for users. The nodes ignore the endpoint then: altogether
    /// if it is a constraint of its network, and otherwise as a backend of its service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ignored: Option<String>,
}

/// The fields of an endpoint that only its own node knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointLocal {
    /// The path of the network namespace.
    pub netns: String,
    /// The name of the interface inside the namespace.
    pub ifname: String,
    /// The name of the veth pair's host end.
    pub host_ifname: String,
    /// The name of the interface on the host, until it is handed over: see [`EndpointAttach::handover`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handover_ifname: Option<String>,
    /// The interface's addresses, with the prefix lengths of their subnets.
    #[serde(default)]
    #[schemars(with = "Vec<IpNetText>")]
    pub addresses: Vec<IpNet>,
    /// The gateways of the endpoint's default routes. An internal network has none.
    #[serde(default)]
    pub gateways: Vec<IpAddr>,
    /// The ports of this host that lead to the endpoint.
    #[serde(default)]
    pub ports: Vec<Publish>,
    /// The addresses that answer the endpoint's DNS queries.
    #[serde(default)]
    pub resolvers: Vec<IpAddr>,
    /// The domain that contains the names of endpoints and services.
    #[serde(default)]
    pub dns_zone: String,
    /// The domains in which the host searches short names. The endpoint does so after `dns_zone`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dns_search: Vec<String>,
    /// The addresses under which this host reaches the endpoint, and which its programs see as those of the endpoint.
    /// There are none in an internal network, and while the namespace is missing.
    #[serde(default)]
    pub host_addresses: Vec<IpAddr>,
    /// The missing network namespace as text for users, while the namespace does not exist. Until it exists again, the
    /// endpoint has no interface, and the other nodes don't know the endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub missing: Option<String>,
}

impl EndpointLocal {
    /// The domains in which the endpoint searches short names, in order.
    pub fn search_domains(&self) -> Vec<String> {
        std::iter::once(&self.dns_zone).chain(&self.dns_search).cloned().collect()
    }
}

impl EndpointRow {
    /// Whether the endpoint's network namespace does not exist at the moment.
    pub fn is_missing(&self) -> bool {
        self.local.as_ref().is_some_and(|local| local.missing.is_some())
    }

    /// Whether the endpoint is only reserved, for a container that does not run.
    pub fn is_reserved(&self) -> bool {
        self.local.as_ref().is_some_and(|local| local.netns.is_empty())
    }
}

/// The interface of an endpoint, as the kernel has it at the moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointInterface {
    /// Whether the interface is up.
    pub up: bool,
    /// Its MAC address, if it has one.
    pub mac: Option<MacAddr>,
    /// Its addresses, with their prefix lengths.
    #[schemars(with = "Vec<IpNetText>")]
    pub addresses: Vec<IpNet>,
    /// The gateways of the namespace's default routes, also of those through other interfaces.
    pub default_gateways: Vec<IpAddr>,
}
