//! How far each node can be relied on, and which nodes this one asks whether they are alive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::NodeId;
use serde::{Deserialize, Serialize};

use super::View;
use crate::cluster::reachability::{Hearsay, Peer, WATCHED_PEERS};

/// How far this node can rely on another one, from least to most.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Presence {
    /// Its data path has not answered for seconds, although its agent is there.
    Lost,
    /// Its data path has just stopped answering.
    Silent,
    /// Its host is about to shut down.
    ShuttingDown,
    /// Its data path answers, but its agent is away. So nobody checks its backends.
    Unattended,
    /// Nothing is known against it.
    #[default]
    Present,
}

impl Presence {
    /// Whether packets reach the node, as far as is known.
    pub fn answers(self) -> bool {
        self > Self::Silent
    }

    /// What speaks against a backend on such a node, for users.
    pub const fn doubt(self) -> Option<&'static str> {
        match self {
            Self::Lost | Self::Silent => Some("no packets pass to its node"),
            Self::ShuttingDown => Some("its host shuts down"),
            Self::Unattended => Some("its node's agent is away, so nobody checks it"),
            Self::Present => None,
        }
    }

    /// Whether the node answers, and will go on doing so.
    pub fn stays(self) -> bool {
        self > Self::ShuttingDown
    }
}

impl View {
    /// The VTEPs of the [unheard](View::unheard) nodes that are not lost. What an earlier agent has written about them into the
    /// tables is all that is known, and stays.
    pub fn vteps_to_keep(&self) -> BTreeMap<IpAddr, Presence> {
        let unheard = self.unheard().map(|(node, vtep)| (vtep, self.presence(node)));
        let mut kept: BTreeMap<_, _> = unheard.filter(|(_, presence)| *presence != Presence::Lost).collect();
        if !kept.is_empty() {
            let known: BTreeSet<_> = self.nodes().map(|(_, fact)| fact.vtep).collect();
            kept.retain(|vtep, _| !known.contains(vtep));
        }
        kept
    }

    /// The VTEPs of the members that are taken for dead, and have not said that they shut down. They may only be cut off.
    pub fn vteps_out_of_reach(&self) -> BTreeSet<IpAddr> {
        let departed = self.departed().filter(|(_, fact)| !fact.shuts_down).map(|(_, fact)| fact.vtep);
        let unheard = self.unheard().filter(|(node, _)| self.presence(*node) == Presence::Lost);
        let mut vteps: BTreeSet<_> = departed.chain(unheard.map(|(_, vtep)| vtep)).collect();
        if !vteps.is_empty() {
            for (_, fact) in self.nodes() {
                vteps.remove(&fact.vtep);
            }
        }
        vteps
    }

    /// The peers that the node `me` asks whether they are alive. `vtep` and `mtu` are those of its own underlay.
    ///
    /// It watches those that follow it in the order of the ids, so each node is watched by as many as it watches.
    pub fn peers_to_check(&self, me: NodeId, vtep: IpAddr, mtu: u16) -> BTreeMap<NodeId, Peer> {
        let mut missed_since: BTreeMap<NodeId, u64> = BTreeMap::new();
        for (node, since) in
            self.nodes().filter(|(from, _)| *from != me).flat_map(|(_, fact)| &fact.unreached)
        {
            let latest = missed_since.entry(*node).or_default();
            *latest = (*latest).max(*since);
        }
        let peer = |node: NodeId, vtep: IpAddr, own_mtu: u16, has_departed: bool| {
            let (is_unattended, missed_since) = (self.is_unattended(node), missed_since.get(&node).copied());
            let hearsay = Hearsay { has_departed, is_unattended, missed_since };
            (node, Peer { vtep, mtu: own_mtu.min(mtu), is_watched: false, hearsay })
        };
        let shown = self.nodes().map(|(node, fact)| peer(node, fact.vtep, fact.underlay_mtu, false));
        let departed = self.departed().map(|(node, fact)| peer(node, fact.vtep, fact.underlay_mtu, true));
        let unheard = self.unheard().map(|(node, vtep)| peer(node, vtep, mtu, true));
        let mut peers: BTreeMap<_, _> = shown.chain(departed).chain(unheard).collect();

        // A host that has joined again, or that has got another one's address, must not answer for the former node.
        let is_attended = |peer: &Peer| !peer.hearsay.has_departed && !peer.hearsay.is_unattended;
        let taken: BTreeSet<_> =
            peers.values().filter(|peer| is_attended(peer)).map(|peer| peer.vtep).collect();
        peers.retain(|node, peer| {
            *node != me && peer.vtep != vtep && (is_attended(peer) || !taken.contains(&peer.vtep))
        });

        let (before, after): (Vec<_>, Vec<_>) = peers.iter_mut().partition(|(node, _)| **node < me);
        let ring = after.into_iter().chain(before).filter(|(_, peer)| !peer.hearsay.has_departed);
        ring.take(WATCHED_PEERS).for_each(|(_, peer)| peer.is_watched = true);
        peers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{fact, node_id};

    fn view(nodes: u8) -> View {
        let mut view = View::default();
        (1..=nodes).for_each(|n| view.node_view_mut(node_id(n)).fact = Some(fact(n, 1500)));
        view
    }

    fn peers(view: &View, me: u8) -> BTreeMap<NodeId, Peer> {
        view.peers_to_check(node_id(me), fact(me, 1500).vtep, 1500)
    }

    #[test]
    fn each_node_is_watched_by_as_many_as_it_watches() {
        for size in [2, 3, 9, 10, 100] {
            let (view, mut watchers) = (view(size), BTreeMap::<NodeId, usize>::new());
            for me in 1..=size {
                for (node, peer) in peers(&view, me) {
                    *watchers.entry(node).or_default() += usize::from(peer.is_watched);
                }
            }
            let expected = WATCHED_PEERS.min(usize::from(size) - 1);
            assert_eq!(watchers.into_values().collect::<Vec<_>>(), vec![expected; size.into()]);
        }
    }

    #[test]
    fn a_host_with_a_new_identity_does_not_keep_its_former_one_alive() {
        let mut view = view(3);
        view.set_presence(node_id(3), Presence::Unattended);
        view.add_departed(node_id(4), fact(4, 1500));
        assert_eq!(peers(&view, 1).into_keys().collect::<Vec<_>>(), [2, 3, 4].map(node_id));
        view.node_view_mut(node_id(5)).fact = Some(fact(3, 1500));
        view.node_view_mut(node_id(6)).fact = Some(fact(4, 1500));
        assert_eq!(peers(&view, 1).into_keys().collect::<Vec<_>>(), [2, 5, 6].map(node_id));
    }
}
