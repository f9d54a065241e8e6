//! Forgets removed nodes once their certificates have expired.
//!
//! The intent does not say when a node was removed. So each manager counts the hours in which it has known of a removal.
//! That takes no clock, which could jump, and can only make the wait longer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Command;
use tracing::{info, warn};

use crate::follower::IntentLog;
use crate::store::{Key, Store};

const HOUR: Duration = Duration::from_secs(60 * 60);
/// The hours beyond a certificate's lifetime: a day for clocks that are behind, and the hour of the removal.
const MARGIN: u64 = 25;
/// The most nodes in one command, which must fit into a request.
const MAX_NODES: usize = 10_000;

/// Prunes while this node is a manager, until the future is dropped.
pub async fn prune_removed_nodes(me: NodeId, log: Arc<dyn IntentLog>, store: Store) {
    loop {
        tokio::time::sleep(HOUR).await;
        if let Err(error) = after_an_hour(me, &*log, &store).await {
            warn!(%error, "cannot forget removed nodes yet");
        }
    }
}

/// Counts one hour, and proposes to forget the nodes whose time is over.
pub(super) async fn after_an_hour(me: NodeId, log: &dyn IntentLog, store: &Store) -> anyhow::Result<()> {
    let intent = Arc::clone(&log.watch().borrow());
    if !intent.is_manager(me) {
        return Ok(());
    }
    // For how many hours each node has been removed, at least.
    let before: BTreeMap<NodeId, u64> = store.get(Key::RemovedFor)?.unwrap_or_default();
    let one_later = |node: &NodeId| (*node, before.get(node).map_or(1, |hours| hours.saturating_add(1)));
    let hours: BTreeMap<_, _> = intent.removed.iter().map(one_later).collect();
    if hours != before {
        store.put(Key::RemovedFor, &hours)?;
    }
    let Some(cluster) = &intent.cluster else { return Ok(()) };
    let needed = u64::from(cluster.cert_lifetime.0).div_ceil(HOUR.as_secs()) + MARGIN;
    let expired: BTreeSet<_> =
        hours.keys().filter(|node| hours[node] >= needed).take(MAX_NODES).copied().collect();
    let nodes = expired.len();
    if nodes > 0 {
        log.propose(Command::ForgetNodes(expired)).await?;
        info!(nodes, "forgot removed nodes whose certificates have expired");
    }
    Ok(())
}
