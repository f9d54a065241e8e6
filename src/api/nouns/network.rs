//! Requests and responses about networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::EndpointRow;
use crate::former::{NetworkBody, NetworkCreateBody};
use crate::http::routes;
use crate::model::{Labels, Name, Network, NetworkOptions};
use crate::schema::IpNetText;

routes! {
    /// Lists the networks.
    LIST_NETWORKS: GET "/v1/networks", gives Json<Vec<Network>, Vec<NetworkBody>>;
    /// Lists the networks that this node knows, without a question to the managers. There are none if the node is in no cluster.
    LIST_LOCAL_NETWORKS: GET "/v1/local/networks", gives Json<Vec<Network>, Vec<NetworkBody>>;
    /// Creates a network.
    CREATE_NETWORK: POST "/v1/networks",
        takes Json<NetworkCreate, NetworkCreateBody>, gives Json<Network, NetworkBody>;
    /// Returns a network with its endpoints and services.
    INSPECT_NETWORK: GET "/v1/networks/{reference}", gives Json<NetworkDetail>;
    /// Changes a network, which keeps its endpoints.
    UPDATE_NETWORK: POST "/v1/networks/{reference}/update", takes Json<NetworkUpdate>, gives Json<Network, NetworkBody>;
    /// Removes a network.
    REMOVE_NETWORK: DELETE "/v1/networks/{reference}", gives Json<Network, NetworkBody>;
    /// Removes a network, but only if every node says that it has no use for it.
    REMOVE_UNUSED_NETWORK: POST "/v1/networks/{reference}/remove-unused", gives Json<Network, NetworkBody>;
}

/// Creates a network, which is available on every node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(try_from = "NetworkCreateBody")]
pub struct NetworkCreate {
    /// The network's name.
    pub name: Name,
    /// At most one IPv4 and one IPv6 subnet. Without an IPv4 subnet, one is allocated from the default pool.
    #[schemars(with = "Vec<IpNetText>")]
    pub subnets: Vec<IpNet>,
    /// The gateways' addresses, at most one for each subnet. By default, the first host address of a subnet is the
    /// gateway's.
    pub gateways: Vec<IpAddr>,
    /// Its options.
    pub options: NetworkOptions,
    /// The user's labels.
    pub labels: Labels,
}

/// Changes a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NetworkUpdate {
    /// Whether it carries broadcasts and multicasts.
    pub multicast: Option<bool>,
    /// Addresses that the backends of a service may pass among themselves, each with the service's name.
    #[schemars(with = "BTreeMap<String, Name>")]
    pub shared_addresses_add: BTreeMap<IpAddr, Name>,
    /// Addresses that are no longer shared.
    pub shared_addresses_rm: BTreeSet<IpAddr>,
}

/// A network with its endpoints and services.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkDetail {
    /// The network.
    #[serde(flatten, serialize_with = "NetworkBody::serialize_from")]
    #[schemars(with = "NetworkBody")]
    pub network: Network,
    /// The current MTU of the endpoints in bytes.
    pub effective_mtu: u16,
    /// The endpoints on all nodes.
    pub endpoints: Vec<EndpointRow>,
    /// The services in the network.
    pub services: Vec<NetworkService>,
}

/// A service in a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkService {
    /// The service's name.
    pub name: Name,
    /// The service's virtual addresses in this network.
    pub vips: Vec<IpAddr>,
}
