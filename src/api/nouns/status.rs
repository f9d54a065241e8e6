//! The status of a node.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::http::routes;
use crate::model::{Level, NodeId, PortRange};
use crate::schema::SocketAddrText;
use crate::{EncryptionState, Finding, TunnelStatus};

routes! {
    /// Returns the state of this node.
    STATUS: GET "/v1/status", gives Json<Status, StatusReport>;
}

/// The status of the node that responds, and of its NICs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StatusReport {
    /// The status of the node.
    #[serde(flatten)]
    pub status: Status,
    /// The NICs that send VXLAN packets to other nodes. There are none if a tunnel or a VPN carries these packets, or if
    /// the NICs are not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cards: Vec<CardStatus>,
    /// The way of containers' TCP to each other node, if this node has the setting `direct_routing`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ways: Option<Vec<PeerWay>>,
    /// The underlay's device, if a VPN in user space is behind it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_space_vpn: Option<String>,
}

impl From<Status> for StatusReport {
    fn from(status: Status) -> Self {
        Self { status, cards: Vec::new(), ways: None, user_space_vpn: None }
    }
}

/// How containers' TCP reaches another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct PeerWay {
    /// The node's host name.
    pub node: String,
    /// Whether it goes there without VXLAN.
    pub is_direct: bool,
    /// The reason, for people.
    pub why: String,
}

impl PeerWay {
    /// Describes a way.
    pub const fn new(node: String, is_direct: bool, why: String) -> Self {
        Self { node, is_direct, why }
    }
}

/// Which large frames a NIC cuts into packets by itself. The CPU cuts all others.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CardStatus {
    /// The NIC's name.
    pub device: String,
    /// Frames of TCP: `tx-tcp-segmentation` in `ethtool -k`.
    pub tcp_segmentation: Offload,
    /// Frames of TCP in VXLAN: `tx-udp_tnl-segmentation`.
    pub tunnel_segmentation: Offload,
}

impl CardStatus {
    /// Describes a card.
    pub const fn new(device: String, tcp_segmentation: Offload, tunnel_segmentation: Offload) -> Self {
        Self { device, tcp_segmentation, tunnel_segmentation }
    }
}

/// Whether a NIC does some work in place of the CPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Offload {
    /// It does.
    On,
    /// It could, but the feature is turned off.
    Off,
    /// It cannot, or a device on top of it, such as a VLAN, does not pass the work on.
    Unavailable,
    /// The kernel does not tell.
    #[serde(other)]
    Unknown,
}

