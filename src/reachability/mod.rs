//! Checks whether VXLAN packets reach the other nodes, and how large they may be. This module decides when to send echo
//! requests to each peer, and evaluates the replies.
//!
//! The agent sends the requests as VXLAN packets, which take the same path as endpoints' packets, and reads the
//! replies. All times are measured from the host's boot.

mod path_mtu;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use self::path_mtu::PathMtu;
use crate::model::NodeId;

/// The interval between requests to a peer that replies, or that has been declared unreachable.
const INTERVAL: Duration = Duration::from_secs(5);

/// The interval between requests while a reply is missing, or a packet of full size is lost.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A peer is unreachable after this time without a reply, which is about 15 requests.
const UNREACHED_AFTER: Duration = Duration::from_secs(3);

/// Packets with a foreign source address don't arrive from a peer if its direct replies are missing for this time.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(20);

/// The state of the checks for all peers.
#[derive(Debug, Clone, Default)]
pub struct Reachability {
    peers: BTreeMap<NodeId, PeerCheck>,
}

/// A peer to check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peer {
    /// The peer's VTEP.
    pub vtep: IpAddr,
    /// The smaller MTU of this node's underlay device and the peer's, in bytes.
    pub mtu: u16,
}

/// Echo requests that are due.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Requests {
    /// The peer's VTEP.
    pub vtep: IpAddr,
    /// The lengths of the IP packets in bytes, in ascending order.
    pub sizes: Vec<u16>,
}

/// The reply to an echo request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reply {
    /// When the request was sent.
    pub sent_at: Duration,
    /// The length of the IP packet in bytes.
    pub size: u16,
}

#[derive(Debug, Clone)]
struct PeerCheck {
    vtep: IpAddr,
    mtu: PathMtu,
    /// The time of the first request.
    first_request: Option<Duration>,
    /// The time of the latest request.
    latest_request: Option<Duration>,
    /// The time of the first request since the last reply; `None` if no request is open.
    unanswered_since: Option<Duration>,
    /// Whether the peer has ever replied.
    replied: bool,
    /// The time of the latest direct request with a reply.
    direct_reply: Option<Duration>,
}

/// The results of the checks for all peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReachabilityReport {
    /// The number of peers that reply.
    pub reached: usize,
    /// The peers that have never replied, and for which the timeout is not over.
    pub unknown: Vec<NodeId>,
    /// The peers that don't reply, with the time of the first request without a reply.
    pub unreached: BTreeMap<NodeId, Duration>,
    /// The VTEPs of the peers whose packets arrive here also if they have a foreign source address. Such peers can reply
    /// to clients in the name of this node.
    pub direct: BTreeSet<IpAddr>,
    /// The number of peers whose packets don't arrive here if they have a foreign source address.
    pub not_direct: usize,
    /// The MTU of the path to each peer, by VTEP, as far as it is known.
    pub path_mtus: BTreeMap<IpAddr, u16>,
}

