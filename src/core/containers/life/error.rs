//! The reasons why a step of a container is refused.

use std::net::IpAddr;

use overlay_api::model::Name;
use overlay_api::{ApiError, ErrorCode};

use crate::containers::attach::AttachError;

/// The reason why a step is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each message says what its fields are")]
pub enum StepError {
    /// No endpoint could be attached like this.
    #[error(transparent)]
    Attach(#[from] AttachError),
    /// The service that the container's labels declare cannot be provided.
    #[error(transparent)]
    Service(ApiError),
    /// Docker would publish a port whose clients a service gets.
    #[error("the service {service} publishes port {port}")]
    PortPublished { port: u16, service: Name },
    /// The reservation that has the address or the MAC address is admitted for another connection.
    #[error("another container is starting with the address {address}, or with this MAC address")]
    AddressAdmitted { address: IpAddr },
    /// Docker asks for an address of a family that the network lacks.
    #[error("the network {network} has no {} subnet", if *ipv6 { "IPv6" } else { "IPv4" })]
    NoSuchFamily { network: Name, ipv6: bool },
    /// Docker still has a network that the cluster has removed.
    #[error("the cluster does not have this network")]
    NetworkRemoved,
    /// The steps before this one are missing.
    #[error("the agent has reserved no address for this start of the container")]
    NotReserved,
    /// The step is of a later version.
    #[error("this agent does not know the step")]
    UnknownStep,
}

impl StepError {
    /// As [`AttachError::is_transient`].
    pub fn is_transient(&self, own_hostname: &str) -> bool {
        matches!(self, Self::Attach(error) if error.is_transient(own_hostname))
    }
}

impl From<StepError> for ApiError {
    fn from(error: StepError) -> Self {
        let cause = error.to_string();
        let (code, hint) = match error {
            StepError::Attach(error) => return error.into(),
            StepError::Service(error) => return error,
            StepError::PortPublished { .. } => (
                ErrorCode::Conflict,
                "publish another port with -p, or none if the container is a backend of the service",
            ),
            // The other start may fail.
            StepError::AddressAdmitted { .. } => {
                (ErrorCode::Unavailable, "choose another address, or leave it out to get a free one")
            }
            StepError::NoSuchFamily { .. } => {
                (ErrorCode::Invalid, "`overlayctl network inspect NAME` shows the network's subnets")
            }
            StepError::NetworkRemoved => {
                (ErrorCode::NotFound, "run `overlayctl network create NAME`, and Docker has it on every host")
            }
            StepError::NotReserved => (ErrorCode::Unavailable, "start the container again"),
            StepError::UnknownStep => (ErrorCode::Invalid, "use the driver of the agent's version"),
        };
        Self::new(code, cause).hint(hint)
    }
}
