//! Checks whether VXLAN packets reach the other nodes, and how large they may be. This module decides when to send echo
//! requests to each peer, and evaluates the replies.
//!
//! The agent sends the requests as VXLAN packets, which take the same path as endpoints' packets, and reads the
//! replies. All times are measured from the host's boot.
//!
//! Each peer gets a *round* of requests every few seconds, which also measures the path. A few peers are *watched*: they get a
//! small request several times a second. A peer's reporters announce that they miss it, and the others then ask it at once. So
//! all nodes soon notice a failure, each by its own requests, although none asks all others often.

mod check;
mod distances;
mod loss;
mod path_mtu;
mod pulse;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

pub use self::check::SMALL_ECHO;
use self::check::{CheckResult, PeerCheck};
pub use self::distances::{Distances, RoundTrips};
pub use self::pulse::Liveness;
use overlay_api::model::NodeId;

/// How many peers a node watches.
pub const WATCHED_PEERS: usize = 8;

/// The state of the checks for all peers.
#[derive(Debug, Clone, Default)]
pub struct Reachability {
    peers: BTreeMap<NodeId, PeerCheck>,
    /// The results at the last call of [`Reachability::has_news`].
    reported: (Vec<(NodeId, CheckResult)>, Arc<RoundTrips>),
    /// How far some of them are.
    pub distances: Distances,
}

/// A peer to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// The peer's VTEP.
    pub vtep: IpAddr,
    /// The smaller MTU of this node's underlay device and the peer's, in bytes.
    pub mtu: u16,
    /// Whether this node watches it.
    pub is_watched: bool,
    /// What else is known about it. When that changes, it is asked at once.
    pub hearsay: Hearsay,
}

/// What gossip says about a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Hearsay {
    /// Whether it is taken for dead. Then it is asked only to notice its return, and nobody misses it.
    pub has_departed: bool,
    /// Whether its agent is away.
    pub is_unattended: bool,
    /// The latest time from which on another node misses it, by that node's clock.
    pub missed_since: Option<u64>,
}

/// Echo requests that are due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requests {
    /// The peer's VTEP.
    pub vtep: IpAddr,
    /// The lengths of the IP packets in bytes, in ascending order.
    pub sizes: Vec<u16>,
    /// Whether a direct request is due, too.
    pub direct: bool,
}

/// The reply to an echo request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reply {
    /// When the request was sent.
    pub sent_at: Duration,
    /// The length of the IP packet in bytes.
    pub size: u16,
}

/// The results of the checks. Peers that have departed appear only in `liveness` and `lost_since`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReachabilityReport {
    /// Whether each peer answers.
    pub liveness: BTreeMap<NodeId, Liveness>,
    /// The number of peers that reply.
    pub reached: usize,
    /// The peers that have never replied, and for which the timeout is not over.
    pub unknown: Vec<NodeId>,
    /// The peers that don't reply, with the time of the first request without a reply.
    pub unreached: BTreeMap<NodeId, Duration>,
    /// The same for the peers that are lost, by their VTEPs.
    pub lost_since: BTreeMap<IpAddr, Duration>,
    /// The watched peers that lose far more echoes than the others do.
    pub lossy: BTreeSet<NodeId>,
    /// The VTEPs of the peers whose packets arrive here also if they have a foreign source address. Such peers can reply
    /// to clients in the name of this node.
    pub direct: BTreeSet<IpAddr>,
    /// The number of peers whose packets don't arrive here if they have a foreign source address.
    pub not_direct: usize,
    /// The MTU of the path to each peer, by VTEP, as far as it is known.
    pub path_mtus: BTreeMap<IpAddr, u16>,
    /// See [`Distances::round_trips`].
    pub round_trips: Arc<RoundTrips>,
}

impl ReachabilityReport {
    /// Whether a peer replies, if that is known.
    pub fn answers(&self, node: NodeId) -> Option<bool> {
        let known = self.liveness.get(&node).filter(|liveness| **liveness != Liveness::Unknown);
        known.map(|liveness| *liveness == Liveness::Answers)
    }
}

impl Reachability {
    /// Sets the peers to check. A peer keeps its state unless its VTEP changed. Returns the VTEPs that are no longer
    /// checked.
    pub fn set_peers(&mut self, peers: &BTreeMap<NodeId, Peer>) -> Vec<IpAddr> {
        let is_gone = |node: &NodeId, check: &mut PeerCheck| {
            peers.get(node).is_none_or(|peer| peer.vtep != check.peer.vtep)
        };
        let gone = self.peers.extract_if(.., is_gone).map(|(_, check)| check.peer.vtep).collect();
        for (node, peer) in peers {
            self.peers.entry(*node).or_insert_with(|| PeerCheck::new(*node, *peer)).update(*peer);
        }
        gone
    }

