//! Every request between nodes. The client and the server take a request's path, types and limits from its row, and the
//! server checks who may ask before a handler sees the request.
//!
//! A row is `NAME: path, request => answer, who may ask, time limit`, and then what differs from the defaults of [`Route`].
//! A row of a release keeps its path and its bytes. A node that lacks a row answers 404, which is
//! [`PeerError::TooOld`](super::PeerError::TooOld).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::StatusCode;
use overlay_api::model::{Name, Publish};
use overlay_api::{EndpointsConfirm, Event, LockRequest};
use overlay_core::cluster::intent::{Command, Descent, Encryption, IntentError, Leftovers};
use overlay_core::cluster::leadership::ProbeAnswer;
use overlay_core::config::SizeLimit;
use overlay_core::containers::quarantine::{Address, Question};
use overlay_core::containers::removal::Need;
use overlay_core::datapath::firewall::ShutPort;
use overlay_core::datapath::traffic::Traffic;
use overlay_core::diagnosis::dashboard::NodeReport;
use overlay_core::diagnosis::doctor::DeadEnd;
use overlay_core::diagnosis::events::PacketEvent;
use overlay_core::diagnosis::trace::{Inspection, Lookup, Sent};
use overlay_core::policies::HeldPolicies;
use overlay_core::policies::{ConnectionReport, OpenReport};

use super::access::Access::{self, Anybody, Manager, ManagerCertificate, ManagerTo, Member, RaftMember};
use super::route::{Route, Row};
use super::wire::{
    AppliedRequest, BackendsRequest, CollectRequest, ConnectionRecordsRequest, EventsRequest, ExamineRequest,
    Examined, HistoryRequest, InspectRequest, IntentStream, JoinRefusal, JoinRequest, JoinResponse,
    LanFinding, LanRequest, LookUpRequest, MAX_JOIN_REQUEST, MAX_RAFT_REQUEST, MAX_REQUEST, MoveRequest,
    NeedRequest, OfRaft, OpenConnectionsRequest, PoliciesRequest, PortInUse, ProposeResponse,
    RaftGroupStatus, RecallRequest, RejoinRequest, RenewRequest, ReplicaResponse, SendProbeRequest, Sight,
    SightRequest, TunnelObstacle, WatchProbeRequest, WatchQuery, WayOutRequest,
};
use crate::identity::ProvenRequest;

