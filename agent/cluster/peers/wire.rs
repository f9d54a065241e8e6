//! The bodies of the requests in the [table](super::table) and of their answers, and the limits of a connection.
//!
//! [`overlay_core::cluster::codec`] encodes the bodies, so the names of fields and variants are part of the format. A response
//! with any status but 200 has the cause as text.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hyper::StatusCode;
use overlay_api::model::{EndpointId, Name, NetworkId, NodeId, Protocol, Selector, ServiceId};
use overlay_core::cluster::facts::Report;
use overlay_core::cluster::intent::{Intent, IntentError, Mark, Position, Reply, Revision};
use overlay_core::cluster::model::Node;
use overlay_core::diagnosis::events::Filter;
use overlay_core::diagnosis::trace::{Probe, ProbeSource};
use serde::{Deserialize, Serialize};

/// The response to a client with a certificate of the cluster whose node is not in the intent.
pub(crate) const UNKNOWN_NODE: StatusCode = StatusCode::UNAUTHORIZED;

/// The longest pause between two messages from a manager to a follower.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// A follower that has received nothing for this long gives up its manager. It is the time of three keepalives.
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a server waits for a request's headers. It also closes a connection that is idle for this time.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that a node waits for a version of the intent before it answers, whatever the request asks for.
pub(crate) const MAX_WAIT: Duration = Duration::from_secs(5);

/// The largest body of a command, in bytes.
pub(crate) const MAX_REQUEST: usize = 1 << 20;
/// The largest body of a request between managers, in bytes: a batch of log entries and one more, or a chunk of a
/// snapshot.
pub(crate) const MAX_RAFT_REQUEST: usize = 4 << 20;
/// The largest body of a request to join, in bytes. Anybody may send one.
pub(crate) const MAX_JOIN_REQUEST: usize = 64 << 10;
/// The largest body of any other request, in bytes: all ports of a service fit into it.
pub(crate) const MAX_QUERY: usize = 16 << 10;
/// The largest response that a client reads, in bytes. The intent is the largest one.
pub(crate) const MAX_RESPONSE: usize = 64 << 20;

/// The query string of `GET /v1/watch`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct WatchQuery {
    /// The revision of the follower's replica, if it has one.
    pub(crate) held: Option<Revision>,
}

/// Asks a manager whether its intent continues a node's replica.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct HistoryRequest {
    pub(crate) replica: Position,
    /// Whether the node has found before that it does not.
    pub(crate) was_forked: bool,
}

/// The intent as a stream of JSON lines: see `follower::watch_stream`.
pub(crate) enum IntentStream {}

/// Stands in the table for a type that belongs to the managers' Raft log. `managers::raft::types` names it.
#[derive(Deserialize)]
pub(crate) enum OfRaft {}

/// The result of a command that took effect.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ProposeResponse {
    /// The version of the intent that contains the change. Later versions contain it as well.
    pub(crate) version: u64,
    /// The command's result.
    pub(crate) reply: Reply,
}

/// The state of the managers' Raft group, from the leader, which a majority has just confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftGroupStatus {
    /// The version of the intent. It contains every change that was confirmed to a client before this request.
    pub version: u64,
    /// The leader.
    pub leader: NodeId,
    /// The Raft term, which rises with each election.
    pub term: u64,
    /// The managers that vote, and whether each of them answers the leader.
    pub voters: BTreeMap<NodeId, bool>,
    /// The managers that still receive the log, and vote once they have it.
    pub learners: BTreeSet<NodeId>,
}

/// A node asks to become a member.
#[derive(Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    /// The token's secret, hexadecimal.
    pub(crate) secret: String,
    /// The certificate signing request, PEM, in the name of `node`.
    pub(crate) csr: String,
    /// The node's description of itself. The cluster decides whether it becomes a manager.
    pub(crate) node: Node,
}

/// An ephemeral worker that the managers have removed asks to be a member again.
#[derive(Serialize, Deserialize)]
pub struct RejoinRequest {
    /// Its ticket, hexadecimal.
    pub ticket: String,
    /// Its former entry in the intent.
    pub node: Node,
}

