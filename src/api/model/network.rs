//! Networks.

use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Constraint, Name, NetworkId, Subnet, Vni};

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
}
