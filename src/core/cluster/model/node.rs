//! Nodes, as the intent has them.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use overlay_api::model::{
    Availability, Constraint, Labels, Nat, NodeAttribute, NodeId, Role, Seconds, Tunnel,
};
use serde::{Deserialize, Serialize};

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

    /// Whether it meets a constraint. As in Docker, the case of a value does not matter, and a missing label differs from every value.
    /// An [unknown](Node::is_unknown) node meets none.
    pub fn meets(&self, constraint: &Constraint) -> bool {
        let has_value = |value: &str| {
            let is = |actual: &str| actual.eq_ignore_ascii_case(value);
            match constraint.attribute() {
                NodeAttribute::Id => is(&self.id.to_string()),
                NodeAttribute::Hostname => is(&self.hostname),
                NodeAttribute::Role => is(if self.manager { Role::Manager } else { Role::Worker }.as_str()),
                NodeAttribute::Label(key) => match (self.labels.get(key), self.ephemeral) {
                    (None, Some(timeout)) if key == Self::EPHEMERAL_LABEL => value.parse() == Ok(timeout),
                    (label, _) => label.is_some_and(|label| is(label)),
                },
            }
        };
        constraint.holds(has_value) && !self.is_unknown()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_meets_constraints_by_the_rules_of_docker() {
        let labels = [("Zone".to_owned(), "EU west".to_owned())].into();
        let worker = Node { labels, ..crate::fixtures::node(0xab) };
        for (text, is_met) in [
            ("node.labels.Zone==eu WEST", true),
            (" Node.Labels.Zone == EU west ", true),
            ("node.labels.Zone!=eu west", false),
            ("node.labels.Zone==EU*", false),
            ("node.labels.zone==EU west", false),
            ("node.labels.zone!=EU west", true),
            ("node.role==Worker", true),
            ("node.role==manager", false),
            ("NODE.HOSTNAME==Host-171", true),
            ("node.hostname!=host-171", false),
            (&format!("node.id=={}", "AB".repeat(16)), true),
            (&format!("node.id=={}", "ac".repeat(16)), false),
        ] {
            let constraint: Constraint = text.parse().unwrap();
            assert_eq!(worker.meets(&constraint), is_met, "{text}");
            let unknown = Node { unknown: Some(String::new()), ..worker.clone() };
            assert!(!unknown.meets(&constraint), "{text}");
            assert_eq!(constraint.to_string().parse(), Ok(constraint));
        }
    }
}
