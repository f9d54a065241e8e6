//! A node that the cluster has gone on without is *locked out*. It gets no change of the rules, so it must serve no client from
//! outside, and it must not fight the members for floating IPs.

use overlay_api::model::NodeId;

use crate::cluster::facts::View;
use crate::cluster::intent::Intent;

/// Why a manager rejects a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rejection {
    /// The manager has the node as removed.
    Removed,
    /// The manager does not have the node as a member.
    NotListed,
    /// One of the two does not accept the other's certificate, so the manager has said nothing about membership.
    Untrusted,
}

impl Rejection {
    /// Whether this rejection locks the node `me` out, according to its replica and its view.
    ///
    /// A manager may be wrong, as after a snapshot of its disk or with a wrong clock. Then the other members still answer the node.
    pub fn locks_out(self, me: NodeId, intent: &Intent, view: &View) -> bool {
        let is_ephemeral = intent.nodes.get(&me).is_some_and(|node| node.ephemeral.is_some());
        let answers = |node: &&NodeId| **node == me || !view.is_dead(**node);
        let is_left_alone = 2 * intent.nodes.keys().filter(answers).count() <= intent.nodes.len();
        match self {
            Self::Removed => true,
            Self::NotListed => is_ephemeral || is_left_alone,
            Self::Untrusted => is_ephemeral && is_left_alone,
        }
    }
}

/// Returns the intent by which a node works while it may serve no clients: without published ports and floating IPs.
pub fn without_clients(intent: &Intent) -> Intent {
    let mut closed = intent.clone();
    closed.floating.clear();
    closed.services.values_mut().for_each(|service| service.publish.clear());
    closed
}
