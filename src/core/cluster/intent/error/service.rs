//! Errors of commands on services.

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Name, PortRange, Protocol};
use overlay_api::{ApiError, ErrorCode};
use serde::{Deserialize, Serialize};

use super::ranges;

/// The reason why a command on a service was refused. A refused command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages explain the fields")]
pub enum ServiceError {
    /// No service has that name or id.
    #[error("no service is called {reference:?}")]
    NoSuchService { reference: String },
    /// The prefix matches the ids of several services.
    #[error("several services' ids start with {reference:?}")]
    AmbiguousService { reference: String },
    /// Another service has that name. Upper and lower case count as equal, as in DNS.
    #[error("a service called {name} exists already")]
    ServiceExists { name: Name },
    /// The service would be in no network.
    #[error("the service {service} would be in no network")]
    NoNetwork { service: Name },
    /// A time of the health checks is 0.
    #[error("{option} must be at least 1s")]
    NoTime { option: String },
    /// The service publishes too many ports and ranges.
    #[error("{count} published ports and ranges are too many: a service has at most {max}")]
    TooManyPorts { count: usize, max: usize },
    /// Another service publishes the port.
    #[error("{} port {port} is published by the service {service}", protocol.upper())]
    PortPublished { protocol: Protocol, port: u16, service: Name },
    /// The service publishes the same port twice.
    #[error("{} port {port} is published twice", protocol.upper())]
    PortTwice { protocol: Protocol, port: u16 },
    /// A node's agent uses the port itself.
    #[error("{} port {port} is the {purpose} of the node {hostname}", protocol.upper())]
    PortOfNode { protocol: Protocol, port: u16, purpose: PortUse, hostname: String },
    /// The agent of a new node uses a port that a service publishes.
    #[error(
        "the node {hostname} uses {} port {port} as its {purpose}, which the service {service} publishes",
        protocol.upper()
    )]
    NodePortPublished { protocol: Protocol, port: u16, purpose: PortUse, hostname: String, service: Name },
    /// The service does not publish these ports.
    #[error("the service {service} does not publish {} port {ports}", protocol.upper())]
    NotPublished { protocol: Protocol, ports: PortRange, service: Name },
    /// The subnet has no free address for the service's virtual address.
    #[error(
        "the subnet {subnet} of the network {network} has no free address left for the service {service}"
    )]
    NoVipLeft { subnet: IpNet, network: Name, service: Name },
    /// The address is the virtual address of a service.
    #[error("{address} of the network {network} is the virtual address of the service {service}")]
    AddressIsVip { address: IpAddr, network: Name, service: Name },
    /// The virtual addresses that a user has chosen make no sense.
    #[error("{what}")]
    InvalidVip { what: String },
    /// One of them is not free.
    #[error("{address} of the network {network} is {owner}")]
    VipTaken { address: IpAddr, network: Name, owner: String, free: Vec<(IpAddr, IpAddr)> },
    /// The network can't be removed, because a service is in it.
    #[error("the network {network} is in use by the service {service}")]
    NetworkInUse { network: Name, service: Name },
}

/// What an agent uses one of its own ports for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PortUse {
    /// VXLAN packets.
    Data,
    /// Gossip.
    Gossip,
    /// The manager API, which serves other nodes.
    Api,
    /// The tunnel of an encrypted cluster.
    Tunnel,
}

impl std::fmt::Display for PortUse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Data => "data port",
            Self::Gossip => "gossip port",
            Self::Api => "manager API's port",
            Self::Tunnel => "tunnel's port",
        })
    }
}

impl ServiceError {
    /// The error's code, for programs.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::NoSuchService { .. } => ErrorCode::NotFound,
            Self::ServiceExists { .. }
            | Self::PortPublished { .. }
            | Self::PortOfNode { .. }
            | Self::NodePortPublished { .. }
            | Self::NoVipLeft { .. }
            | Self::AddressIsVip { .. }
            | Self::VipTaken { .. }
            | Self::NetworkInUse { .. } => ErrorCode::Conflict,
            Self::AmbiguousService { .. }
            | Self::NoNetwork { .. }
            | Self::NoTime { .. }
            | Self::InvalidVip { .. }
            | Self::TooManyPorts { .. }
            | Self::PortTwice { .. }
            | Self::NotPublished { .. } => ErrorCode::Invalid,
        }
    }

    /// What the user can do about the error, unless the message says it already.
    pub fn hint(&self) -> Option<String> {
        Some(match self {
            Self::NoSuchService { .. } => "`overlayctl service ls` lists the services".to_owned(),
            Self::AmbiguousService { .. } => "give more digits of the id, or the service's name".to_owned(),
            Self::ServiceExists { .. } => {
                "choose another name; `overlayctl service ls` lists the services".to_owned()
            }
            Self::NoNetwork { .. } => {
                "a service needs at least one network, the one that its backends are in".to_owned()
            }
            Self::NoTime { .. } => "--health none turns the checks off".to_owned(),
            Self::TooManyPorts { .. } => {
                "publish consecutive ports as one range, as in 8000-8010:80-90".to_owned()
            }
            Self::PortPublished { service, .. } => format!(
                "publish another port, or remove this one from {service} with `overlayctl service update --publish-rm`"
            ),
            Self::PortTwice { .. } => {
                "publish each port once; `overlayctl service update --publish-rm` removes a published port"
                    .to_owned()
            }
            Self::PortOfNode { .. } => "publish another port; Overlay needs this one itself".to_owned(),
            Self::NodePortPublished { .. } => {
                "give the node another port in its configuration, or remove the service".to_owned()
            }
            Self::NotPublished { service, .. } => {
                format!("`overlayctl service inspect {service}` shows the ranges that it publishes")
            }
            Self::NoVipLeft { .. } => {
                "create the service with --endpoint-mode dnsrr, or in a network with a larger subnet"
                    .to_owned()
            }
            Self::AddressIsVip { .. } => {
                "choose another address, or leave it out to get a free one".to_owned()
            }
            Self::InvalidVip { .. } => {
                "leave --vip out, or give it at most one address of each subnet that `overlayctl network ls` shows".to_owned()
            }
            Self::VipTaken { free, .. } if free.is_empty() => "use a network with a larger subnet".to_owned(),
            Self::VipTaken { free, .. } => format!("choose a free address: {}", ranges(free)),
            Self::NetworkInUse { service, .. } => format!(
                "remove the service first with `overlayctl service rm {service}`, or take it out of the network \
                 with `overlayctl service update {service} --network-rm`"
            ),
        })
    }
}

impl From<ServiceError> for ApiError {
    fn from(error: ServiceError) -> Self {
        Self { code: error.code(), error: error.to_string(), hint: error.hint() }
    }
}
