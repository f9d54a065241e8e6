//! What Docker's network driver tells the agent about a container in a network.

use std::collections::BTreeMap;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{EndpointId, Labels, MacAddr, Name, NetworkId, Publish, ServiceDeclaration};
use crate::{EndpointRow, EndpointUpdate};

routes! {
    /// Takes one step in the life of a Docker container on this node, and returns the endpoint that the step concerns, if there
    /// is one. Each step is stored as a whole, and may be repeated. Docker's network driver sends these.
    TAKE_CONTAINER_STEP: POST "/v1/local/container-steps",
        takes Json<ContainerStep>, gives Json<Option<EndpointRow>>, secrets(&["/describe/change/container_info/labels"]);
}

/// One step in the life of a Docker container in a network. A *connection* is Docker's id for one run of a container in
/// one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ContainerStep {
    /// Reserves an address for a container that starts.
    Offer(ContainerOffer),
    /// Takes back the offer in a network, because the start has failed.
    Cancel {
        /// The network.
        network: NetworkId,
    },
    /// Checks that the container can join, and gives the offered addresses to its connection.
    Admit(ContainerAdmit),
    /// Attaches the container's network namespace.
    Join(ContainerJoin),
    /// Docker has moved the interface into the container.
    HandOver {
        /// The connection.
        connection: String,
    },
    /// Gives the endpoint of a running container its names and its state.
    Describe {
        /// The connection.
        connection: String,
        /// What Docker says about the container.
        change: Box<EndpointUpdate>,
        /// As [`ContainerSpec::labels`].
        #[serde(default)]
        labels: Labels,
    },
    /// Ends a connection. The container keeps its name and its addresses.
    Disconnect {
        /// The connection.
        connection: String,
    },
    /// Gives up reservations, unless a container is starting with them.
    Forget {
        /// The reservations.
        endpoints: Vec<EndpointId>,
    },
    /// Reserves addresses for a container that has never run, so that it can start without the managers.
    Reserve {
        /// The network.
        network: NetworkId,
        /// The container. Only its id and its name count.
        container: ContainerSpec,
    },
}

/// Docker asks for one address of a container: first for its IPv4 address, and then for its IPv6 address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ContainerOffer {
    /// The network.
    pub network: NetworkId,
    /// Whether Docker asks for the IPv6 address.
    #[serde(default)]
    pub ipv6: bool,
    /// The address, if the user has chosen it.
    #[serde(default)]
    pub chosen: Option<IpAddr>,
    /// The container's name. Docker tells it since version 29.
    #[serde(default)]
    pub name: Option<String>,
    /// Without a name: the ids of the containers that Docker may be asking for, the most likely one first.
    #[serde(default)]
    pub candidates: Vec<String>,
    /// The names of those candidates that do not run yet, by their ids.
    #[serde(default)]
    pub candidate_names: BTreeMap<String, String>,
}

impl ContainerOffer {
    /// A request without any of the optional fields.
    pub const fn new(network: NetworkId, ipv6: bool) -> Self {
        Self {
            network,
            ipv6,
            chosen: None,
            name: None,
            candidates: Vec::new(),
            candidate_names: BTreeMap::new(),
        }
    }
}

/// Docker creates a connection with the addresses that it has got.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ContainerAdmit {
    /// The connection.
    pub connection: String,
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// The network. By default, it is the one in which these addresses were offered.
    #[serde(default)]
    pub network: Option<NetworkId>,
    /// The MAC address, if the user has chosen it.
    #[serde(default)]
    pub mac: Option<MacAddr>,
    /// The name of the interface, if the user has chosen it.
    #[serde(default)]
    pub ifname: Option<String>,
    /// Whether the container's sysctls turn IPv6 off on the interface.
    #[serde(default)]
    pub without_ipv6: bool,
    /// The ports of the host that Docker publishes itself.
    #[serde(default)]
    pub host_ports: Vec<Publish>,
    /// The container, if Docker has told its name, and answers.
    #[serde(default)]
    pub spec: Option<ContainerSpec>,
}

impl ContainerAdmit {
    /// A request without any of the optional fields.
    pub const fn new(connection: String, addresses: Vec<IpAddr>) -> Self {
        Self {
            connection,
            addresses,
            network: None,
            mac: None,
            ifname: None,
            without_ipv6: false,
            host_ports: Vec::new(),
            spec: None,
        }
    }
}

/// Docker tells the network namespace of a connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ContainerJoin {
    /// The connection.
    pub connection: String,
    /// The container's id.
    pub container: String,
    /// The path of its network namespace.
    pub netns: String,
    /// If Docker publishes any ports of the container itself: the container's UDP ports among them.
    #[serde(default)]
    pub runtime_udp_ports: Option<Vec<u16>>,
    /// The container, if Docker answers. By default, it is as it was when it last ran.
    #[serde(default)]
    pub spec: Option<ContainerSpec>,
    /// The labels for its endpoint that are known also if Docker does not answer.
    #[serde(default)]
    pub labels: Labels,
}

impl ContainerJoin {
    /// A request without any of the optional fields.
    pub const fn new(connection: String, container: String, netns: String) -> Self {
        Self { connection, container, netns, runtime_udp_ports: None, spec: None, labels: Labels::new() }
    }
}

/// What Docker knows about a container before it runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ContainerSpec {
    /// The container's id.
    pub id: String,
    /// The name for its endpoints.
    pub name: Name,
    /// The service that its labels declare.
    #[serde(default)]
    pub declaration: Option<ServiceDeclaration>,
    /// The labels for its endpoints: the options that it wants for the service, and which labels come from its image.
    #[serde(default)]
    pub labels: Labels,
    /// The names of its networks, each with its priority for the default route.
    #[serde(default)]
    pub gateway_priorities: BTreeMap<String, i64>,
}

impl ContainerSpec {
    /// A container without a service and without networks.
    pub const fn new(id: String, name: Name) -> Self {
        Self { id, name, declaration: None, labels: Labels::new(), gateway_priorities: BTreeMap::new() }
    }
}
