//! The metrics, each declared once. `docs/reference/metrics.md` is made of these tables. Names and labels never change.

/// A gauge with `N` labels.
pub(super) struct Gauge<const N: usize>(pub(super) Declaration);

/// A counter with `N` labels. Its name gets the suffix `_total`.
pub(super) struct Counter<const N: usize>(pub(super) Declaration);

/// All that is fixed about a metric.
#[cfg_attr(not(test), expect(dead_code, reason = "only the reference shows some fields"))]
pub(in crate::diagnosis) struct Declaration {
    /// The name without the prefix `overlay_`.
    pub(in crate::diagnosis) name: &'static str,
    /// `Gauge` or `Counter`.
    pub(in crate::diagnosis) kind: &'static str,
    /// The labels besides `node`.
    pub(in crate::diagnosis) labels: &'static [&'static str],
    /// The text that a scrape has, without a full stop.
    pub(in crate::diagnosis) help: &'static str,
    /// What the reference says in addition, in Markdown.
    pub(in crate::diagnosis) details: &'static str,
    /// `cluster` if all nodes report the same value, or else `node`.
    pub(in crate::diagnosis) scope: &'static str,
}

macro_rules! metrics {
    ($($id:ident: $kind:ident $name:literal [$($label:literal),*] of $scope:ident, $help:literal $(, $details:literal)?;)+) => {
        $(pub(super) const $id: $kind<{ <[&str]>::len(&[$($label),*]) }> = $kind(Declaration {
            name: $name,
            kind: stringify!($kind),
            labels: &[$($label),*],
            help: $help,
            details: concat!($($details)?),
            scope: stringify!($scope),
        });)+

        #[cfg(test)]
        pub(in crate::diagnosis) const METRICS: &[Declaration] = &[$($id.0),+];
    };
}

