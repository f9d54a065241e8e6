//! The ways into a network for hosts and people.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::Name;
use crate::schema::IpNetText;

routes! {
    /// Lets this node's host reach a network, or changes which other machines may do so through it.
    EXPOSE_NETWORK: POST "/v1/networks/{reference}/exposure", takes Json<NetworkExpose>, gives Json<Exposure>;
    /// Ends that, and returns the network's name.
    UNEXPOSE_NETWORK: DELETE "/v1/networks/{reference}/exposure", gives Json<Name>;
    /// Finds a target such as `db:5432`, `db.shop:5432` or `10.1.0.5:80`, and prepares connections to it. Only a manager does that.
    PREPARE_PROXY: POST "/v1/proxy/{reference}", gives Json<ProxyTarget>;
    /// Turns the connection into one to such a target, over TCP. The request needs HTTP/1.1 and the header `Upgrade: overlay-proxy`.
    CONNECT_BY_PROXY: POST "/v1/proxy/{reference}/connection", gives Upgrade;
}

/// The protocol in the `Upgrade` header that turns a connection to the local API into one to a container.
pub const PROXY_PROTOCOL: &str = "overlay-proxy";

/// Exposes a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NetworkExpose {
    /// The other machines that may enter through this host.
    #[schemars(with = "Vec<IpNetText>")]
    pub allow_from: BTreeSet<IpNet>,
}

/// How a host reaches a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct Exposure {
    /// The host's interface in the network.
    pub interface: String,
    /// The addresses that containers see.
    pub addresses: Vec<IpAddr>,
    /// The network's subnets.
    #[schemars(with = "Vec<IpNetText>")]
    pub subnets: Vec<IpNet>,
    /// The domain with the network's names.
    pub domain: String,
    /// The resolver that has them.
    pub resolver: Option<IpAddr>,
    /// Why the host's own programs do not find the names, unless systemd-resolved gives them these.
    pub names_missing: Option<String>,
    /// The host's addresses to which other machines can route the subnets.
    pub via: Vec<IpAddr>,
}

/// Where a proxy leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ProxyTarget {
    /// The network.
    pub network: Name,
    /// The addresses that the target has at the moment, in the order in which they are tried.
    pub addresses: Vec<SocketAddr>,
}

impl ProxyTarget {
    /// Makes one.
    pub const fn new(network: Name, addresses: Vec<SocketAddr>) -> Self {
        Self { network, addresses }
    }
}