/// A host that is about to join asks how the manager sees it.
#[derive(Serialize, Deserialize)]
pub(crate) struct SightRequest {
    /// The token's secret, hexadecimal.
    pub(crate) secret: String,
    /// A TCP port at the request's source address, and the bytes that the manager shall send there before it answers.
    pub(crate) call_back: Option<(u16, [u8; 16])>,
}

/// How a manager sees a host that is about to join.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sight {
    /// The address from which the request has come.
    pub source: IpAddr,
    /// Whether that is on the manager's own side of a router which translates the manager's address.
    pub is_neighbour: bool,
    /// Where the manager tells the nodes to reach it.
    pub advertised: SocketAddr,
    /// The address of the manager's interface.
    pub listen: IpAddr,
}

/// A member asks for a new certificate. The intent decides whether it is a manager's certificate.
#[derive(Serialize, Deserialize)]
pub(crate) struct RenewRequest {
    /// The certificate signing request, PEM, in the node's name.
    pub(crate) csr: String,
}

/// The node is a member now.
#[derive(Serialize, Deserialize)]
pub(crate) struct JoinResponse {
    /// The node's certificate and the CA's, PEM.
    pub(crate) chain: String,
    /// The CA's certificate, PEM.
    pub(crate) ca: String,
    /// The intent, which contains the node.
    pub(crate) intent: Intent,
}

/// Why a node does not become a member.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum JoinRefusal {
    /// The secret is not the cluster's.
    WrongSecret,
    /// A member has the same id. Without this check, anybody with a token could take a member's place.
    AlreadyMember,
    /// The certificate signing request is malformed, or not in the node's name.
    BadRequest(String),
    /// The node is in conflict with the intent.
    Refused(IntentError),
}

/// A port that a process uses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortInUse {
    /// The port's protocol.
    pub protocol: Protocol,
    /// The port: the lowest one in use of the range that was asked for.
    pub port: u16,
    /// The process, in words.
    pub holder: String,
    /// The name of the process's program. Other nodes are not told.
    #[serde(skip)]
    pub program: Option<String>,
}

/// Asks whether a node needs a network.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NeedRequest {
    /// The network's id.
    pub id: NetworkId,
    /// Its name, by which container runtimes know it.
    pub name: Name,
}

/// Asks which version of the intent a node has applied to its kernel.
#[derive(Debug, Serialize, Deserialize)]
pub struct AppliedRequest {
    /// The node answers as soon as it has applied this version,
    pub(crate) version: u64,
    /// and at the latest after this time.
    pub(crate) wait: Duration,
    /// The mark of the asker's intent. A node that has the same one need not ask a manager about its history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
}

impl AppliedRequest {
    /// A node answers when it has applied `version`, or after `wait`, which is 5 s at most.
    pub fn new(version: u64, wait: Duration) -> Self {
        Self { version, wait: wait.min(MAX_WAIT), mark: None }
    }
}

/// Asks which policies a node's kernel has.
#[derive(Debug, Serialize, Deserialize)]
pub struct PoliciesRequest {
    /// The revision of the asker's intent.
    pub revision: Revision,
    /// The mark of that revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
    /// How long the node may wait for that revision.
    pub wait: Duration,
}

/// What a node tells a manager that recovers the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaResponse {
    /// The intent by which the node works.
    pub(crate) intent: Intent,
    /// Whether a majority of its managers answers.
    pub(crate) has_managers: bool,
    /// Whether it has changes that its managers lack.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_forked: bool,
}

/// A manager tells a node where it is.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RecallRequest {
    /// The manager's address.
    pub(crate) manager: SocketAddr,
    /// The epoch of its intent.
    pub(crate) epoch: u64,
    /// The services that users have removed since the recovery.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) removed: Vec<ServiceId>,
}

/// Asks a node to examine itself.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ExamineRequest {
    /// Whether it first makes its kernel hold what it should.
    pub repair: bool,
}

/// Asks a node about some of its backends.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct BackendsRequest {
    /// The backends.
    pub backends: Vec<EndpointId>,
    /// The TCP port on which they listen.
    pub port: u16,
}

