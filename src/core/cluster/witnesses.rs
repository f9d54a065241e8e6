//! Witnesses: the few nodes of which a majority must be reached for a failover.
//!
//! Each floating address has its own, and the cluster has a set for its spares. The leader [chooses](crate::membership) them.

use std::collections::BTreeMap;

use overlay_api::model::NodeId;

use super::intent::Intent;
pub use super::intent::Witnesses;
use super::reachability::Liveness;

/// The number of witnesses in a cluster that is large enough.
pub const MAX_WITNESSES: usize = 5;

/// Whether the node `me` is not the one that is cut off: it reaches most members, or most of the cluster's witnesses. Both
/// sides of a split may find that, so it must allow only what does no harm if it happens twice.
pub fn reaches_most(me: NodeId, intent: &Intent, liveness: &BTreeMap<NodeId, Liveness>) -> bool {
    let is_reached = |node: NodeId| node == me || liveness.get(&node) == Some(&Liveness::Answers);
    let reached = intent.nodes.keys().filter(|node| is_reached(**node)).count();
    2 * reached > intent.nodes.len()
        || reached > 1 && intent.witnesses_of(None).is_some_and(|set| set.most(is_reached))
}
