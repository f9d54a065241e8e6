//! What all tasks of the leader work with.

use std::sync::Arc;

use overlay_api::model::NodeId;
use overlay_core::cluster::model::Node;
use tokio::sync::watch;

use crate::follower::IntentLog;
use crate::gossip::Snapshot;
use crate::peers::table::APPLIED;
use crate::peers::wire::{AppliedRequest, MAX_WAIT};
use crate::peers::{PeerError, Peers, wait_until_applied};

/// This manager, while it is the leader.
#[derive(Clone)]
pub struct Leader {
    /// This node.
    pub me: NodeId,
    /// The intent.
    pub log: Arc<dyn IntentLog>,
    /// The other nodes.
    pub peers: Arc<Peers>,
    /// The facts, which tell which nodes are alive.
    pub facts: watch::Receiver<Arc<Snapshot>>,
    /// The version of the intent that this node has applied to its kernel.
    pub applied: watch::Receiver<u64>,
}

impl Leader {
    /// Waits up to [`MAX_WAIT`] until all of `nodes` have applied that version of the intent to their kernels. Returns the
    /// host names of those that have not confirmed it.
    pub(super) async fn unconfirmed(&self, nodes: Vec<Node>, version: u64) -> Vec<String> {
        let (own, others): (Vec<Node>, Vec<Node>) = nodes.into_iter().partition(|node| node.id == self.me);
        let mut applied = self.applied.clone();
        let request = AppliedRequest::new(version, MAX_WAIT);
        let (own_version, answers) = tokio::join!(
            wait_until_applied(&mut applied, version, MAX_WAIT),
            self.peers.ask_each(others, APPLIED, &request),
        );
        let own = own.into_iter().map(|node| (node, Ok(own_version)));
        let has_confirmed =
            |answer: &Result<u64, PeerError>| answer.as_ref().is_ok_and(|applied| *applied >= version);
        let unconfirmed = answers.into_iter().chain(own).filter(|(_, answer)| !has_confirmed(answer));
        unconfirmed.map(|(node, _)| node.hostname).collect()
    }
}
