//! Errors about a network's multicast and its shared addresses.

use std::net::IpAddr;

use overlay_api::ErrorCode;
use overlay_api::model::Name;
use serde::{Deserialize, Serialize};

use super::ranges;

/// The reason why a command was refused. Such a command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages explain the fields")]
pub enum MulticastError {
    /// The options make no sense.
    #[error("{what}")]
    Invalid { what: String },
    /// An address cannot become a shared one.
    #[error("{address} cannot be shared in the network {network}, because it is {what}")]
    NotFree { address: IpAddr, network: Name, what: String, free: Vec<(IpAddr, IpAddr)> },
    /// A shared address is asked for as that of an endpoint or a service.
    #[error("{address} of the network {network} is shared by the backends of {service}")]
    Shared { address: IpAddr, network: Name, service: Name },
}

impl MulticastError {
    /// The kind of the error.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Invalid { .. } => ErrorCode::Invalid,
            Self::NotFree { .. } | Self::Shared { .. } => ErrorCode::Conflict,
        }
    }

    /// What the user can do about the error.
    pub fn hint(&self) -> String {
        match self {
            Self::Invalid { .. } => "give each shared address once, as IP=SERVICE, and with --multicast; `overlayctl network update --shared-address-rm IP` removes one".to_owned(),
            Self::NotFree { free, .. } if free.is_empty() => "choose a free address in a subnet that `overlayctl network ls` shows".to_owned(),
            Self::NotFree { free, .. } => format!("choose a free address: {}", ranges(free)),
            Self::Shared { .. } => "choose another address, or leave it out to get a free one".to_owned(),
        }
    }
}
