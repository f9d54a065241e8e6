//! Requests and responses about nodes.

use std::net::IpAddr;

use ipnet::IpNet;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Finding;
use crate::IntentVersion;
use crate::http::routes;
use crate::model::{Availability, Labels, NodeId, Role, Seconds, Tunnel};
use crate::schema::IpNetText;

routes! {
    /// Lists the nodes.
    LIST_NODES: GET "/v1/nodes", gives Json<Vec<NodeRow>>;
    /// Returns a node.
    INSPECT_NODE: GET "/v1/nodes/{reference}", gives Json<NodeDetail>;
    /// Changes the availability or the labels of a node.
    UPDATE_NODE: POST "/v1/nodes/{reference}", takes Json<NodeUpdate>, gives Json<IntentVersion>;
    /// Removes a node from the cluster.
    REMOVE_NODE: DELETE "/v1/nodes/{reference}", takes Json<NodeRemove>, gives Json<NodeRow>;
    /// Promotes or demotes a node.
    SET_NODE_ROLE: POST "/v1/nodes/{reference}/role", takes Json<NodeRole>, gives Json<IntentVersion>;
    /// Drains this node, because its host shuts down.
    PREPARE_SHUTDOWN: POST "/v1/local/prepare-shutdown", gives Json<ShutdownPrepared>;
}

/// A node, as `node ls` shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRow {
    /// The node's id.
    pub id: NodeId,
    /// The node's host name.
    pub hostname: String,
    /// Whether this is the node that sent the response.
    pub this: bool,
    /// Whether the node's agent is alive.
    pub status: NodeStatus,
    /// Whether the node's data path answers the node that sent the response. Nothing if that is not known.
    #[serde(default)]
    pub answers: Option<bool>,
    /// Whether the node has drained itself because its host shuts down.
    #[serde(default)]
    pub shuts_down: bool,
    /// Whether the node takes new endpoints and new flows.
    pub availability: Availability,
    /// The node's state as a manager; nothing for a worker.
    pub manager: Option<ManagerState>,
    /// The address that the node advertises to the others.
    pub addr: IpAddr,
    /// The largest IP packet in bytes that reaches the node's data port from the node that sent the response. For the latter,
    /// it is the MTU of its underlay device. Nothing if it is not known.
    #[serde(default)]
    pub mtu: Option<u16>,
    /// The version of the node's agent.
    pub version: String,
    /// The faults of the node and of its paths, without those of single containers and services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
}

/// Whether a node is alive, as the other nodes see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NodeStatus {
    /// The node is alive.
    Ready,
    /// The node's agent was stopped and will probably be back soon.
    Restarting,
    /// The node's agent does not respond. The other nodes keep its endpoints as long as its data path answers.
    Down,
}

/// The state of a manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ManagerState {
    /// This manager is the leader.
    Leader,
    /// This manager follows the leader.
    Reachable,
    /// The leader can't reach this manager. If there is no leader, the node that sent the response can't reach it.
    Unreachable,
}

/// The details of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeDetail {
    /// The fields that `node ls` shows.
    #[serde(flatten)]
    pub row: NodeRow,
    /// The user's labels.
    pub labels: Labels,
    /// The gossip port, UDP and TCP.
    pub gossip_port: u16,
    /// The manager API's port, TCP.
    pub api_port: u16,
    /// The port that receives VXLAN packets, UDP.
    pub data_port: u16,
    /// The subnets of the node's own interfaces.
    #[schemars(with = "Vec<IpNetText>")]
    pub underlay: Vec<IpNet>,
    /// Its end of the tunnel, in an encrypted cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<Tunnel>,
}

/// Changes a node. Fields that are left out do not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeUpdate {
    /// Whether the node takes new endpoints and new flows.
    pub availability: Option<Availability>,
    /// The keys of labels to remove.
    pub labels_rm: Vec<String>,
    /// Labels to add or replace.
    pub labels_add: Labels,
}

/// The node has begun to drain itself. That ends when its agent starts again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShutdownPrepared {
    /// How long the host should stay up, so that open connections can end and load balancers notice.
    pub wait: Seconds,
}

/// Changes the role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeRole {
    /// The new role.
    pub role: Role,
}

/// Removes a node from the cluster. The other nodes no longer communicate with it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeRemove {
    /// Removes the node even if it is alive or a manager.
    pub force: bool,
}