metrics! {
    BUILD_INFO: Gauge "build_info" ["version"] of node, "The version of the agent", "The value is always 1.";
    READY: Gauge "ready" [] of node, "Whether the node is ready", "`overlayctl status` says what it waits for.";
    FINDINGS: Gauge "findings" ["severity"] of cluster, "Faults in the cluster that this node knows of";
    FINDING: Gauge "finding" ["kind", "severity", "at", "network", "service"] of cluster,
        "A fault in the cluster; overlayctl doctor explains it",
        "The value is 1 while the fault lasts. `kind` is its [kind](findings.md), and `at` has its nodes, with commas between.";
    NODES: Gauge "nodes" [] of cluster, "Nodes in the cluster";
    NODES_ALIVE: Gauge "nodes_alive" [] of cluster, "Nodes whose agents are alive";
    ENCRYPTED: Gauge "encrypted" [] of cluster, "Whether all nodes encrypt their packets";
    ENDPOINTS: Gauge "endpoints" [] of node, "Endpoints on this node";

    FLOATING_ANNOUNCED: Gauge "floating_address_announced" ["address"] of node, "Whether this node announces a floating IP";
    FLOATING_MOVED: Gauge "floating_address_moved_timestamp_seconds" ["address", "reason"] of cluster,
        "When a floating IP has last moved", "The reason is `new`, `handed-over`, `node-failed` or `agent-away`.";

    PEER_UP: Gauge "peer_up" ["peer"] of node, "Whether a peer's data path answers";
    PEER_ROUND_TRIP: Gauge "peer_round_trip_seconds" ["peer"] of node, "The latest round trip to a peer",
        "It is measured about every 15 seconds.";
    PEER_LOSS: Gauge "peer_loss_ratio" ["peer"] of node, "The share of the recent echo requests without a reply";
    PEER_MTU: Gauge "peer_mtu_bytes" ["peer"] of node, "The largest IP packet that reaches a peer";
    PEER_HANDSHAKE: Gauge "peer_handshake_timestamp_seconds" ["peer"] of node, "The latest handshake in the tunnel",
        "One is due every two minutes.";

    SERVICE_BACKENDS: Gauge "service_backends" ["service", "state"] of cluster, "The backends of a service on all nodes",
        "`state` is `active`, `starting`, `unhealthy` or `drained`, which includes draining.";
    SERVICE_IDLE: Gauge "service_idle" ["service"] of cluster, "A service of overlayctl compose that may be without a backend",
        "The value is 1 while it has no active backend, and is stopped, is being deployed, may be a job, or has no record of what should run.";
    BACKEND_UP: Gauge "backend_up" ["service", "backend", "backend_node"] of node,
        "Whether a backend on this node takes new connections", "Only the backend's own node reports it.";
    BACKEND_OPEN: Gauge "backend_open_connections" ["service", "backend", "backend_node"] of node,
        "Open connections that this node forwards to a backend", "A UDP flow counts until its idle timeout.";
    BACKEND_CONNECTIONS: Counter "backend_connections" ["service", "backend", "backend_node"] of node,
        "Connections that this node has forwarded to a backend";
    BACKEND_PACKETS: Counter "backend_packets" ["service", "backend", "backend_node"] of node,
        "Packets that this node has forwarded to a backend", "Replies are not counted.";
    BACKEND_BYTES: Counter "backend_bytes" ["service", "backend", "backend_node"] of node,
        "Bytes that this node has forwarded to a backend", "Replies are not counted.";

    BACKEND_EJECTED: Gauge "backend_ejected" ["service", "backend"] of node,
        "Whether a backend on this node is ejected because it leaves clients unanswered";
    BACKEND_ATTEMPTS: Counter "backend_attempts" ["service", "backend", "result"] of node,
        "Attempts to open a TCP connection to a backend on this node",
        "`result` is `answered` within two seconds, `refused`, `unanswered`, or `abandoned` by a client that has not waited.";
    BACKEND_ANSWER_TIME: Counter "backend_answer_seconds" ["service", "backend"] of node,
        "The time that the answered ones have taken together";
    INGRESS_ATTEMPTS: Counter "ingress_attempts" ["service", "result"] of node,
        "Attempts of clients to open a TCP connection to a published port of this node";
    INGRESS_ANSWER_TIME: Counter "ingress_answer_seconds" ["service"] of node,
        "The time that the answered ones have taken together", "It includes the round trip to the client.";
    OUTSIDE_ATTEMPTS: Counter "outside_attempts" ["result"] of node,
        "Attempts of this node's endpoints to open a TCP connection to the host or the outside";
    OUTSIDE_ANSWER_TIME: Counter "outside_answer_seconds" [] of node, "The time that the answered ones have taken together";

    DROPPED: Counter "dropped_packets" ["reason"] of node, "Packets that this node has dropped",
        "`reason` is a [drop reason](drop-reasons.md).";
    SERVICE_DROPPED: Counter "service_dropped_packets" ["service", "reason"] of node,
        "Packets for a service that this node has dropped", "`overlay_dropped_packets_total` counts them, too.";
    BAN_DROPPED: Counter "ban_dropped_packets" ["service", "ban", "author"] of node,
        "Packets of banned clients that this node has dropped", "`ban` is an address, a subnet or a list. The series ends with its ban.";
    ENDPOINT_DROPPED: Counter "endpoint_dropped_packets" ["endpoint", "reason"] of node,
        "Packets of an endpoint that this node has dropped", "`overlay_dropped_packets_total` counts them, too.";
    CACHE_LOOKUPS: Counter "cache_lookups" ["result"] of node,
        "Packets for which this node has asked the cache of established connections",
        "`result` is `hit` or `miss`. Neither rises while `monitor` or `trace` runs, or with `packet_cache = false`.";
    REPAIRS: Counter "repairs" [] of node, "How often the agent has put back what another program had changed",
        "Its log says what that was.";
    DNS_QUERIES: Counter "dns_queries" ["result"] of node, "DNS queries of this node's endpoints",
        "`result` is `answered` by the cluster, `forwarded`, `no_such_name`, `failed`, `refused` or `dropped`.";

    SUBNET_SIZE: Gauge "subnet_addresses" ["network", "subnet"] of cluster,
        "Addresses that endpoints and services can have in a subnet";
    SUBNET_USED: Gauge "subnet_addresses_used" ["network", "subnet"] of cluster,
        "Addresses of endpoints and services in a subnet";
    MAP_CAPACITY: Gauge "map_capacity" ["map"] of node, "Entries that a BPF map has room for",
        "For a map that grows, this is its full size.";
    MAP_ENTRIES: Gauge "map_entries" ["map"] of node, "Entries in a BPF map";
    REMOVED_FLOWS: Counter "removed_flows" ["reason"] of node, "Flows that were removed before their end: by a full table (cheap, paused_udp, in_use, displaced), for their SNAT port (snat_port), because their container had no socket (no_socket), or on request (flushed)";
    EVICTED_FLOWS: Counter "evicted_flows" [] of node, "Flows in use that were forgotten because the flow table was full";
    RECLAIMED_FLOWS: Counter "reclaimed_flows" [] of node, "Flows that gave their slot to a new one because they were cheap to lose. This is normal on an ingress node";
    WAITING_FLOWS: Counter "waiting_flows" [] of node, "New flows that were served from the waiting room of a full flow table";
    DISPLACED_FLOWS: Counter "displaced_flows" [] of node, "New flows that were lost because that waiting room was full";
    RECLAIMED_PORTS: Counter "reclaimed_snat_ports" [] of node, "Idle connections that were forgotten because nearly all SNAT ports were taken";

    MANAGER_REACHABLE: Gauge "manager_reachable" [] of node, "Whether this node follows a manager";
    INTENT_VERSION: Gauge "intent_version" [] of node, "The version of the managers' state on this node";
    RAFT_MAJORITY: Gauge "raft_majority" [] of cluster, "Whether a majority of the managers answers";
    RAFT_LEADER: Gauge "raft_leader" [] of node, "Whether this manager is the leader", "Only managers report it.";
    RAFT_TERM: Gauge "raft_term" [] of node, "The Raft term, which rises with each election", "Only managers report it.";
    RAFT_VOTERS: Gauge "raft_voters" [] of node, "Managers that vote", "Only managers report it.";
    CERTIFICATE_EXPIRY: Gauge "certificate_expiry_timestamp_seconds" ["certificate"] of node, "When a certificate expires",
        "`certificate` is `node` or `ca`.";
    OMITTED: Gauge "omitted_objects" ["kind"] of node, "Objects that have no series, because there are too many of their kind",
        "See [the bound](#the-bound).";
}