impl Reachability {
    /// Sets the peers to check. A peer keeps its state unless its VTEP changed. Returns the VTEPs that are no longer
    /// checked.
    pub fn set_peers(&mut self, peers: &BTreeMap<NodeId, Peer>) -> Vec<IpAddr> {
        let is_gone =
            |node: &NodeId, check: &mut PeerCheck| peers.get(node).is_none_or(|peer| peer.vtep != check.vtep);
        let gone = self.peers.extract_if(.., is_gone).map(|(_, check)| check.vtep).collect();
        for (node, Peer { vtep, mtu }) in peers {
            let check = self.peers.entry(*node).or_insert_with(|| PeerCheck {
                vtep: *vtep,
                mtu: PathMtu::new(*mtu),
                first_request: None,
                latest_request: None,
                unanswered_since: None,
                replied: false,
                direct_reply: None,
            });
            check.mtu.set_limit(*mtu);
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

    /// Returns the peers of which more replies may come, and their VTEPs.
    pub fn awaited(&self) -> impl Iterator<Item = (NodeId, IpAddr)> {
        let awaited = self.peers.iter().filter(|(_, check)| !check.is_complete());
        awaited.map(|(node, check)| (*node, check.vtep))
    }

    /// Records a peer's replies: the one to the latest request that it has answered, and the one to the latest direct
    /// request. A reply to an older request has no effect.
    pub fn replied(&mut self, node: NodeId, [reply, direct_reply]: [Option<Reply>; 2]) {
        let Some(check) = self.peers.get_mut(&node) else { return };
        check.direct_reply = direct_reply.map(|reply| reply.sent_at);
        let (Some(latest), Some(Reply { sent_at, size })) = (check.latest_request, reply) else { return };
        if sent_at > latest {
            return;
        }
        check.mtu.replied(sent_at, size);
        if check.unanswered_since.is_some_and(|first| first <= sent_at) {
            (check.unanswered_since, check.replied) = (None, true);
        }
    }

    /// Records that a router has reported this MTU for the path to a VTEP. Returns whether requests are due earlier now.
    pub fn too_big(&mut self, vtep: IpAddr, mtu: u16) -> bool {
        let Some(check) = self.peers.values_mut().find(|check| check.vtep == vtep) else { return false };
        let was_complete = check.is_complete();
        check.mtu.too_big(mtu);
        was_complete && !check.is_complete()
    }

    /// Returns the requests to send now, and records them.
    pub fn due(&mut self, now: Duration) -> Vec<Requests> {
        let mut due = Vec::new();
        for (node, check) in &mut self.peers {
            if check.next(*node, now) <= now {
                check.latest_request = Some(now);
                check.first_request.get_or_insert(now);
                check.unanswered_since.get_or_insert(now);
                due.push(Requests { vtep: check.vtep, sizes: check.mtu.next_round(now) });
            }
        }
        due
    }

    /// Returns the time of the next request, or `None` without peers.
    pub fn next(&self, now: Duration) -> Option<Duration> {
        self.peers.iter().map(|(node, check)| check.next(*node, now)).min()
    }

    /// Returns the results of all checks so far.
    pub fn reached(&self, now: Duration) -> ReachabilityReport {
        let mut all = ReachabilityReport::default();
        for (node, check) in &self.peers {
            if let Some(since) = check.unreached_since(now) {
                all.unreached.insert(*node, since);
            } else if check.replied {
                all.reached += 1;
            } else {
                all.unknown.push(*node);
            }
            match check.is_direct(now) {
                Some(true) => drop(all.direct.insert(check.vtep)),
                Some(false) => all.not_direct += usize::from(check.replied),
                None => {}
            }
            all.path_mtus.extend(check.mtu.known().map(|mtu| (check.vtep, mtu)));
        }
        all
    }
}

impl PeerCheck {
    /// Whether one of the latest direct requests got a reply, or nothing if there have been too few of them.
    fn is_direct(&self, now: Duration) -> Option<bool> {
        let (first, latest) = (self.first_request?, self.latest_request?);
        if self.direct_reply.is_some_and(|reply| latest.saturating_sub(reply) < DIRECT_TIMEOUT) {
            return Some(true);
        }
        (now.saturating_sub(first) >= DIRECT_TIMEOUT).then_some(false)
    }

    /// Whether the peer has replied, also to the largest request, and no router has reported a smaller MTU since.
    fn is_complete(&self) -> bool {
        self.unanswered_since.is_none() && self.mtu.is_settled() && !self.mtu.is_in_doubt()
    }

    fn unreached_since(&self, now: Duration) -> Option<Duration> {
        self.unanswered_since.filter(|since| now.saturating_sub(*since) >= UNREACHED_AFTER)
    }

    fn next(&self, node: NodeId, now: Duration) -> Duration {
        let Some(latest) = self.latest_request else { return now };
        if !self.is_complete() && self.unreached_since(now).is_none() {
            return latest + RETRY_INTERVAL;
        }
        // The interval differs between peers, so that the replies of a thousand peers don't always arrive together.
        let [.., byte] = *node.as_bytes();
        latest + INTERVAL + Duration::from_millis(u64::from(byte) * 4)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::node_id as node;

    const fn ms(number: u64) -> Duration {
        Duration::from_millis(number)
    }

    /// Runs the checks for node 2 from `from` to `end`, with immediate replies if `replies` is set. Returns the number
    /// of requests.
    fn ask(all: &mut Reachability, from: Duration, end: Duration, replies: bool) -> usize {
        let (mut now, mut requests) = (from, 0);
        while now < end {
            let due = all.due(now);
            requests += due.len();
            if replies && !due.is_empty() {
                all.replied(node(2), [reply(now), None]);
            }
            now = all.next(now).unwrap();
        }
        requests
    }

    /// The reply to the largest request of a round.
    fn reply(sent_at: Duration) -> Option<Reply> {
        Some(Reply { sent_at, size: 1500 })
    }

    #[test]
    fn the_mtu_of_a_path_is_unknown_once_the_devices_have_another_one() {
        let mut all = Reachability::default();
        all.set_peers(&peer("192.0.2.2"));
        ask(&mut all, ms(1000), ms(2000), true);
        assert_eq!(all.reached(ms(2000)).path_mtus.len(), 1);
        all.set_mtus(&peer("192.0.2.2"));
        assert_eq!(all.reached(ms(2000)).path_mtus.len(), 1);
        let larger = peer("192.0.2.2").into_iter().map(|(node, peer)| (node, Peer { mtu: 9000, ..peer }));
        all.set_mtus(&larger.collect());
        assert_eq!(all.reached(ms(2000)).path_mtus, BTreeMap::new());
    }

    #[test]
    fn a_routers_report_is_checked_at_once_and_a_forged_one_changes_nothing() {
        let (mut all, vtep) = (with_peer(), "192.0.2.2".parse().unwrap());
        ask(&mut all, ms(0), ms(1000), true);
        assert_eq!(all.due(ms(1000)), []);
        assert!(all.too_big(vtep, 1000));
        assert_eq!(ask(&mut all, ms(1000), ms(5000), true), 1);
        assert_eq!(all.reached(ms(5000)).path_mtus[&vtep], 1500);
    }

    fn peer(vtep: &str) -> BTreeMap<NodeId, Peer> {
        BTreeMap::from([(node(2), Peer { vtep: vtep.parse().unwrap(), mtu: 1500 })])
    }

    fn with_peer() -> Reachability {
        let mut all = Reachability::default();
        all.set_peers(&peer("192.0.2.2"));
        all
    }

    #[test]
    fn a_peer_is_unknown_until_it_replies_or_the_timeout_is_over() {
        let mut all = with_peer();
        assert_eq!(all.reached(ms(0)).unknown, [node(2)]);
        ask(&mut all, ms(1), ms(2900), false);
        assert_eq!(all.reached(ms(2900)).unknown, [node(2)]);
        assert_eq!(all.reached(ms(3001)).unreached, BTreeMap::from([(node(2), ms(1))]));
        all.replied(node(2), [reply(ms(1)), None]);
        assert_eq!(all.reached(ms(3001)).reached, 1, "a late reply counts");
    }

    #[test]
    fn a_peer_that_stops_replying_is_unreached_since_the_first_unanswered_request() {
        let mut all = with_peer();
        let asked = ask(&mut all, ms(0), ms(60_000), true);
        assert!((9..=12).contains(&asked), "one request in five seconds: {asked}");
        let silent_since = all.next(ms(60_000)).unwrap();
        ask(&mut all, silent_since, silent_since + ms(2999), false);
        assert_eq!(all.reached(silent_since + ms(2999)).reached, 1, "a few lost packets are tolerated");
        let now = silent_since + ms(3000);
        assert_eq!(all.reached(now).unreached, BTreeMap::from([(node(2), silent_since)]));
        let asked = ask(&mut all, now, now + ms(60_000), false);
        assert!((9..=12).contains(&asked), "a silent peer is not flooded: {asked}");
        let now = all.next(now + ms(60_000)).unwrap();
        ask(&mut all, now, now + ms(1), true);
        let path_mtus = BTreeMap::from([("192.0.2.2".parse().unwrap(), 1500)]);
        let expected = ReachabilityReport { reached: 1, not_direct: 1, path_mtus, ..Default::default() };
        assert_eq!(all.reached(now), expected);
    }

    #[test]
    fn whether_foreign_addresses_arrive_is_unknown_at_first() {
        let mut all = with_peer();
        ask(&mut all, ms(0), ms(19_000), true);
        let report = all.reached(ms(19_000));
        assert_eq!((report.direct.len(), report.not_direct), (0, 0));
        ask(&mut all, ms(20_000), ms(30_000), true);
        assert_eq!(all.reached(ms(30_000)).not_direct, 1);
        all.replied(node(2), [None, reply(ms(29_000))]);
        let report = all.reached(ms(30_000));
        assert_eq!((report.direct.len(), report.not_direct), (1, 0));
    }

    #[test]
    fn replies_without_a_request_are_ignored() {
        let mut all = with_peer();
        all.replied(node(2), [reply(ms(5)), None]);
        all.replied(node(3), [reply(ms(5)), None]);
        assert_eq!(all.reached(ms(10)).unknown, [node(2)]);
        all.due(ms(10));
        all.replied(node(2), [reply(ms(11)), None]);
        assert_eq!(all.reached(ms(20)).unknown, [node(2)]);
    }

    #[test]
    fn a_peers_state_is_reset_when_its_address_changes() {
        let mut all = with_peer();
        ask(&mut all, ms(0), ms(100), true);
        all.set_peers(&peer("192.0.2.2"));
        assert_eq!(all.reached(ms(100)).reached, 1);
        all.set_peers(&peer("192.0.2.3"));
        assert_eq!(all.reached(ms(100)).unknown, [node(2)]);
    }
}
