//! The wire format of the API between nodes: paths, bodies, sizes and timeouts.
//!
//! | request | body | response |
//! |---|---|---|
//! | `POST /v1/propose` | `Command` | `Result<`[`ProposeResponse`]`, IntentError>` |
//! | `GET /v1/watch?held=E.V` | | the intent, as a stream of JSON lines: see `intent_follower::watch_stream` |
//! | `POST /v1/join` | [`JoinRequest`] | `Result<`[`JoinResponse`]`, `[`JoinRefusal`]`>` |
//! | `POST /v1/join/sight` | [`SightRequest`] | `Option<`[`Sight`]`>`: `None` for a wrong secret |
//! | `POST /v1/renew` | [`RenewRequest`] | `String`: the certificate and its CA's, PEM |
//! | `POST /v1/held` | `Vec<(Protocol, PortRange)>` | `Vec<`[`PortInUse`]`>` |
//! | `POST /v1/applied` | [`AppliedRequest`] | `u64` |
//! | `POST /v1/traffic` | `()` | `Traffic` |
//! | `POST /v1/dashboard` | `()` | `NodeReport` |
//! | `POST /v1/need` | [`NeedRequest`] | `Option<Need>` |
//! | `POST /v1/examine` | `ExamineRequest` | `Examined` |
//! | `POST /v1/time` | `()` | `Duration`: the time since the Unix epoch |
//! | `POST /v1/trace/…`, `/v1/events` | see `events::question` | `Result<Answer, String>` |
//! | `POST /v1/tunnel` | `Encryption` | `Option<String>`: what keeps the node from that state |
//! | `POST /v1/read` | `()` | [`RaftGroupStatus`] |
//! | `POST /v1/replica` | `()` | [`ReplicaResponse`] |
//! | `POST /v1/recall` | [`RecallRequest`] | `Option<Leftovers>`: `None` until the node follows |
//! | `POST /v1/raft/elect` | `()` | `()`: the leader hands over |
//! | `POST /v1/raft/append`, `vote`, `snapshot` | types of openraft | types of openraft |
//! | `POST /v1/raft/propose`, `read` | as without `raft` | as without `raft`; only the leader answers |
//!
//! Every node answers `held`, `applied`, `traffic`, `dashboard`, `need`, `examine` and `time`, and with a manager's certificate `replica` and
//! `recall`. Only managers answer the others. Requests under `raft` are open
//! to managers only, which keep their connections to each other. Only the two for joining are open to clients without a
//! certificate. A response with any status but 200 has the cause as text. The status [`UNKNOWN_NODE`] means that the
//! client's certificate is valid, but its node is not a member.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hyper::StatusCode;
use overlay_api::model::{Name, NetworkId, Node, NodeId, Protocol};
use overlay_core::cluster::intent::{Intent, IntentError, Reply, Revision};
use serde::{Deserialize, Serialize};

/// The response to a client with a certificate of the cluster whose node is not in the intent.
pub(crate) const UNKNOWN_NODE: StatusCode = StatusCode::UNAUTHORIZED;

pub(crate) const PROPOSE: &str = "/v1/propose";
pub(crate) const WATCH: &str = "/v1/watch";
pub(crate) const READ: &str = "/v1/read";
pub(crate) const RAFT_APPEND: &str = "/v1/raft/append";
pub(crate) const RAFT_VOTE: &str = "/v1/raft/vote";
pub(crate) const RAFT_SNAPSHOT: &str = "/v1/raft/snapshot";
pub(crate) const RAFT_PROPOSE: &str = "/v1/raft/propose";
pub(crate) const RAFT_READ: &str = "/v1/raft/read";
pub(crate) const RAFT_ELECT: &str = "/v1/raft/elect";
pub(crate) const REPLICA: &str = "/v1/replica";
pub(crate) const RECALL: &str = "/v1/recall";
pub(crate) const JOIN: &str = "/v1/join";
pub(crate) const SIGHT: &str = "/v1/join/sight";
pub(crate) const RENEW: &str = "/v1/renew";
pub(crate) const PORTS_IN_USE: &str = "/v1/held";
pub(crate) const APPLIED: &str = "/v1/applied";
/// The path at which a node is asked for the counters of its data path.
pub const TRAFFIC: &str = "/v1/traffic";
/// The path at which a node is asked for its part of the dashboard.
pub const REPORT: &str = "/v1/dashboard";
/// The path at which a node is asked whether it needs a network.
pub const NEED: &str = "/v1/need";
pub(crate) const EXAMINE: &str = "/v1/examine";
/// The path at which a node is asked whether its tunnel works.
pub const TUNNEL: &str = "/v1/tunnel";
pub(crate) const TIME: &str = "/v1/time";

/// The longest pause between two messages from a manager to a follower.
pub(crate) const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// A follower that has received nothing for this long gives up its manager. It is the time of three keepalives.
pub(crate) const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a server waits for a request's headers. It also closes a connection that is idle for this time.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request may take, from the first byte of its body to the response.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest body of a request, in bytes, where no other limit applies.
pub(crate) const MAX_REQUEST: usize = 1 << 20;
/// The largest body of a request between managers, in bytes: a batch of log entries and one more, or a chunk of a
/// snapshot.
pub(crate) const MAX_RAFT_REQUEST: usize = 4 << 20;
/// The largest body of a request to join, in bytes. Anybody may send one.
pub(crate) const MAX_JOIN_REQUEST: usize = 64 << 10;
/// The largest body of a request for a new certificate, in bytes.
pub(crate) const MAX_RENEW_REQUEST: usize = 16 << 10;
/// The largest body of a query from one node to another, in bytes: all ports of a service fit into it.
pub(crate) const MAX_QUERY: usize = 16 << 10;
/// The largest response that a client reads, in bytes. The intent is the largest one.
pub(crate) const MAX_RESPONSE: usize = 64 << 20;

/// The query string of `GET /v1/watch`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct WatchQuery {
    /// The revision of the follower's replica, if it has one.
    pub(crate) held: Option<Revision>,
}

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
pub(crate) struct AppliedRequest {
    /// The node answers as soon as it has applied this version,
    pub(crate) version: u64,
    /// and at the latest after this time.
    pub(crate) wait: Duration,
}

/// What a node tells a manager that recovers the cluster.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReplicaResponse {
    /// The intent by which the node works.
    pub(crate) intent: Intent,
    /// Whether a majority of its managers answers.
    pub(crate) has_managers: bool,
}

/// A manager tells a node where it is.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RecallRequest {
    /// The manager's address.
    pub(crate) manager: SocketAddr,
    /// The epoch of its intent.
    pub(crate) epoch: u64,
}