    /// Sets the MTUs of the peers that are checked already. What is known of a path is forgotten if its MTU was limited by
    /// devices that have another one now.
    pub fn set_mtus(&mut self, peers: &BTreeMap<NodeId, Peer>) {
        for (node, peer) in peers {
            if let Some(check) = self.peers.get_mut(node) {
                check.mtu.set_limit(peer.mtu);
            }
        }
    }

    /// Returns the peers whose replies must be read before [`Reachability::due`], and their VTEPs.
    pub fn awaited(&self, now: Duration) -> impl Iterator<Item = (NodeId, IpAddr)> {
        let awaited =
            self.peers.iter().filter(move |(_, check)| check.awaits_reply(now) || check.is_due(now));
        awaited.map(|(node, check)| (*node, check.peer.vtep))
    }

    /// Records a peer's replies: the one to the latest request that it has answered, and the one to the latest direct
    /// request. A reply to an older request has no effect.
    pub fn replied(&mut self, node: NodeId, replies: [Option<Reply>; 2], now: Duration) {
        if let Some(check) = self.peers.get_mut(&node) {
            check.replied(replies, now);
        }
    }

    /// Records that a router has reported this MTU for the path to a VTEP. Returns whether requests are due earlier now.
    pub fn too_big(&mut self, vtep: IpAddr, mtu: u16) -> bool {
        let Some(check) = self.peers.values_mut().find(|check| check.peer.vtep == vtep) else { return false };
        let was_in_doubt = check.mtu.is_in_doubt();
        check.mtu.too_big(mtu);
        !was_in_doubt && check.mtu.is_in_doubt()
    }

    /// Returns the requests to send now, and records them.
    pub fn due(&mut self, now: Duration) -> Vec<Requests> {
        let watched = self
            .peers
            .values_mut()
            .filter(|it| it.peer.is_watched && it.pulse.liveness(now) != Liveness::Lost);
        loss::judge(watched.map(|check| &mut check.pulse.loss).collect(), now);
        self.peers.values_mut().filter_map(|check| check.take_due(now)).collect()
    }

    /// Returns when to read replies and send requests again, or `None` without peers.
    pub fn next(&self, now: Duration) -> Option<Duration> {
        self.peers.values().map(|check| check.next(now)).chain(self.distances.next()).min()
    }

    /// Whether [`Reachability::reached`] may have changed since the last call. This costs a fraction of it.
    pub fn has_news(&mut self, now: Duration) -> bool {
        let results = self.peers.iter().map(|(node, check)| (*node, check.result(now)));
        let latest = (results.collect(), self.distances.round_trips());
        std::mem::replace(&mut self.reported, latest) != self.reported
    }

    /// Returns the results of all checks so far.
    pub fn reached(&self, now: Duration) -> ReachabilityReport {
        let mut all = ReachabilityReport { round_trips: self.distances.round_trips(), ..Default::default() };
        // To build a large map at once takes a fraction of the time for its single entries.
        let (mut of_nodes, mut direct, mut path_mtus) = (Vec::new(), Vec::new(), Vec::new());
        for (node, check) in &self.peers {
            let CheckResult { vtep, liveness, silent_since, has_departed, is_lossy, is_direct, mtu } =
                check.result(now);
            of_nodes.push((*node, liveness));
            let lost_since = silent_since.filter(|_| liveness == Liveness::Lost);
            all.lost_since.extend(lost_since.map(|since| (vtep, since)));
            if has_departed {
                continue;
            }
            match liveness {
                Liveness::Unknown => all.unknown.push(*node),
                Liveness::Answers => all.reached += 1,
                Liveness::Silent | Liveness::Lost => {
                    all.unreached.extend(silent_since.map(|since| (*node, since)));
                }
            }
            all.lossy.extend(is_lossy.then_some(*node));
            match is_direct {
                Some(true) => direct.push(vtep),
                Some(false) => all.not_direct += usize::from(liveness == Liveness::Answers),
                None => {}
            }
            path_mtus.extend(mtu.map(|mtu| (vtep, mtu)));
        }
        let (liveness, direct) = (of_nodes.into_iter().collect(), direct.into_iter().collect());
        ReachabilityReport { liveness, direct, path_mtus: path_mtus.into_iter().collect(), ..all }
    }
}

#[cfg(test)]
mod tests;
