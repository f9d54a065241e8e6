//! The reasons why an endpoint can't be attached or found.

use std::net::IpAddr;
use std::path::PathBuf;

use overlay_api::model::{Availability, MacAddr, Name};
use overlay_api::text::join;
use overlay_api::{ApiError, ErrorCode};

use crate::cluster::intent::IntentError;

/// The reason why an endpoint can't be attached or found.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each message says what its fields are")]
pub enum AttachError {
    /// The cluster's state does not allow it. For example, the network does not exist, or the address is not available.
    #[error(transparent)]
    Intent(#[from] IntentError),
    /// The node takes no new endpoints.
    #[error("the node {hostname} takes no new endpoints: its availability is {availability}")]
    NodeUnavailable { hostname: String, availability: Availability },
    /// The service is not in the network.
    #[error("the service {service} is not in the network {network}, but in {}", join(networks, ", "))]
    NotInService { service: Name, network: Name, networks: Vec<Name> },
    /// The request has a weight but no service.
    #[error("the request has a weight but no service")]
    WeightWithoutService,
    /// The endpoint cannot have ports of the host and those of its service.
    #[error("the endpoint is a backend of the service {service}, which publishes its ports")]
    PortsOfBackend { service: Name },
    /// Nobody outside reaches an internal network.
    #[error("the network {network} is internal, so its endpoints cannot publish ports")]
    PortsOfInternal { network: Name },
    /// A service has the port.
    #[error("the service {service} publishes port {port}")]
    PortPublished { port: u16, service: Name },
    /// Another endpoint has this port of the host.
    #[error("port {port} of this host leads to the endpoint {endpoint}")]
    PortTaken { port: u16, endpoint: Name },
    /// There is no backend with this name.
    #[error("no service has a backend called {reference:?}")]
    NoSuchBackend { reference: String },
    /// The namespace already has an endpoint in the network.
    #[error("the namespace is already in the network {network}, as the endpoint {endpoint}")]
    AlreadyAttached { endpoint: Name, network: Name },
    /// The namespace has an endpoint in another network whose subnets overlap.
    #[error(
        "the namespace is in the network {other} as the endpoint {endpoint}, and that network's subnets overlap those of {network}"
    )]
    NetworksOverlap { endpoint: Name, network: Name, other: Name },
    /// The request contains a name twice.
    #[error("the name {name} is given twice")]
    NameTwice { name: Name },
    /// Another endpoint has this name or alias.
    #[error("the name {name} is taken in the network {network}, by the endpoint {endpoint} on {hostname}")]
    NameTaken { name: Name, network: Name, endpoint: Name, hostname: String },
    /// Another endpoint has this MAC address.
    #[error(
        "the MAC address {mac} is taken in the network {network}, by the endpoint {endpoint} on {hostname}"
    )]
    MacTaken { mac: MacAddr, network: Name, endpoint: Name, hostname: String },
    /// The network has no subnet of the address's family.
    #[error("the network {network} has no {} subnet for {address}", if address.is_ipv4() { "IPv4" } else { "IPv6" })]
    NoSuchFamily { address: IpAddr, network: Name },
    /// Another endpoint has this address.
    #[error(
        "the address {address} is taken in the network {network}, by the endpoint {endpoint} on {hostname}"
    )]
    AddressTaken { address: IpAddr, network: Name, endpoint: Name, hostname: String },
    /// This node is returning the address to the managers.
    #[error("the address {address} of the network {network} is being returned to the managers")]
    AddressReleased { address: IpAddr, network: Name },
    /// The kernel does not accept the interface's name.
    #[error("{what}")]
    InterfaceName { what: String },
    /// The namespace already has an interface with this name.
    #[error("the namespace {} already has an interface called {name}", netns.display())]
    InterfaceTaken { name: String, netns: PathBuf },
    /// There is no endpoint with this name or id.
    #[error("no endpoint is called {reference:?}")]
    NoSuchEndpoint { reference: String },
    /// Several endpoints match the name or the prefix of an id.
    #[error("{reference:?} matches several endpoints: {}", candidates.join(", "))]
    AmbiguousEndpoint { reference: String, candidates: Vec<String> },
}

impl AttachError {
    /// Whether the same request may succeed soon on the node `own_hostname`. An endpoint that was just removed from
    /// another node may still be known here, and its addresses may still be on their way back to the managers.
    pub fn is_transient(&self, own_hostname: &str) -> bool {
        match self {
            Self::NameTaken { hostname, .. }
            | Self::MacTaken { hostname, .. }
            | Self::AddressTaken { hostname, .. } => hostname != own_hostname,
            Self::AddressReleased { .. } | Self::Intent(IntentError::MacGranted { .. }) => true,
            Self::Intent(IntentError::AddressGranted { is_single, .. }) => *is_single,
            _ => false,
        }
    }
}

impl From<AttachError> for ApiError {
    fn from(error: AttachError) -> Self {
        use AttachError::*;
        use ErrorCode::{Conflict, Invalid, NotFound, Unavailable};
        let (code, hint): (_, &str) = match &error {
            Intent(error) => return error.clone().into(),
            // These messages say what to do.
            NameTwice { .. } | NoSuchFamily { .. } | InterfaceName { .. } => {
                return Self::new(Invalid, error.to_string());
            }
            NodeUnavailable { hostname, .. } => (
                Conflict,
                &format!(
                    "attach it on another node, or run `overlayctl node update {hostname} --availability active`"
                ),
            ),
            NotInService { service, network, .. } => (
                Invalid,
                &format!(
                    "attach it to one of those networks, or run `overlayctl service update {service} --network-add {network}`"
                ),
            ),
            WeightWithoutService => (Invalid, "name the service, or leave the weight out"),
            PortsOfBackend { service } => {
                (Invalid, &format!("run `overlayctl service update {service} --publish-add PORT:TARGET`"))
            }
            PortsOfInternal { .. } => (Invalid, "use another network, or publish no port"),
            PortPublished { .. } => {
                (Conflict, "choose another port, or make the endpoint a backend of the service")
            }
            PortTaken { .. } => (Conflict, "choose another port"),
            NoSuchBackend { .. } => {
                (NotFound, "a backend is named SERVICE.ENDPOINT; `overlayctl service ps SERVICE` lists them")
            }
            AlreadyAttached { endpoint, network } | NetworksOverlap { endpoint, other: network, .. } => {
                (Conflict, &format!("detach it first with `overlayctl endpoint detach {network}/{endpoint}`"))
            }
            NameTaken { .. } => {
                (Conflict, "choose another name; `overlayctl endpoint ls` lists the endpoints")
            }
            MacTaken { .. } => (Conflict, "leave the MAC address out to get a free one"),
            AddressTaken { .. } => (Conflict, "choose another address, or leave it out to get a free one"),
            AddressReleased { .. } => (Unavailable, "try again in a moment"),
            InterfaceTaken { .. } => (Conflict, "choose another name, or leave it out to get a free one"),
            NoSuchEndpoint { .. } => (NotFound, "`overlayctl endpoint ls` lists the endpoints"),
            AmbiguousEndpoint { .. } => (Invalid, "give NETWORK/NAME, or more digits of the id"),
        };
        Self::new(code, error.to_string()).hint(hint)
    }
}
