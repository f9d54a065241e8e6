//! The input of an election.

use std::time::Duration;

use overlay_api::model::{Announcement, NodeId};

use crate::addresses::fitness::NodeFitness;
use crate::addresses::peers::{ElectionPeer, ElectionPeers};

/// The input of one step of an election.
#[derive(Debug, Clone, Copy)]
pub struct ElectionContext<'a> {
    /// This node.
    pub me: NodeId,
    /// The nodes that take part.
    pub peers: &'a ElectionPeers<'a>,
    /// How the address is announced.
    pub announce: Announcement,
    /// Whether containers leave from it. Their replies must come to one node, also with BGP.
    pub is_egress_ip: bool,
    /// How fit this node is.
    pub fitness: &'a NodeFitness,
    /// Whether this node has had the time to hear of all others, and to test itself.
    pub is_settled: bool,
    /// Whether this node [reaches most](crate::cluster::witnesses::reaches_most) of the cluster.
    pub reaches_most: bool,
    /// Whether nobody has just answered for the address on the LAN, although this node is not cut off.
    pub is_free_on_lan: bool,
    /// Whether the data path has stopped answering for the address, because another machine has announced it.
    pub is_silenced: bool,
    /// The node to which a user has just asked to move it.
    pub moved_to: Option<NodeId>,
    /// How long a holder's agent may be away.
    pub agent_timeout: Duration,
    /// The time since the host's boot.
    pub now: Duration,
    /// The time in seconds since the Unix epoch.
    pub unix_time: u64,
}

impl<'a> ElectionContext<'a> {
    /// Whether this node has the vote of a witness.
    pub(super) fn hears(&self, witness: &ElectionPeer<'_>) -> bool {
        witness.node.id == self.me || witness.votes()
    }

    /// Whether this node hears most witnesses.
    pub(super) fn has_quorum(&self) -> bool {
        self.peers.most(|witness| self.hears(witness))
    }

    /// Whether no other side of a split can have a quorum.
    pub(super) fn blocks_other_quorums(&self) -> bool {
        // The holder may hear of a change a moment before the new witnesses do.
        let is_arriving = |witness: &ElectionPeer<'_>| {
            !self.peers.witnesses.current.contains(&witness.node.id) && witness.answers == Some(true)
        };
        self.peers.half(|witness| self.hears(witness) || is_arriving(witness))
    }

    /// Whether this node reaches half of the witnesses, counting those whose agents are away. These vote on no other side either.
    pub(super) fn misses_only_agents(&self) -> bool {
        let is_agent_away = |witness: &ElectionPeer<'_>| {
            let named = witness.self_test().and_then(|test| test.witnesses.as_ref());
            let is_current = named.is_some_and(|named| named.serial <= self.peers.witnesses.serial);
            witness.answers == Some(true) && !witness.is_attended && is_current
        };
        // If this node hears no agent at all, it is more likely that its own gossip is cut than that three agents are away.
        let may_be_deaf =
            self.peers.witnesses.current.len() >= 3 && self.peers.without(self.me).all(|it| !it.is_attended);
        !may_be_deaf && self.peers.half(|witness| self.hears(witness) || is_agent_away(witness))
    }

    /// Whether a witness and this node reach each other.
    pub(super) fn is_backed_by(&self, witness: &ElectionPeer<'_>) -> bool {
        self.hears(witness) && !witness.misses.contains(&self.me)
    }

    /// Whether this node could keep the address. Otherwise the others would take it for failed.
    pub(super) fn is_reached(&self) -> bool {
        self.peers.most(|witness| self.is_backed_by(witness))
    }

    /// The other nodes that could take the address.
    pub(super) fn able_others(&self) -> impl Iterator<Item = &'a ElectionPeer<'a>> {
        self.peers.without(self.me).filter(|it| it.is_able())
    }

    /// Whether the hook of another node is running `claim`.
    pub(super) fn is_contested(&self) -> bool {
        self.peers.without(self.me).any(|it| it.is_candidate && it.is_present() && it.hook().is_claiming)
    }
}
