//! Nodes.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::{Labels, Nat, NodeId, Seconds, Tunnel, text_enum};

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// The node's id.
    pub id: NodeId,
    /// The host name, which messages and lists show.
    pub hostname: String,
    /// The advertised address. Gossip and the manager API listen on it.
    pub addr: IpAddr,
    /// The port of the gossip protocol, UDP and TCP.
    pub gossip_port: u16,
    /// The port of the manager API, TCP.
    pub api_port: u16,
    /// The port that receives VXLAN packets, UDP.
    pub data_port: u16,
    /// The subnets of the node's own interfaces. An overlay network must not overlap any of them.
    pub underlay: Vec<IpNet>,
    /// The version of the node's agent.
    pub version: String,
    /// The Ed25519 public key that verifies the node's facts: 32 bytes, hexadecimal.
    pub facts_key: String,
    /// Whether the node should be a manager. The managers decide this field and those below; the node itself can't
    /// change them.
    pub manager: bool,
    /// Whether the node takes new endpoints and new flows, as users set it.
    pub availability: Availability,
    /// When the availability last became [`Availability::Drain`], in seconds since the Unix epoch; 0 if it never did.
    pub drained_at: u64,
    /// The user's labels.
    pub labels: Labels,
    /// The generation of the CA that signed the node's certificate; see `ca_generation` of the cluster.
    pub ca_generation: u64,
    /// The SHA-256 hash of the public key that the node joined with, hexadecimal. It is empty for the first node of a
    /// cluster.
    pub key: String,
    /// Its end of the tunnel, while the cluster has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<Tunnel>,
    /// The time of silence after which the managers remove the node, if it is an ephemeral worker.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ephemeral: Option<Seconds>,
    /// Why the managers may have lost the node's labels, in users' words, if it is [unknown](Node::is_unknown).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<String>,
}

impl Node {
    /// The label by which users read and write [`Node::ephemeral`].
    pub const EPHEMERAL_LABEL: &str = "overlay.ephemeral";
    /// The label by which users read and write [`Node::unknown`].
    pub const UNKNOWN_LABEL: &str = "overlay.unknown";

    /// Whether the managers may have lost this node's labels. Such a node meets no constraint until a user confirms it.
    pub fn is_unknown(&self) -> bool {
        self.unknown.is_some()
    }

    /// Returns the host name and the address, for messages.
    pub fn display_name(&self) -> String {
        format!("{} ({})", self.hostname, self.addr)
    }

    /// Returns where other nodes reach this node's agent.
    pub const fn api_addr(&self) -> SocketAddr {
        SocketAddr::new(self.addr, self.api_port)
    }

    /// Where the node is, if it is behind NAT.
    pub fn nat(&self) -> Option<&Nat> {
        self.tunnel.as_ref()?.nat.as_ref()
    }

    /// Whether an address is in a subnet of the node's own interfaces.
    pub fn has_on_link(&self, address: IpAddr) -> bool {
        self.underlay.iter().any(|subnet| subnet.contains(&address))
    }

    /// Whether the node's host lacks the advertised address, so a router or a cloud translates it.
    pub fn is_translated(&self) -> bool {
        !self.has_on_link(self.addr)
    }

    /// Takes the fields that the managers decide from `known`, and all others from `self`.
    pub fn with_managed_fields_of(self, known: &Self) -> Self {
        Self {
            manager: known.manager,
            availability: known.availability,
            drained_at: known.drained_at,
            labels: known.labels.clone(),
            ca_generation: known.ca_generation,
            key: known.key.clone(),
            tunnel: known.tunnel.clone(),
            ephemeral: known.ephemeral,
            unknown: known.unknown.clone(),
            ..self
        }
    }
}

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
