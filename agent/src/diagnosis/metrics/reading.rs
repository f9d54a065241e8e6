//! What one node knows at the moment of a scrape.

use std::collections::BTreeMap;

use ipnet::IpNet;
use overlay_api::FloatingRow;
use overlay_api::{BackendState, Counts, Finding, Majority, Outcomes, PathRow};
use overlayd_kernel::bpf::{CacheLookups, MapUsage, Shortages};

#[derive(Default)]
pub(crate) struct Reading {
    /// The node's host name.
    pub(crate) node: String,
    pub(crate) version: String,
    pub(crate) ready: bool,
    pub(crate) nodes: usize,
    pub(crate) nodes_alive: usize,
    pub(crate) endpoints: usize,
    pub(crate) findings: Vec<Finding>,
    pub(crate) floating: Vec<FloatingRow>,
    pub(crate) paths: Vec<PathRow>,
    pub(crate) is_encrypted: bool,
    /// The latest handshake with each peer in the tunnel, by its host name, in seconds since the Unix epoch.
    pub(crate) handshakes: BTreeMap<String, u64>,
    pub(crate) services: Vec<ServiceReading>,
    pub(crate) subnets: Vec<SubnetReading>,
    /// The dropped packets by reason.
    pub(crate) drops: BTreeMap<String, u64>,
    /// Those of endpoints, by their names.
    pub(crate) endpoint_drops: BTreeMap<String, BTreeMap<String, u64>>,
    /// Those of bans, each after its service, its target and its author.
    pub(crate) ban_drops: Vec<([String; 3], u64)>,
    /// The attempts of endpoints to reach the host and the outside.
    pub(crate) outside: Outcomes,
    pub(crate) repairs: u64,
    /// The DNS queries by result.
    pub(crate) dns: Vec<(&'static str, u64)>,
    pub(crate) maps: Vec<MapUsage>,
    pub(crate) evicted_flows: u64,
    pub(crate) removed_flows: Vec<(&'static str, u64)>,
    pub(crate) shortages: Shortages,
    pub(crate) cache: CacheLookups,
    /// Nothing if the node is in no cluster.
    pub(crate) managers: Option<Managers>,
    /// When each certificate ends, in seconds since the Unix epoch.
    pub(crate) certificates: Vec<(&'static str, u64)>,
}

pub(crate) struct ServiceReading {
    pub(crate) name: String,
    /// The backends on all nodes, with the traffic that this node has forwarded.
    pub(crate) backends: Vec<BackendReading>,
    /// Whether it has no active backend, and its project is not known to want one.
    pub(crate) is_idle: bool,
    /// The attempts at this node's published ports, if there were any.
    pub(crate) ingress: Option<Outcomes>,
    /// The packets that this node has dropped, by reason.
    pub(crate) drops: BTreeMap<String, u64>,
}

pub(crate) struct BackendReading {
    pub(crate) name: String,
    /// The host name of the backend's node.
    pub(crate) node: String,
    pub(crate) state: BackendState,
    pub(crate) counts: Counts,
    /// The number of open connections.
    pub(crate) open: u64,
    /// The attempts that have arrived at it, if it is on this node.
    pub(crate) outcomes: Outcomes,
    pub(crate) is_ejected: bool,
}

pub(crate) struct SubnetReading {
    pub(crate) network: String,
    pub(crate) net: IpNet,
    pub(crate) used: usize,
    /// The number of addresses that can be used.
    pub(crate) size: f64,
}

pub(crate) struct Managers {
    pub(crate) reachable: bool,
    pub(crate) majority: Majority,
    pub(crate) intent_version: u64,
    /// On a manager: whether it leads, the term, and the number of voters.
    pub(crate) raft: Option<(bool, u64, usize)>,
}
