//! Requests that create, join, leave, back up and restore a cluster, and rotate its keys.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::model::{HostAddress, Node, NodeId, PortRange, Role, Seconds};

/// Creates a new cluster with this node as its first manager.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterInit {
    /// The address of this node for the other nodes. The default is the source address of the default route.
    pub advertise_addr: Option<IpAddr>,
    /// The address of an interface of this node, if a router or a cloud translates `advertise_addr` to it.
    #[serde(default)]
    pub listen_addr: Option<IpAddr>,
    /// The lifetime of a node's certificate. The default is 90 days.
    #[serde(default)]
    pub cert_lifetime: Option<Seconds>,
    /// Recovers the existing cluster after its managers have lost their majority: this manager becomes the only one.
    #[serde(default)]
    pub force_new_cluster: bool,
    /// Encrypts all packets between the nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypt: bool,
}

/// The response to [`ClusterInit`] and [`ClusterRestore`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterInitialized {
    /// This node's id.
    pub node: NodeId,
    /// The token with which other nodes join as workers.
    pub join_token: String,
    /// The manager's address for nodes that join.
    pub manager: SocketAddr,
    /// What a recovery has found on the other nodes; nothing for a new cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryReport>,
}

/// Joins this node to an existing cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterJoin {
    /// The join token. It determines whether the node becomes a worker or a manager.
    pub token: String,
    /// The address of a manager, as `ADDR:PORT`.
    pub manager: SocketAddr,
    /// The address of this node for the other nodes. The default is the source address for packets to the manager.
    pub advertise_addr: Option<IpAddr>,
    /// The address of an interface of this node, if a router or a cloud translates `advertise_addr` to it.
    #[serde(default)]
    pub listen_addr: Option<IpAddr>,
}

/// The response to [`ClusterJoin`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterJoined {
    /// This node's id.
    pub node: NodeId,
    /// This node's role in the cluster.
    pub role: Role,
}

/// Requests a join token. Only managers can return one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinTokenQuery {
    /// The role of the nodes that join with the token.
    pub role: Role,
    /// Replaces the token. Nodes can no longer join with the old one.
    #[serde(default)]
    pub rotate: bool,
}

/// A token with which nodes join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// The role of the nodes that join with the token.
    pub role: Role,
    /// The token. It is a secret.
    pub token: String,
    /// The address of a manager for nodes that join.
    pub manager: SocketAddr,
}

/// Removes this node from its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLeave {
    /// Leaves even if the node has endpoints, is a manager, or can't reach a manager.
    #[serde(default)]
    pub force: bool,
}

/// The response to [`ClusterLeave`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLeft {
    /// The id that the node had.
    pub node: NodeId,
    /// The reason why the managers could not remove the node from their list; nothing if they removed it.
    pub still_listed: Option<String>,
    /// Whether this host may be a clone, and has therefore only deleted its own state. The node is still a member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_locally: bool,
}

/// Gives this node another address. It keeps its id, its role and its endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSetAddress {
    /// The address of this node for the other nodes. The default is the source address for packets to a manager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise_addr: Option<IpAddr>,
    /// The address of an interface of this node, if a router or a cloud translates `advertise_addr` to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_addr: Option<IpAddr>,
    /// The address of a manager, if the managers have new addresses too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub manager: Option<SocketAddr>,
}

/// The response to [`ClusterSetAddress`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAddressSet {
    /// This node's id.
    pub node: NodeId,
    /// Its address.
    pub addr: IpAddr,
}

/// Changes settings of the cluster. A field that is left out changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterUpdate {
    /// The ports that workers may publish from now on, for TCP and UDP. The range `1-65535` ends the limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_ports: Option<Vec<PortRange>>,
}

/// The response to [`ClusterUpdate`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterSettings {
    /// The ports that workers may publish; nothing if they may publish all.
    #[serde(default)]
    pub worker_ports: Option<Vec<PortRange>>,
}

/// The progress of a rotation, which replaces the cluster's CA or the gossip key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The newest key: the digest of the CA's certificate, or the number of the gossip key.
    pub newest: String,
    /// Whether the rotation is in progress, so that the old key is still valid.
    pub under_way: bool,
    /// The host names of the nodes that don't use the new key yet, as far as known.
    pub waiting_for: Vec<String>,
}

/// A backup of the managers' complete state, including the secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// The version of the backup format: [`Backup::FORMAT`].
    pub format: u32,
    /// The version of the agent that made the backup.
    pub version: String,
    /// The time of the backup, in seconds since the Unix epoch.
    pub taken_at: u64,
    /// The cluster's id.
    pub cluster: String,
    /// The SHA-256 hash of `state`, hexadecimal.
    pub sha256: String,
    /// The managers' state as JSON text.
    pub state: String,
}

impl Backup {
    /// The current version of the backup format.
    pub const FORMAT: u32 = 1;
}

impl std::fmt::Debug for Backup {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backup").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

/// Restores a cluster from a backup. This node becomes its only manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRestore {
    /// The backup.
    pub backup: Backup,
    /// The address of this node for the other nodes. The default is the source address of the default route.
    pub advertise_addr: Option<IpAddr>,
    /// The address of an interface of this node, if a router or a cloud translates `advertise_addr` to it.
    #[serde(default)]
    pub listen_addr: Option<IpAddr>,
}

/// Asks which IP address of this node a user means.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressQuery {
    /// An interface or an IP address, perhaps with a port.
    pub address: HostAddress,
    /// An address of the wanted family. The default is IPv4, if the interface has it.
    #[serde(default)]
    pub peer: Option<IpAddr>,
}

/// What a recovery has found on the nodes, as texts for users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryReport {
    /// What the nodes had, and the backup or this manager had not.
    pub recovered: Vec<String>,
    /// What had been removed since, and stays removed.
    pub removed: Vec<String>,
    /// What could not be recovered, why, and what to do.
    pub unrecovered: Vec<String>,
}

impl RecoveryReport {
    /// Names a node that has joined since, and that too few witnesses know.
    pub fn add_stranger(&mut self, node: &Node) {
        self.unrecovered.push(format!(
            "node {}, which has joined since: it takes two other nodes to confirm that; its endpoints keep running, but \
             reach no other node until it has left and joined again",
            node.display_name()
        ));
    }
}
