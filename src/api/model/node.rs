//! What users and the underlay say of a node.

use std::net::IpAddr;

use super::text_enum;

text_enum! {
    /// Whether a node takes new endpoints and new flows.
    "availability",
    pub enum Availability {
        /// The node takes new endpoints, and its backends take new flows.
        #[default]
        Active = "active",
        /// The node takes no new endpoints. Its backends still take new flows.
        Pause = "pause",
        /// The node takes no new endpoints, and its backends take no new flows. Existing flows end after the grace
        /// period of their service.
        Drain = "drain",
    }
}

/// The address family of the underlay. It determines the overhead of the encapsulation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnderlayFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

impl UnderlayFamily {
    /// Returns the family of `address`.
    pub const fn of(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    /// The overhead of VXLAN in bytes: the outer IP, UDP and VXLAN headers and the inner Ethernet header (RFC 7348,
    /// section 5).
    pub const fn overhead(self) -> u16 {
        match self {
            Self::V4 => 20 + 8 + 8 + 14,
            Self::V6 => 40 + 8 + 8 + 14,
        }
    }
}