/// The result of a node's examination of itself.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Examined {
    /// What it has found.
    pub report: Report,
    /// What it has repaired, as texts for users.
    pub repaired: Vec<String>,
    /// Whether the clients of published services get in there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admissions: Option<overlay_core::datapath::attempts::Admissions>,
}

/// What keeps a node from a state of the encryption. It travels as one text: `CAUSE`, or `CAUSE; CURE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct TunnelObstacle {
    /// What is wrong.
    pub cause: String,
    /// What the user can do on that node.
    pub cure: Option<String>,
}

impl TunnelObstacle {
    const SEPARATOR: &str = "; ";

    /// An obstacle without a known cure.
    pub fn new(cause: impl Into<String>) -> Self {
        Self { cause: cause.into(), cure: None }
    }

    /// Adds what the user can do.
    #[must_use]
    pub fn cure(self, cure: impl Into<String>) -> Self {
        Self { cure: Some(cure.into()), ..self }
    }
}

impl From<String> for TunnelObstacle {
    fn from(text: String) -> Self {
        match text.split_once(Self::SEPARATOR) {
            Some((cause, cure)) => Self::new(cause).cure(cure),
            None => Self::new(text),
        }
    }
}

impl From<TunnelObstacle> for String {
    fn from(TunnelObstacle { cause, cure }: TunnelObstacle) -> Self {
        match cure {
            Some(cure) => format!("{cause}{}{cure}", TunnelObstacle::SEPARATOR),
            None => cause,
        }
    }
}

/// Asks a node to look for addresses on its LAN.
#[derive(Debug, Serialize, Deserialize)]
pub struct LanRequest {
    /// The IP addresses of a new floating address.
    pub ips: BTreeSet<IpAddr>,
}

/// Asks to move a floating address.
#[derive(Debug, Serialize, Deserialize)]
pub struct MoveRequest {
    /// The name of the address.
    pub address: Name,
    /// The node that is to have it.
    pub node: NodeId,
}

/// What a node has found of these addresses.
#[derive(Debug, Serialize, Deserialize)]
pub enum LanFinding {
    /// The node has no card in their subnet.
    NoLan,
    /// No machine has them.
    Free,
    /// The IP address, and who has it.
    InUse(IpAddr, String),
}

/// Asks for the recorded connections of some containers.
#[derive(Debug, Serialize, Deserialize)]
pub struct ConnectionRecordsRequest {
    /// Selects the containers.
    pub selector: Selector,
}

/// Asks for the open connections of some containers.
#[derive(Debug, Serialize, Deserialize)]
pub struct OpenConnectionsRequest {
    /// Each of these selects containers.
    pub selectors: Vec<Selector>,
}

/// Asks for a node's drops, flows and DNS queries.
#[derive(Debug, Serialize, Deserialize)]
pub struct EventsRequest {
    /// A random number that is the same in all requests for one reader.
    pub session: u64,
    /// Selects the events.
    pub filter: Filter,
}

/// Asks what is in an endpoint's network namespace.
#[derive(Debug, Serialize, Deserialize)]
pub struct InspectRequest {
    /// An endpoint of the node that is asked.
    pub endpoint: EndpointId,
}

/// Asks a node to look a name up.
#[derive(Debug, Serialize, Deserialize)]
pub struct LookUpRequest {
    /// The endpoint from whose network namespace the query is sent.
    pub endpoint: EndpointId,
    /// The name.
    pub name: String,
}

/// Asks a node to keep the events of a probe.
#[derive(Debug, Serialize, Deserialize)]
pub struct WatchProbeRequest {
    /// The probe, which is not sent yet.
    pub probe: Probe,
}

/// Asks a node to send a probe.
#[derive(Debug, Serialize, Deserialize)]
pub struct SendProbeRequest {
    /// Who sends it.
    pub source: ProbeSource,
    /// The probe.
    pub probe: Probe,
}

/// Asks for the events of a probe that a node has watched.
#[derive(Debug, Serialize, Deserialize)]
pub struct CollectRequest {
    /// The probe's source port.
    pub port: u16,
}

/// Asks whether a host can send to an address.
#[derive(Debug, Serialize, Deserialize)]
pub struct WayOutRequest {
    /// An address outside of the cluster.
    pub address: IpAddr,
}
