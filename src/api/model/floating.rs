//! Floating addresses: addresses on which published ports answer, and which outlive any single node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Constraint, Invalid, Labels, Name, text_enum};

/// The label of a container, an endpoint or a service that names the floating address from which it reaches the outside.
pub const EGRESS_LABEL: &str = "overlay.egress";

/// An address that belongs to the cluster, and not to one of its hosts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct FloatingAddress {
    /// Its name.
    pub name: Name,
    /// Its IP addresses, at most one of each family. They move together.
    pub ips: BTreeSet<IpAddr>,
    /// How the network learns where it is.
    #[serde(default)]
    pub announce: Announcement,
    /// What a node must meet to announce it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub constraints: BTreeSet<Constraint>,
    /// Labels for the user's own use.
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
}

text_enum! {
    /// How the network learns where a floating IP is.
    "way to announce an address",
    pub enum Announcement {
        /// One node answers ARP and Neighbour Discovery for it.
        #[default]
        Arp = "arp",
        /// One node runs the program in its setting `address_hook`.
        Hook = "hook",
        /// All nodes that can serve it keep a route, which their BGP daemons announce.
        Bgp = "bgp",
    }
}

text_enum! {
    /// Why a node has taken a floating IP.
    "reason for a move",
    pub enum MoveReason {
        /// Nobody had it.
        #[default]
        New = "new",
        /// The node that had it was drained, shut down or less fit, or a user has moved it.
        HandedOver = "handed-over",
        /// The node that had it has stopped answering.
        NodeFailed = "node-failed",
        /// The agent of the node that had it has stayed away.
        AgentAway = "agent-away",
    }
}

impl FloatingAddress {
    /// Makes one without constraints.
    pub fn new(name: Name, ips: impl IntoIterator<Item = IpAddr>, announce: Announcement) -> Self {
        let ips = ips.into_iter().map(|ip| ip.to_canonical()).collect();
        Self { name, ips, announce, constraints: BTreeSet::new(), labels: Labels::new() }
    }

    /// Checks its IP addresses.
    ///
    /// # Errors
    /// It has none, two of one family, or one that no client could connect to.
    pub fn check(&self) -> Result<(), Invalid> {
        let families = BTreeSet::from_iter(self.ips.iter().map(IpAddr::is_ipv4));
        if self.ips.is_empty() || families.len() < self.ips.len() {
            return Err(Invalid::new("a floating IP has one IPv4 address, one IPv6 address, or one of each"));
        }
        let is_special = |ip: &&IpAddr| match ip {
            IpAddr::V4(ip) => matches!(ip.octets()[0], 0 | 127 | 224..) || ip.is_link_local(),
            IpAddr::V6(ip) => ip.segments()[0] == 0 || ip.is_multicast() || ip.is_unicast_link_local(),
        };
        self.ips
            .iter()
            .find(is_special)
            .map_or(Ok(()), |ip| Err(Invalid::new(format!("{ip} is no address of a host"))))
    }
}
