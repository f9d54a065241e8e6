//! Errors of commands about floating addresses.

use std::net::IpAddr;

use overlay_api::ErrorCode;
use overlay_api::model::Name;
use serde::{Deserialize, Serialize};

/// The reason why a command about a floating address was refused. Such a command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages explain the fields")]
pub enum FloatingError {
    /// No floating address has that name.
    #[error("no floating IP is called {name:?}")]
    NoSuchAddress { name: String },
    /// Another one has that name.
    #[error("a floating IP called {name} exists already")]
    Exists { name: Name },
    /// The address makes no sense.
    #[error("{what}")]
    Invalid { what: String },
    /// Something else in the cluster has one of its IP addresses.
    #[error("{ip} belongs to {holder}")]
    Taken { ip: IpAddr, holder: String },
    /// A service leaves from it.
    #[error("the service {service} leaves from the floating IP {name}")]
    InUse { name: Name, service: Name },
    /// The cluster would have too many.
    #[error("a cluster has at most {max} floating IPs")]
    TooMany { max: usize },
}

impl FloatingError {
    /// The kind of the error.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::NoSuchAddress { .. } => ErrorCode::NotFound,
            Self::Exists { .. } | Self::Taken { .. } | Self::InUse { .. } => ErrorCode::Conflict,
            Self::Invalid { .. } | Self::TooMany { .. } => ErrorCode::Invalid,
        }
    }

    /// What the user can do about the error.
    pub const fn hint(&self) -> &'static str {
        match self {
            Self::NoSuchAddress { .. } => "`overlayctl address ls` lists them",
            Self::Exists { .. } => "choose another name, or change it with `overlayctl address update`",
            Self::Invalid { .. } | Self::Taken { .. } => {
                "choose an address that clients can reach, and that no machine has"
            }
            Self::InUse { .. } => "run `overlayctl service update SERVICE --egress none` first",
            Self::TooMany { .. } => "let several services share one, on different ports or behind a proxy",
        }
    }
}
