//! Requests that create, join, leave, back up and restore a cluster, and rotate its keys.

use std::net::{IpAddr, SocketAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{
    ClusterOptions, Firewall, HostAddress, Level, ManagerAddress, ManagerHost, NodeId, PortRange, Role,
    Seconds,
};
use crate::schema::SocketAddrText;
use crate::text::for_shell;

routes! {
    /// Creates a cluster with this node as its first manager, or recovers one that has lost its majority.
    INIT_CLUSTER: POST "/v1/cluster/init",
        takes Json<Extended<ClusterInit, ClusterOptions>>, gives Json<ClusterInitialized>, gives_secrets;
    /// Joins this node to a cluster.
    JOIN_CLUSTER: POST "/v1/cluster/join",
        takes Json<ClusterJoin>, gives Json<ClusterJoined>, secrets(&["/token"]);
    /// Makes this node an ephemeral worker of a cluster. The managers remove it after a time of silence.
    JOIN_EPHEMERAL: POST "/v1/cluster/join-ephemeral",
        takes Json<EphemeralJoin>, gives Json<ClusterJoined>, secrets(&["/join/token"]);
    /// Succeeds if this request for `POST /v1/cluster/init` is fulfilled already. Changes nothing.
    CHECK_INIT: POST "/v1/cluster/check-init",
        takes Json<Extended<ClusterInit, ClusterOptions>>, gives Json<ClusterInitialized>, only_reads, gives_secrets;
    /// Succeeds if this request for `POST /v1/cluster/join` is fulfilled already. Changes nothing.
    ///
    /// The token's role and secret are not compared: nodes are promoted, and tokens are rotated.
    CHECK_JOIN: POST "/v1/cluster/check-join",
        takes Json<ClusterJoin>, gives Json<ClusterJoined>, only_reads, secrets(&["/token"]);
    /// Removes this node from its cluster.
    LEAVE_CLUSTER: POST "/v1/cluster/leave", takes Json<ClusterLeave>, gives Json<ClusterLeft>;
    /// Returns or replaces a join token. Only a manager can.
    JOIN_TOKEN: POST "/v1/cluster/join-token",
        takes Json<JoinTokenQuery>, gives Json<JoinToken>, gives_secrets;
    /// Returns a backup of the managers' state, with its secrets. Only a manager can.
    BACKUP: GET "/v1/cluster/backup", gives Json<Backup>, gives_secrets;
    /// Restores a cluster from a backup, with this node as its only manager.
    RESTORE_CLUSTER: POST "/v1/cluster/restore",
        takes Json<ClusterRestore>, gives Json<ClusterInitialized>, takes_file, secrets(&["/backup"]), gives_secrets;
    /// Makes this worker the only manager, from its replica and with a new CA. On a manager, it changes nothing.
    RECOVER_CLUSTER: POST "/v1/cluster/recover", gives Json<ClusterRecovered>;
    /// Makes this node trust the CA of a worker that has recovered the cluster, and follow that node.
    TRUST_MANAGER: POST "/v1/cluster/trust", takes Json<ClusterTrust>, gives Json<ClusterJoined>;
    /// Gives this node another address.
    SET_ADDRESS: POST "/v1/cluster/set-address", takes Json<ClusterSetAddress>, gives Json<ClusterAddressSet>;
    /// Changes options of the cluster: all that are given, or none.
    UPDATE_CLUSTER: POST "/v1/cluster/update",
        takes Json<Extended<ClusterUpdate, ClusterOptions>>, gives Json<ClusterSettings>;
    /// Raises the cluster's level, if all nodes support the new one. That cannot be undone.
    RAISE_LEVEL: POST "/v1/cluster/level", takes Json<ClusterLevel>, gives Json<ClusterLevel>;
    /// Returns the options of the cluster that do not have their defaults, as this node knows them.
    CLUSTER_OPTIONS: GET "/v1/cluster/options", gives Json<ClusterOptions>;
    /// Returns the progress of the CA's rotation.
    CA_ROTATION: GET "/v1/cluster/ca", gives Json<Rotation>;
    /// Starts a rotation of the CA.
    ROTATE_CA: POST "/v1/cluster/ca", gives Json<Rotation>;
    /// Returns the progress of the gossip key's rotation.
    GOSSIP_KEY_ROTATION: GET "/v1/cluster/key", gives Json<Rotation>;
    /// Starts a rotation of the gossip key.
    ROTATE_GOSSIP_KEY: POST "/v1/cluster/key", gives Json<Rotation>;
    /// Returns the IP address of this node that an interface's name or an address stands for.
    FIND_ADDRESS: POST "/v1/local/address", takes Json<AddressQuery>, gives Json<IpAddr>, only_reads;
    /// Returns the address that a manager's name stands for. Of several, it is the first that accepts a connection.
    FIND_MANAGER: POST "/v1/local/manager-address", takes Json<ManagerQuery>, gives Json<ManagerAddress>, only_reads;
}

/// Creates a new cluster with this node as its first manager.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    /// Encrypts all packets between the nodes. A cluster on a public address does so anyway, unless `clear_text` is `any`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypt: bool,
}