/// The status of the node that responds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    /// The agent's version.
    pub version: String,
    /// The node's id, if the node is a member of a cluster.
    pub node: Option<NodeId>,
    /// The node's host name.
    pub hostname: String,
    /// Whether the node is ready: it knows the cluster's state and the endpoints of all other nodes, and the kernel's
    /// state is as desired.
    pub ready: bool,
    /// The reasons why the node is not ready, one line each.
    pub waiting_for: Vec<String>,
    /// The faults of the whole cluster, as far as this node has heard of them. They do not keep it from being ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<Finding>,
    /// The manager that the node follows.
    pub manager: Option<ManagerStatus>,
    /// The state of the manager on this node, if the node is a manager.
    #[serde(default)]
    pub manager_role: Option<RoleStatus>,
    /// The version of the managers' state that this node has.
    pub intent_version: u64,
    /// The cluster's level, if the node is a member and its version reports it.
    #[serde(default)]
    pub level: Option<Level>,
    /// The number of nodes that are alive, including this one.
    pub nodes_alive: usize,
    /// The number of nodes in the cluster.
    pub nodes_total: usize,
    /// The ports that workers may publish; nothing if they may publish all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub worker_ports: Option<Vec<PortRange>>,
    /// The number of networks in the cluster.
    pub networks: usize,
    /// The number of endpoints on this node.
    pub endpoints_local: usize,
    /// The number of endpoints on all nodes that are alive.
    pub endpoints_total: usize,
    /// The underlay device, once it is known.
    pub underlay: Option<UnderlayStatus>,
    /// Whether VXLAN packets reach the other nodes.
    #[serde(default)]
    pub data_port: DataPortStatus,
    /// Whether packets between the nodes are encrypted.
    #[serde(default)]
    pub encryption: EncryptionState,
    /// The WireGuard device, if the cluster uses one and this node has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<TunnelStatus>,
    /// The hook at which the routing mesh runs; nothing while no port is published.
    #[serde(default)]
    pub mesh: Option<MeshStatus>,
    /// Whether Docker has the cluster's networks; nothing if this host has no Docker.
    #[serde(default)]
    pub docker: Option<DockerStatus>,
    /// The changes to the kernel that failed and will be tried again, the newest last.
    pub failures: Vec<FailedAction>,
    /// The dropped packets by reason, since the data path was first loaded. Reasons without packets are left out. Connections that
    /// the host's firewall has refused are counted since its rules were last changed.
    pub drops: BTreeMap<String, DropCount>,
    /// The nodes that announce endpoints with addresses that they have no grant for. This node ignores those endpoints.
    #[serde(default)]
    pub refused: Vec<RefusedEndpoints>,
    /// The names that several endpoints of one network have.
    #[serde(default)]
    pub shared_names: Vec<SharedName>,
    /// The containers on this node whose service is not as their labels declare it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_labels: Vec<IgnoredLabels>,
    /// The endpoints on all nodes whose containers have too many labels. Proxies do not get them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub omitted_labels: Vec<OmittedLabels>,
    /// The rules of this host's firewall that drop packets of endpoints. They may be intended, so the node is ready all the
    /// same.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub firewall: Vec<FirewallProblem>,
    /// What the last recovery of the cluster has not brought back, as far as this node knows, as texts for users.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unrecovered: Vec<String>,
    /// The flows in use that this node had to forget since the data path was first loaded, because its flow table was
    /// full.
    #[serde(default)]
    pub evicted_flows: Vec<EvictedFlows>,
    /// The counters of the gossip protocol. All are 0 if the agent's version does not report them.
    #[serde(default)]
    pub gossip: GossipStatus,
}

/// Whether VXLAN packets reach the other nodes. To find out, each node sends an echo request to each other node every
/// few seconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataPortStatus {
    /// The port that receives VXLAN packets, UDP.
    pub port: u16,
    /// The number of nodes that this one sends requests to.
    pub asked: usize,
    /// The number of nodes that reply.
    pub reached: usize,
    /// The number of nodes whose packets don't arrive here if they have a foreign source address. Backends on these nodes
    /// reply to this node's clients through this node.
    #[serde(default)]
    pub not_direct: usize,
    /// The host names of the nodes whose state is not known yet: they have not replied, but the timeout is not over.
    pub unknown: Vec<String>,
    /// All pairs of nodes between which packets are lost, as far as this node knows.
    pub unreached: Vec<UnreachablePair>,
}

/// A pair of nodes: one sends echo requests, and the other one does not reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnreachablePair {
    /// The host name of the node that sends the requests.
    pub from: String,
    /// The host name of the node that does not reply.
    pub to: String,
    /// For how many seconds there has been no reply.
    pub seconds: u32,
}

/// Endpoints that a node announces with an address or id that it has no grant for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RefusedEndpoints {
    /// The node's host name.
    pub hostname: String,
    /// The number of such endpoints.
    pub endpoints: usize,
    /// One of the endpoints, as `NETWORK/NAME`.
    pub endpoint: String,
    /// The address or id that this endpoint claims, as text for users.
    pub claim: String,
    /// The host name of the node that has the grant, if there is one.
    pub holder: Option<String>,
}

/// A name that several endpoints have. It leads to all of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SharedName {
    /// The name, as `NETWORK/NAME`.
    pub name: String,
    /// The host names of the endpoints' nodes.
    pub hostnames: Vec<String>,
}

