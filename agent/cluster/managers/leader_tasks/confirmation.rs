//! Asks nodes whether they have applied a version of the intent.

use overlay_api::model::NodeId;
use overlay_core::cluster::model::Node;
use tokio::sync::watch;

use crate::peers::table::APPLIED;
use crate::peers::wire::{AppliedRequest, MAX_WAIT};
use crate::peers::{PeerError, Peers, wait_until_applied};

/// Waits up to [`MAX_WAIT`] until all of `nodes` have applied that version of the intent to their kernels. Returns the
/// host names of those that have not confirmed it. `applied` is the version that this node, `me`, has applied.
pub(super) async fn unconfirmed(
    me: NodeId,
    peers: &Peers,
    applied: &watch::Receiver<u64>,
    nodes: Vec<Node>,
    version: u64,
) -> Vec<String> {
    let (own, others): (Vec<Node>, Vec<Node>) = nodes.into_iter().partition(|node| node.id == me);
    let mut applied = applied.clone();
    let request = AppliedRequest::new(version, MAX_WAIT);
    let (own_version, answers) = tokio::join!(
        wait_until_applied(&mut applied, version, MAX_WAIT),
        peers.ask_each(others, APPLIED, &request),
    );
    let own = own.into_iter().map(|node| (node, Ok(own_version)));
    let has_confirmed =
        |answer: &Result<u64, PeerError>| answer.as_ref().is_ok_and(|applied| *applied >= version);
    let unconfirmed = answers.into_iter().chain(own).filter(|(_, answer)| !has_confirmed(answer));
    unconfirmed.map(|(node, _)| node.hostname).collect()
}
