//! The counters whose growth is a fault. None of them may grow merely because a host or a program is busy. So retransmissions,
//! SYN cookies, and the pressure of CPU and I/O have no row.

use std::time::Duration;

use crate::diagnosis::doctor::kinds::FindingKind;

/// The microseconds since the host's boot.
pub const UPTIME: &str = "Uptime";
/// The microseconds in which the agent could not run.
pub const AGENT_STALLED: &str = "AgentStalled";

/// One fault, and the counters that show it.
pub(super) struct Row {
    pub(super) kind: FindingKind,
    pub(super) scope: Scope,
    /// The counters of failures. Their sum is a part of the sum of `all`.
    pub(super) failed: &'static [&'static str],
    pub(super) all: &'static [&'static str],
    /// What they count, in the plural.
    pub(super) unit: &'static str,
    /// The minimum number and share of failures that make a fault.
    pub(super) min_count: u64,
    pub(super) min_percent: u64,
    /// For how long a reading counts.
    pub(super) window: Duration,
    /// Whether it is only a warning.
    pub(super) is_mild: bool,
    /// The minimum time without failures that ends the fault.
    pub(super) min_calm: Duration,
    pub(super) text: &'static str,
    pub(super) hint: &'static str,
}

/// Where a row applies. What the host's own programs do with their sockets is no fault of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    Anywhere,
    Containers,
    /// Containers whose sockets show that some clients get a reset in place of an answer. Healthy programs send resets too, as
    /// when the last message of a TLS client meets a closed socket.
    Confirmed,
}

const DROPS: Row = Row {
    kind: FindingKind::KernelDrops,
    scope: Scope::Containers,
    failed: &[],
    all: &["IpInReceives", "Ip6InReceives"],
    unit: "packets",
    min_count: 10,
    min_percent: 2,
    window: Duration::from_mins(1),
    is_mild: false,
    min_calm: Duration::from_secs(3),
    text: "",
    hint: "",
};

const STALLS: Row = Row {
    kind: FindingKind::HostStalls,
    scope: Scope::Anywhere,
    failed: &[],
    all: &[UPTIME],
    unit: "microseconds",
    min_count: 2_000_000,
    min_percent: 20,
    window: Duration::from_mins(5),
    is_mild: false,
    min_calm: Duration::from_secs(12),
    text: "the host stalls",
    hint: "`vmstat 1` there shows whether it swaps (si, so), waits for a disk (wa), or loses its CPUs to a hypervisor (st); free \
           some memory, raise the limits of its cgroups, or move containers to other hosts",
};

pub(super) const ROWS: [Row; 10] = [
    Row {
        failed: &["UdpRcvbufErrors", "Udp6RcvbufErrors", "UdpMemErrors", "Udp6MemErrors"],
        all: &["UdpInDatagrams", "Udp6InDatagrams", "UdpInErrors", "Udp6InErrors"],
        unit: "datagrams",
        text: "the receive buffer of a UDP socket overflows",
        hint: "the program reads too slowly, and `ss -uanm` in the container shows on which port; add CPU or replicas, or for \
               bursts raise its SO_RCVBUF and the host's net.core.rmem_max",
        ..DROPS
    },
    Row {
        failed: &["TcpExtListenOverflows", "TcpExtTCPReqQFullDrop"],
        all: &["TcpExtListenOverflows", "TcpExtTCPReqQFullDrop", "TcpPassiveOpens"],
        unit: "attempts to connect",
        text: "the queue of a listening socket overflows",
        hint: "the program accepts too slowly, and `ss -ltn` in the container shows on which port; add CPU, workers or replicas, or \
               for bursts raise its backlog and net.core.somaxconn",
        ..DROPS
    },
    Row {
        kind: FindingKind::RequestsUnanswered,
        scope: Scope::Confirmed,
        failed: &["TcpExtTCPAbortOnData", "TcpExtTCPAbortOnClose"],
        all: &["TcpPassiveOpens"],
        unit: "connections",
        min_count: 3,
        is_mild: true,
        text: "a program resets some of its clients' connections",
        hint: "unless it does so on purpose, look at its log for workers that crash, and at its limits",
        ..DROPS
    },
    Row {
        scope: Scope::Anywhere,
        failed: &["TcpExtTCPRcvQDrop", "TcpExtTCPOFODrop", "TcpExtTCPAbortOnMemory"],
        text: "TCP drops segments for lack of memory",
        hint: "raise the container's memory limit, or net.ipv4.tcp_rmem, or the host's net.ipv4.tcp_mem",
        ..DROPS
    },
    Row {
        scope: Scope::Anywhere,
        failed: &["TcpInCsumErrors", "UdpInCsumErrors", "Udp6InCsumErrors"],
        text: "packets arrive with wrong checksums",
        hint: "a NIC or a router damages them; try `ethtool -K DEVICE tx off` on the hosts that send them",
        ..DROPS
    },
    Row {
        failed: &["IpReasmFails", "Ip6ReasmFails"],
        text: "fragmented datagrams cannot be reassembled",
        hint: "look for a firewall that drops fragments, raise net.ipv4.ipfrag_high_thresh, or send smaller datagrams",
        ..DROPS
    },
    Row {
        failed: &["TcpExtIPReversePathFilter"],
        text: "the reverse path filter drops packets",
        hint: "the container's route to their senders uses another interface; set net.ipv4.conf.all.rp_filter=2 in it",
        ..DROPS
    },
    // A program that does not block may try again, and then loses nothing.
    Row {
        failed: &["UdpSndbufErrors", "Udp6SndbufErrors"],
        all: &["UdpSndbufErrors", "Udp6SndbufErrors", "UdpOutDatagrams", "Udp6OutDatagrams"],
        min_percent: 10,
        is_mild: true,
        text: "outgoing UDP datagrams overflow a queue",
        hint: "look for drops in `tc -s qdisc` in the container; or raise the program's SO_SNDBUF, or let it send more slowly",
        ..DROPS
    },
    // On a quiet host, one container at its own limit is enough for this.
    Row {
        failed: &["MemoryPressureFull"],
        is_mild: true,
        text: "programs stall for lack of memory",
        ..STALLS
    },
    Row { failed: &[AGENT_STALLED], ..STALLS },
];