/// The most objects of one kind that get series. Together, the bounds keep a node below the number that the reference states.
#[cfg_attr(not(test), expect(dead_code, reason = "only the reference shows the order"))]
pub(in crate::diagnosis) struct Bound {
    /// The label of [`OMITTED`].
    pub(in crate::diagnosis) kind: &'static str,
    pub(in crate::diagnosis) most: usize,
    /// Which objects come first, for the reference.
    pub(in crate::diagnosis) first: &'static str,
}

macro_rules! bounds {
    ($($id:ident: $most:literal $kind:literal, $first:literal;)+) => {
        $(pub(super) const $id: Bound = Bound { kind: $kind, most: $most, first: $first };)+

        #[cfg(test)]
        pub(in crate::diagnosis) const BOUNDS: &[Bound] = &[$($id),+];
    };
}

bounds! {
    MAX_FINDINGS: 100 "findings", "errors";
    MAX_PEERS: 128 "peers", "those that do not answer or lose packets, then those whose names follow the node's own";
    MAX_SERVICES: 500 "services", "by name";
    MAX_IDLE: 50 "idle_services", "by name";
    MAX_SERVICE_DROPS: 500 "service_drops", "by name; each pair of a service and a reason counts";
    MAX_BACKENDS: 1000 "backends", "the node's own, then those to which it has forwarded traffic";
    MAX_BACKEND_ATTEMPTS: 100 "backend_attempts", "the node's own backends with the most failed attempts, then the busiest";
    MAX_INGRESS_ATTEMPTS: 50 "ingress_attempts", "the services with the most failed attempts, then the busiest";
    MAX_ENDPOINT_DROPS: 100 "endpoint_drops", "the most packets; each pair of an endpoint and a reason counts";
    MAX_BAN_DROPS: 50 "ban_drops", "the most packets; each pair of a service and a ban counts";
    MAX_SUBNETS: 250 "subnets", "the fullest";
}