macro_rules! requests {
    ($(
        $(#[$doc:meta])*
        $visibility:vis $name:ident: $path:literal, $request:ty => $answer:ty, $access:expr, $seconds:literal s
            $(, $option:ident($($argument:expr),*))*;
    )*) => {
        $(
            $(#[$doc])*
            $visibility const $name: Route<$request, $answer> =
                Route::<$request, $answer>::new($path, $access, Duration::from_secs($seconds))
                    $(.$option($($argument),*))*;
        )*

        /// All rows, without their types.
        pub(crate) const ROWS: &[Row] = &[$($name.row),*];
    };
}

const SENDING: Access = ManagerTo("make other nodes or their containers send");

requests! {
    // Managers answer these. Other nodes answer 404.

    /// Admits a node to the cluster.
    pub(crate) JOIN: "/v1/join", JoinRequest => Result<JoinResponse, JoinRefusal>, Anybody, 10 s,
        max_body(MAX_JOIN_REQUEST);
    /// How the manager sees a host that is about to join. `None` for a wrong secret.
    pub(crate) SIGHT: "/v1/join/sight", SightRequest => Option<Sight>, Anybody, 10 s;
    /// As [`JOIN`], at the path that an ephemeral worker of 0.6.0 asks.
    pub(crate) JOIN_EPHEMERAL: "/v1/join/ephemeral", JoinRequest => Result<JoinResponse, JoinRefusal>, Anybody, 10 s,
        max_body(MAX_JOIN_REQUEST);
    /// The ticket for [`RETURN`]. Each worker has one, because it may be made ephemeral while it is cut off.
    pub TICKET: "/v1/join/ticket", () => Option<String>, Member, 3 s, ignoring_body(), even_if_away();
    /// Admits an ephemeral worker again, under the id in its certificate.
    pub RETURN: "/v1/join/return", RejoinRequest => Result<(), IntentError>, Anybody, 10 s,
        max_body(MAX_JOIN_REQUEST), even_if_away();
    /// A new certificate and its CA's, PEM.
    pub(crate) RENEW: "/v1/renew", RenewRequest => String, Member, 10 s;
    /// As [`RENEW`], for a member whose certificate TLS refuses for its dates. The request proves who asks.
    pub(crate) RENEW_LATE: "/v1/renew/late", ProvenRequest => String, Anybody, 10 s, max_body(MAX_JOIN_REQUEST);
    /// Executes a command. `managers::permissions` says which commands a worker may propose.
    pub(crate) PROPOSE: "/v1/propose", Command => Result<ProposeResponse, IntentError>, Member, 10 s,
        max_body(MAX_REQUEST), without_unknown_fields();
    /// The state of the Raft group.
    pub(crate) READ: "/v1/read", () => RaftGroupStatus, Member, 10 s, ignoring_body();
    /// Whether the manager's intent continues the asker's replica.
    pub(crate) HISTORY: "/v1/history", HistoryRequest => Descent, Member, 10 s;
    /// Follows the intent. It is the only `GET`, and the time limit ends where the stream begins.
    pub(crate) WATCH: "/v1/watch", WatchQuery => IntentStream, Member, 10 s;

    // Managers ask each other these, on connections that stay open.

    /// As [`PROPOSE`], but only the leader answers.
    pub(crate) RAFT_PROPOSE: "/v1/raft/propose", OfRaft => OfRaft, Manager, 10 s, max_body(MAX_RAFT_REQUEST);
    /// As [`READ`], but only the leader answers.
    pub(crate) RAFT_READ: "/v1/raft/read", () => RaftGroupStatus, Manager, 10 s, ignoring_body();
    /// Raft's `AppendEntries`.
    pub(crate) RAFT_APPEND: "/v1/raft/append", OfRaft => OfRaft, RaftMember, 10 s, max_body(MAX_RAFT_REQUEST);
    /// Raft's `RequestVote`.
    pub(crate) RAFT_VOTE: "/v1/raft/vote", OfRaft => OfRaft, RaftMember, 10 s, max_body(MAX_RAFT_REQUEST);
    /// Raft's `InstallSnapshot`.
    pub(crate) RAFT_SNAPSHOT: "/v1/raft/snapshot", OfRaft => OfRaft, RaftMember, 10 s, max_body(MAX_RAFT_REQUEST);
    /// Whether the manager has a leader, and how well it is connected.
    pub(crate) RAFT_PROBE: "/v1/raft/probe", () => ProbeAnswer, RaftMember, 10 s, ignoring_body();
    /// The leader hands over: start an election.
    pub(crate) RAFT_ELECT: "/v1/raft/elect", () => (), RaftMember, 10 s, ignoring_body();

    // Every node answers these and all that follow.

    /// The node's intent, for a manager that recovers the cluster.
    pub(crate) REPLICA: "/v1/replica", () => ReplicaResponse, ManagerCertificate, 10 s, ignoring_body();
    /// The same for a member: a worker that is about to take over, or a node that is told to trust that worker.
    pub(crate) MEMBER_REPLICA: "/v1/replica/member", () => ReplicaResponse, Member, 10 s, ignoring_body();
    /// Tells the node where its manager is. The answer is `None` until the node follows.
    pub(crate) RECALL: "/v1/recall", RecallRequest => Option<Leftovers>, ManagerCertificate, 10 s;
    /// Where the node's managers are. It names none unless they have a majority.
    pub(crate) MANAGERS: "/v1/managers", () => Vec<SocketAddr>, Member, 3 s, ignoring_body();

    /// Which of these ports a process uses.
    pub PORTS_IN_USE: "/v1/held", Vec<Publish> => Vec<PortInUse>, Member, 3 s;
    /// What the node's firewall does to these published ports, or to all that it serves.
    pub FIREWALL: "/v1/firewall", Option<Vec<Publish>> => Vec<ShutPort>, Member, 3 s, with_errors_in_body();
    /// The version of the intent that the node has applied to its kernel.
    pub APPLIED: "/v1/applied", AppliedRequest => u64, Member, 8 s,
        even_if_away(), or_within(|request| request.wait.saturating_add(Duration::from_secs(3)));
    /// The policies that the node's kernel has.
    pub POLICIES: "/v1/held-policies", PoliciesRequest => HeldPolicies, Member, 3 s,
        even_if_away(), with_errors_in_body();
    /// Under which of these addresses the node's kernel still knows a former container.
    pub REMEMBERED: "/v1/remembered", Vec<Question> => BTreeSet<Address>, Member, 2 s,
        max_body(MAX_REQUEST), with_errors_in_body();
    /// What keeps the node from this state of the encryption.
    pub TUNNEL: "/v1/tunnel", Encryption => Option<TunnelObstacle>, Member, 5 s, even_if_away();
    /// Whether the node needs a network. It waits for its Docker.
    pub NEED: "/v1/need", NeedRequest => Option<Need>, Member, 8 s;
    /// Whether the node knows these endpoints.
    pub KNOWS_ENDPOINTS: "/v1/knows-endpoints", EndpointsConfirm => bool, Member, 3 s, with_errors_in_body();
    /// Changes the lock of a Compose project. The answer is the holder that is in the way.
    pub LOCK: "/v1/lock", LockRequest => Option<String>, ManagerTo("take a lock"), 3 s, with_errors_in_body();
    /// The node is about to be drained. It answers when other nodes have taken its work over, or cannot.
    pub COVER: "/v1/cover", () => (), ManagerTo("drain other nodes"), 45 s, ignoring_body();
    /// Whether a new floating address is on the node's LAN, and whether a machine there has it.
    pub INSPECT_LAN: "/v1/floating-address", LanRequest => LanFinding,
        ManagerTo("have other nodes ask their LANs"), 5 s, with_errors_in_body();
    /// Makes the node claim a floating address.
    pub MOVE_ADDRESS: "/v1/floating-address/move", MoveRequest => (), Member, 3 s, with_errors_in_body();
    /// What the node has recorded of the connections of its containers.
    pub CONNECTION_RECORDS: "/v1/talks", ConnectionRecordsRequest => ConnectionReport,
        ManagerTo("read the connections of other nodes"), 3 s, with_errors_in_body();
    /// The connections that some of the node's containers have open.
    pub OPEN_CONNECTIONS: "/v1/open-connections", OpenConnectionsRequest => OpenReport,
        ManagerTo("read the connections of other nodes"), 4 s, with_errors_in_body();
    /// The text of the list of bans with this name and digest, if the node has it.
    pub BAN_LIST: "/v1/ban-list", (Name, String) => Option<String>, Member, 30 s;
    /// Puts the list of bans with this name and text on the node's disk, before the intent names it.
    pub STORE_BAN_LIST: "/v1/ban-list/store", (Name, String) => (), ManagerTo("import a list of bans"), 30 s,
        max_body(SizeLimit::BAN_LIST.bytes), even_if_away();
    /// Whether the node's kernel has the list with this digest. The node waits some seconds for that.
    pub ENFORCES_BAN_LIST: "/v1/ban-list/enforced", String => bool, Member, 25 s;

    /// The counters of the node's data path.
    pub TRAFFIC: "/v1/traffic", () => Traffic, Member, 3 s,
        ignoring_body(), failing_with(StatusCode::INTERNAL_SERVER_ERROR);
    /// The node's part of the dashboard.
    pub REPORT: "/v1/dashboard", () => NodeReport, Member, 3 s, ignoring_body();
    /// What the node finds when it examines itself.
    pub EXAMINE: "/v1/examine", ExamineRequest => Examined, Member, 10 s,
        even_if_away(), with_managers_certificate_to(|request| request.repair.then_some("repair other nodes"));
    /// Whether one of these backends on the node answers requests. The node watches their sockets for a moment.
    pub BACKENDS_ANSWER: "/v1/backends-answer", BackendsRequest => bool, Member, 4 s;
    /// The node's time since the Unix epoch.
    pub(crate) TIME: "/v1/time", () => Duration, Member, 1 s, ignoring_body();
    /// The events since the last such request of a session. The answer to the first one is `None`.
    pub EVENTS: "/v1/events", EventsRequest => Option<Vec<Event>>,
        ManagerTo("read the packets of other nodes"), 3 s, with_errors_in_body();

    /// What is in an endpoint's namespace. That is part of a node's health, and names no process.
    pub TRACE_INSPECT: "/v1/trace/inspect", InspectRequest => Inspection, Member, 3 s, with_errors_in_body();
    /// Looks a name up from an endpoint's namespace, and tells how long that took.
    pub TRACE_LOOK_UP: "/v1/trace/look-up", LookUpRequest => (Lookup, Duration), SENDING, 9 s, with_errors_in_body();
    /// Keeps the events of a probe.
    pub TRACE_WATCH: "/v1/trace/watch", WatchProbeRequest => (), Member, 3 s, with_errors_in_body();
    /// Sends a probe, and waits for the reply.
    pub TRACE_SEND: "/v1/trace/send", SendProbeRequest => Sent, SENDING, 9 s, with_errors_in_body();
    /// What has become of a probe. A worker learns only of packets that it has sent to the node.
    pub TRACE_COLLECT: "/v1/trace/collect", CollectRequest => Vec<PacketEvent>, Member, 3 s, with_errors_in_body();
    /// What keeps the host from sending to an address outside.
    pub TRACE_WAY_OUT: "/v1/trace/way-out", WayOutRequest => Option<DeadEnd>, Member, 3 s, with_errors_in_body();
    /// The host's own address towards an address outside.
    pub TRACE_OWN_ADDRESS: "/v1/trace/own-address", WayOutRequest => std::net::IpAddr, Member, 3 s, with_errors_in_body();
}