/// The response to [`ClusterInit`] and [`ClusterRestore`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterInitialized {
    /// This node's id.
    pub node: NodeId,
    /// The token with which other nodes join as workers.
    pub join_token: String,
    /// The manager's address for nodes that join.
    #[schemars(with = "SocketAddrText")]
    pub manager: SocketAddr,
    /// What a recovery has found on the other nodes; nothing for a new cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryReport>,
}

/// Joins this node to an existing cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterJoin {
    /// The join token. It determines whether the node becomes a worker or a manager.
    pub token: String,
    /// The address of a manager, as `ADDR:PORT`.
    #[schemars(with = "SocketAddrText")]
    pub manager: SocketAddr,
    /// The address of this node for the other nodes. The default is the source address for packets to the manager.
    pub advertise_addr: Option<IpAddr>,
    /// The address of an interface of this node, if a router or a cloud translates `advertise_addr` to it.
    #[serde(default)]
    pub listen_addr: Option<IpAddr>,
}

/// Joins a cluster as an ephemeral worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct EphemeralJoin {
    /// How to join. The token must be the one for workers.
    pub join: ClusterJoin,
    /// The time of silence after which the managers remove the node. The default is the setting `ephemeral_timeout`.
    #[serde(default)]
    pub timeout: Option<Seconds>,
}

impl EphemeralJoin {
    /// Makes the request.
    pub const fn new(join: ClusterJoin, timeout: Option<Seconds>) -> Self {
        Self { join, timeout }
    }
}

/// The response to [`ClusterJoin`] and [`ClusterTrust`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterJoined {
    /// This node's id.
    pub node: NodeId,
    /// This node's role in the cluster.
    pub role: Role,
}

/// Requests a join token. Only managers can return one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinTokenQuery {
    /// The role of the nodes that join with the token.
    pub role: Role,
    /// Replaces the token. Nodes can no longer join with the old one.
    #[serde(default)]
    pub rotate: bool,
}

/// A token with which nodes join the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JoinToken {
    /// The role of the nodes that join with the token.
    pub role: Role,
    /// The token. It is a secret.
    pub token: String,
    /// The address of a manager for nodes that join.
    #[schemars(with = "SocketAddrText")]
    pub manager: SocketAddr,
}

/// Removes this node from its cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterLeave {
    /// Leaves even if the node has endpoints, is a manager, or can't reach a manager.
    #[serde(default)]
    pub force: bool,
}

/// The response to [`ClusterLeave`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterLeft {
    /// The id that the node had.
    pub node: NodeId,
    /// The reason why the managers could not remove the node from their list; nothing if they removed it.
    pub still_listed: Option<String>,
    /// Whether this host may be a clone, and has therefore only deleted its own state. The node is still a member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_locally: bool,
}

