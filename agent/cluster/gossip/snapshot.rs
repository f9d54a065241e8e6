//! What gossip shows to the rest of the agent.

use std::collections::BTreeSet;
use std::sync::Arc;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::View;

/// What gossip knows at one moment.
#[derive(Default, Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// The facts of all nodes whose agent or data path is alive. If nothing has changed, this is the same `Arc` as in the
    /// previous snapshot.
    pub view: Arc<View>,
    /// The nodes with a live agent that the intent lists, and this node. A node whose failure is only suspected counts as
    /// alive. So does a node whose agent is restarting, unless its data path is lost.
    pub alive: Arc<BTreeSet<NodeId>>,
    /// The other nodes that the intent lists, but whose facts this node lacks.
    pub missing: BTreeSet<NodeId>,
    /// Whether this node has received all facts that it can get. It has when no live node's facts are missing, and one
    /// of these is true: it has the facts of every node that the intent lists, or a settled node has sent it all facts,
    /// or it is settled itself. Once true, this stays true.
    pub synced: bool,
    /// Whether this node has heard from all live nodes, so that facts which the view lacks no longer hold. This is true
    /// 15 s after the start at the latest (45 s if a live node has announced nothing), and earlier if this node has the
    /// facts of every node that the intent lists. Until then, absent facts mean nothing: nodes that start together know
    /// nothing about each other at first.
    pub settled: bool,
    /// The counters since the start.
    pub counters: Counters,
}

/// What gossip has counted since its start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Refused datagrams that were longer than a node ever sends.
    pub refused_oversized: u64,
    /// Refused datagrams that were shorter than a header and an authentication tag.
    pub refused_truncated: u64,
    /// Refused datagrams of another format version, or with a payload that cannot be decoded.
    pub refused_malformed: u64,
    /// Refused datagrams that were encrypted with a cluster key that this node does not have.
    pub refused_unknown_key: u64,
    /// Refused datagrams that were not encrypted with the cluster's key, or that were altered on the way.
    pub refused_forged: u64,
    /// Refused datagrams that were received before, are too old to tell, or come from an earlier boot of their sender.
    pub refused_replayed: u64,
    /// Refused facts, from pushes and exchanges, that their owner did not sign.
    pub refused_not_owner: u64,
    /// Refused pushes of nodes that the intent does not list, as far as this node knows. If there are very many such
    /// nodes, all their datagrams are refused and counted here.
    pub refused_unknown_owner: u64,
    /// Push datagrams that were sent. A datagram to all members counts once.
    pub pushes_sent: u64,
    /// Push datagrams that were accepted.
    pub pushes_received: u64,
    /// Requests for missing changes that were sent.
    pub pulls_sent: u64,
    /// Requests for missing changes that were answered.
    pub pulls_answered: u64,
    /// Successful exchanges that this node started.
    pub syncs: u64,
    /// Failed exchanges that this node started.
    pub syncs_failed: u64,
    /// Successful exchanges that other nodes started.
    pub syncs_served: u64,
}

impl Counters {
    /// The counters of refused messages. Each entry is the name of the reason, the count, and an explanation for users.
    pub const fn refused(&self) -> [(&'static str, u64, &'static str); 8] {
        [
            ("forged", self.refused_forged, "not sealed with the cluster's key, or altered on the way"),
            (
                "malformed",
                self.refused_malformed,
                "of another format version, or not decodable; do the nodes run the same version?",
            ),
            (
                "not_owner",
                self.refused_not_owner,
                "a node sent facts in another node's name, or altered another node's facts",
            ),
            ("oversized", self.refused_oversized, "longer than any datagram that a node sends"),
            ("replayed", self.refused_replayed, "received before, or sent before its sender's last start"),
            ("truncated", self.refused_truncated, "too short to be a node's"),
            (
                "unknown_owner",
                self.refused_unknown_owner,
                "facts of a node that this one does not know: it has just joined, or was removed",
            ),
            (
                "unknown_key",
                self.refused_unknown_key,
                "sealed with a cluster key that this node does not have (yet, or any more): the sender was removed, or \
                 one of the two nodes has not received the latest keys; does it reach a manager?",
            ),
        ]
    }
}
