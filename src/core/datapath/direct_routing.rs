//! Decides with which peers a node may try to route its containers' TCP without VXLAN, and explains the way to each. Whether it
//! works is not decided here: the data path finds that out by probes, and by what the connections lose.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_api::{EncryptionState, PeerWay};

use super::reconcile::links::Underlay;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::config::Config;

/// Probes that are older than a peer's latest one by this time say nothing about the present.
const RELEVANCE: Duration = Duration::from_secs(3);

/// The latest probes between a local endpoint and one of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeResult {
    /// The peer's VTEP.
    pub vtep: IpAddr,
    /// When they were sent, since the boot.
    pub at: Duration,
    /// What the direct way has done with them, and with the pair's segments.
    pub outcome: Outcome,
}

/// What is known of the direct way between two endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The probes have passed in both directions.
    Passed,
    /// They have not.
    Failed,
    /// They have passed, but a connection has lost its segments.
    Barred,
}

/// Why two nodes do not try direct routing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Obstacle {
    /// The cluster is encrypted, or is about to be.
    Encryption,
    /// The sending node does not [offer](is_offered) it.
    NotOffered,
    /// The other node does not offer it.
    NotOfferedByPeer,
    /// The nodes do not have each other's address in a subnet of their own.
    OtherLan,
}

/// Whether a node offers direct routing. It must not take packets past IPsec or a VPN. Nor may the host's own rules see them,
/// as they do on a bridge: NAT for a port would lead a container's segments to another machine.
pub fn is_offered(config: &Config, underlay: &Underlay) -> bool {
    config.direct_routing && !underlay.ipsec && !underlay.is_vpn() && !underlay.is_bridged
}

impl Obstacle {
    /// Returns what keeps the node `from` from probing the way to `to`.
    pub fn between(intent: &Intent, view: &View, from: NodeId, to: NodeId) -> Option<Self> {
        let offers = |node| view.node(node).is_some_and(|fact| fact.direct_routing);
        let ends = intent.nodes.get(&from).zip(intent.nodes.get(&to));
        if !offers(from) {
            Some(Self::NotOffered)
        } else if EncryptionState::from(intent.encryption()) != EncryptionState::Off {
            Some(Self::Encryption)
        } else if !offers(to) {
            Some(Self::NotOfferedByPeer)
        } else if !ends.is_some_and(|(from, to)| from.has_on_link(to.addr) && to.has_on_link(from.addr)) {
            Some(Self::OtherLan)
        } else {
            None
        }
    }

    /// The reason as a clause for users.
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Encryption => "the cluster is encrypted",
            Self::NotOffered => "a bridge, IPsec or a VPN carries this node's packets",
            Self::NotOfferedByPeer => {
                "the other end lacks the setting direct_routing, or uses a bridge, IPsec or a VPN"
            }
            Self::OtherLan => "the other end is not in the same subnet",
        }
    }
}

/// Returns the way from a node that has the setting to each of its peers.
pub fn ways(intent: &Intent, view: &View, me: NodeId, results: &[ProbeResult]) -> Vec<PeerWay> {
    let mut by_peer: BTreeMap<IpAddr, Vec<ProbeResult>> = BTreeMap::new();
    for result in results {
        by_peer.entry(result.vtep).or_default().push(*result);
    }
    let peers = intent.nodes.values().filter(|node| node.id != me && view.node(node.id).is_some());
    let ways = peers.map(|peer| {
        let (is_direct, why) = match Obstacle::between(intent, view, me, peer.id) {
            Some(obstacle) => (false, obstacle.reason()),
            None => judge(by_peer.get(&peer.addr).map_or(&[], Vec::as_slice)),
        };
        PeerWay::new(peer.hostname.clone(), is_direct, why.to_owned())
    });
    let mut ways: Vec<_> = ways.collect();
    ways.sort_by(|one, other| one.node.cmp(&other.node));
    ways
}

fn judge(results: &[ProbeResult]) -> (bool, &'static str) {
    let latest = results.iter().map(|result| result.at).max().unwrap_or_default();
    let has = |outcome| results.iter().any(|it| it.at + RELEVANCE >= latest && it.outcome == outcome);
    match (has(Outcome::Passed), has(Outcome::Barred), has(Outcome::Failed)) {
        (true, false, false) => (true, "the latest probes have passed in both directions"),
        (true, ..) => (true, "only for some containers, because the packets of others are dropped"),
        (false, true, _) => (false, "a connection has lost its segments, as behind a filter of ports"),
        (false, false, true) => {
            (false, "the probes fail, as behind a filter of addresses, a stateful firewall or a router")
        }
        (false, false, false) => (false, "no probe has left yet; a busy TCP connection starts them"),
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Barred, Failed, Passed};
    use super::*;
    use crate::cluster::facts::NodeFact;
    use crate::fixtures::{fact, node, node_id};

    /// Nodes 1 to 3 share a subnet, and 3 lacks the setting. Node 4 does not have node 1 on its link.
    fn cluster() -> (Intent, View) {
        let (mut intent, mut view) = (Intent::default(), View::default());
        for n in 1..=4 {
            let mut node = node(n);
            node.underlay = vec![if n == 4 { "192.0.2.4/32" } else { "192.0.2.0/24" }.parse().unwrap()];
            intent.nodes.insert(node.id, node);
            view.node_view_mut(node_id(n)).fact = Some(NodeFact { direct_routing: n != 3, ..fact(n, 1500) });
        }
        (intent, view)
    }

    #[test]
    fn only_two_nodes_with_the_setting_on_one_lan_may_probe() {
        let (intent, view) = cluster();
        let between = |(from, to)| Obstacle::between(&intent, &view, node_id(from), node_id(to));
        assert_eq!(
            [(1, 2), (1, 3), (3, 1), (1, 4), (1, 9)].map(between),
            [
                None,
                Some(Obstacle::NotOfferedByPeer),
                Some(Obstacle::NotOffered),
                Some(Obstacle::OtherLan),
                Some(Obstacle::NotOfferedByPeer)
            ]
        );
    }

    #[test]
    fn a_way_is_called_direct_only_after_its_latest_probes_have_passed() {
        let (intent, view) = cluster();
        let way = |results: &[(u64, Outcome)]| {
            let result =
                |&(at, outcome)| ProbeResult { vtep: node(2).addr, at: Duration::from_secs(at), outcome };
            ways(&intent, &view, node_id(1), &Vec::from_iter(results.iter().map(result))).remove(0)
        };
        assert!(!way(&[]).is_direct && !way(&[(10, Passed), (20, Failed)]).is_direct);
        assert_eq!(
            way(&[(10, Failed), (20, Passed)]).why,
            "the latest probes have passed in both directions"
        );
        assert!(way(&[(19, Failed), (20, Passed)]).why.starts_with("only for some"));
        assert!(way(&[(19, Failed), (20, Barred)]).why.starts_with("a connection has lost"));
    }
}
