//! Full arrays of the data path. Everything that still fits into them works.

use overlay_api::model::Name;

/// An array of the data path is full.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum Shortage {
    /// There is no slot for the service. It does not work on this node.
    #[error("this node's data path has no room for the service {service}")]
    Services {
        /// The service.
        service: Name,
    },
    /// There are not enough slots for the service's backends. Some of them get no flows from this node.
    #[error("this node's data path has no room for all backends of the service {service}")]
    Backends {
        /// The service.
        service: Name,
    },
    /// There is no region for a Maglev table of the right size. Either the shares of the backends are less exact, or
    /// there is no table, and clients reach no backend.
    #[error("this node's data path has no room for the full Maglev table of the service {service}")]
    Tables {
        /// The service.
        service: Name,
    },
    /// Too many ports are published on one address each. Some of them are not open.
    #[error("this node's data path has no room for all ports that are published on one address")]
    BoundPorts,
    /// The services allow too many subnets. Some clients cannot use published ports.
    #[error("this node's data path has no room for all subnets in `--allow-from` of the services")]
    Clients,
    /// The host has too many addresses. Published ports are open on some of them only.
    #[error("this node's data path has no room for all addresses of this host")]
    Addresses,
}

impl Shortage {
    /// Returns the action that could not be completed, as text for users.
    pub fn action(&self) -> String {
        match self {
            Self::Services { service } => format!("serve the service {service}"),
            Self::Backends { service } => format!("balance load over all backends of the service {service}"),
            Self::Tables { service } => format!("write the full Maglev table of the service {service}"),
            Self::BoundPorts => "open all published ports".to_owned(),
            Self::Clients => "let all clients use published ports".to_owned(),
            Self::Addresses => "open published ports on all addresses of this host".to_owned(),
        }
    }
}
