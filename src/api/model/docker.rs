//! What the runtime of a container says about its endpoint.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How an endpoint's default route ranks among those of its network namespace. An internal network has none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DefaultRoute {
    /// It applies if there is no other.
    #[default]
    Fallback,
    /// The runtime to which the interface is handed over chooses and adds the route.
    ByRuntime,
    /// It comes before the route that the runtime has added for the ports which it publishes itself.
    Preferred {
        /// The container's UDP ports among those. Their replies keep the runtime's route.
        runtime_udp_ports: Vec<u16>,
    },
}

/// The label of endpoints that are Docker's containers: the container's id.
pub const CONTAINER_LABEL: &str = "docker.container";

/// The label of containers that Docker attaches by its network driver: Docker's id of the connection.
pub const CONNECTION_LABEL: &str = "docker.connection";

/// The label of Docker's containers that lists the addresses which the user has chosen with `--ip` and `--ip6`, separated by
/// commas.
pub const STATIC_LABEL: &str = "docker.static-addresses";

/// The label of endpoints whose interface Docker has moved. It says whether the endpoint's network is the first of the container.
pub const FIRST_LABEL: &str = "docker.first-network";

/// The label of endpoints whose interface Docker shall name with this prefix and a number, and not with `ovl`.
pub const IFNAME_PREFIX_LABEL: &str = "docker.interface-prefix";

/// The label of endpoints that lists the keys of Overlay's labels which their container has from its image, separated by commas.
pub const INHERITED_LABEL: &str = "docker.image-labels";

/// The label of Docker's containers that tells policies who they are: `PROJECT/SERVICE` of Compose, or else the container's name.
/// While an endpoint lacks it, its tags are not known either.
pub const IDENTITY_LABEL: &str = "docker.identity";