/// A rule of the host's firewall that drops packets of endpoints.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FirewallProblem {
    /// The table, the chain and the rule, and what it drops.
    pub cause: String,
    /// What to do.
    pub hint: String,
}

/// An endpoint whose container's labels are too large to travel between the nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OmittedLabels {
    /// The endpoint, as `NETWORK/NAME`.
    pub endpoint: String,
    /// The host name of its node.
    pub hostname: String,
    /// The size of the labels.
    pub bytes: usize,
}

/// The flows of one user that a node had to forget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EvictedFlows {
    /// The user, as text for users: clients outside, or an endpoint as `NETWORK/NAME`.
    pub user: String,
    /// The number of flows.
    pub flows: u64,
}

/// The counters of the gossip protocol since the agent's start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GossipStatus {
    /// The rejected datagrams by reason. Reasons without datagrams are left out.
    pub refused: BTreeMap<String, DropCount>,
    /// The push datagrams that this node has sent. A datagram to all members counts once.
    pub pushes_sent: u64,
    /// The push datagrams that this node has accepted.
    pub pushes_received: u64,
    /// The pull requests that this node has sent.
    pub pulls_sent: u64,
    /// The pull requests that this node has answered.
    pub pulls_answered: u64,
    /// The successful synchronizations that this node started.
    pub syncs: u64,
    /// The failed synchronizations that this node started.
    pub syncs_failed: u64,
    /// The successful synchronizations that other nodes started with this one.
    pub syncs_served: u64,
}

/// The manager that a node follows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ManagerStatus {
    /// The manager's address.
    #[schemars(with = "SocketAddrText")]
    pub addr: SocketAddr,
    /// Whether the node reaches the manager at the moment.
    pub reachable: bool,
    /// The latest error of the connection to the manager.
    #[serde(default)]
    pub cause: Option<String>,
    /// Whether a majority of the managers is available.
    #[serde(default)]
    pub majority: Majority,
}

/// Whether a majority of the managers is available. Without a majority, no change to the cluster is possible, but all
/// traffic goes on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Majority {
    /// This node does not know at the moment.
    #[default]
    Unknown,
    /// A majority is available.
    Answers,
    /// No majority is available.
    Lost {
        /// For how many seconds there has been no majority.
        seconds: u32,
    },
}

/// The state of the manager on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoleStatus {
    /// Whether the manager runs.
    pub running: bool,
    /// The leader's host name, if this manager knows the leader.
    pub leader: Option<String>,
    /// The reason why the manager does not run. The agent tries to start it again.
    pub error: Option<String>,
}

/// The hook at which the routing mesh runs. The mesh forwards clients' packets for published ports to backends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MeshStatus {
    /// `xdp` or `tc`.
    pub hook: String,
    /// The reason for this hook, as text for users.
    pub why: String,
}

/// Whether this host's Docker has the cluster's networks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DockerStatus {
    /// It has all of them.
    Ready,
    /// The driver that attaches its containers does not run.
    NoDriver,
    /// It lacks some, for this reason.
    Incomplete(String),
}

/// The underlay device, which carries the VXLAN packets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnderlayStatus {
    /// The device's name.
    pub device: String,
    /// The VTEP's address, which the device has.
    pub vtep: IpAddr,
    /// The device's MTU in bytes.
    pub mtu: u16,
}

/// A container whose service is not as its labels declare it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct IgnoredLabels {
    /// The name of the container's endpoints.
    pub container: String,
    /// What differs, why, and what to do.
    pub cause: String,
}

/// A change to the kernel that failed. The agent tries it again until it succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailedAction {
    /// The change, as text for users.
    pub action: String,
    /// The error of the latest attempt.
    pub cause: String,
    /// The number of failed attempts in a row.
    pub attempts: u32,
}

/// The packets that were dropped for one reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DropCount {
    /// The number of packets.
    pub packets: u64,
    /// What the reason means, and what the user can do.
    pub meaning: String,
}