/// The level of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterLevel {
    /// The level.
    pub level: Level,
    /// The decision on the published ports that the nodes' firewalls would close: `obey` closes them, and `ignore` gives their services
    /// that option. Without it, the level does not rise while there is such a port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Firewall")]
    pub firewall: Option<Firewall>,
}

/// Gives this node another address. It keeps its id, its role and its endpoints.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterSetAddress {
    /// The address of this node for the other nodes. The default is the source address for packets to a manager.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise_addr: Option<IpAddr>,
    /// The address of an interface of this node, if a router or a cloud translates `advertise_addr` to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen_addr: Option<IpAddr>,
    /// The address of a manager, if the managers have new addresses too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<SocketAddrText>")]
    pub manager: Option<SocketAddr>,
}

/// The response to [`ClusterSetAddress`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterAddressSet {
    /// This node's id.
    pub node: NodeId,
    /// Its address.
    pub addr: IpAddr,
}

/// Changes options of the cluster. A field that is left out changes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterUpdate {
    /// The ports that workers may publish from now on, for TCP and UDP. The range `1-65535` ends the limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_ports: Option<Vec<PortRange>>,
}

/// The response to [`ClusterUpdate`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterSettings {
    /// The ports that workers may publish; nothing if they may publish all.
    #[serde(default)]
    pub worker_ports: Option<Vec<PortRange>>,
}

/// The progress of a rotation, which replaces the cluster's CA or the gossip key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rotation {
    /// The newest key: the digest of the CA's certificate, or the number of the gossip key.
    pub newest: String,
    /// Whether the rotation is in progress, so that the old key is still valid.
    pub under_way: bool,
    /// The host names of the nodes that don't use the new key yet, as far as known.
    pub waiting_for: Vec<String>,
}

/// A backup of the managers' complete state, including the secrets.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRestore {
    /// The backup.
    pub backup: Backup,
    /// The address of this node for the other nodes. The default is the source address of the default route.
    pub advertise_addr: Option<IpAddr>,
    /// The address of an interface of this node, if a router or a cloud translates `advertise_addr` to it.
    #[serde(default)]
    pub listen_addr: Option<IpAddr>,
}

/// The result of a worker's recovery of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterRecovered {
    /// The request that each other node needs.
    pub trust: ClusterTrust,
    /// The nodes that have no certificate from the new CA yet.
    pub waiting_for: Vec<NodeId>,
    /// What could not be recovered; nothing if this node was a manager already.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<RecoveryReport>,
}

/// Makes this node trust a new CA, and follow its manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterTrust {
    /// The SHA-256 digest of the CA's certificate, hexadecimal.
    pub ca: String,
    /// The address of the manager, as `ADDR:PORT`.
    #[schemars(with = "SocketAddrText")]
    pub manager: SocketAddr,
}

impl ClusterTrust {
    /// Returns the command of `overlayctl` that sends this request.
    pub fn command(&self) -> String {
        format!("overlayctl cluster trust --ca {} {}", self.ca, for_shell(self.manager))
    }
}

/// Asks which IP address of this node a user means.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddressQuery {
    /// An interface or an IP address, perhaps with a port.
    pub address: HostAddress,
    /// An address of the wanted family. The default is IPv4, if the interface has it.
    #[serde(default)]
    pub peer: Option<IpAddr>,
}

/// Asks at which address a manager is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct ManagerQuery {
    /// Its name or its address, perhaps with a port.
    pub manager: ManagerHost,
}

impl ManagerQuery {
    /// Makes the query.
    pub const fn new(manager: ManagerHost) -> Self {
        Self { manager }
    }
}

/// What a recovery has found on the nodes, as texts for users.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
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
    pub fn add_stranger(&mut self, name: &str) {
        self.unrecovered.push(format!(
            "node {name}, which has joined since: it takes two other nodes to confirm that; its endpoints keep running, but \
             reach no other node until it has left and joined again, which loses its labels"
        ));
    }
}
