//! Stops this host's containers of an earlier release. [`overlay_core::projects::superseded`] decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use overlay_core::projects::superseded;
use overlayd_kernel::clock;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::node::state::AgentState;

/// The time between two looks.
const INTERVAL: Duration = Duration::from_secs(1);

/// Runs as long as the agent.
pub(crate) async fn stop_superseded(state: watch::Receiver<Arc<AgentState>>) {
    loop {
        sleep(INTERVAL).await;
        let Some(member) = state.borrow().member.clone() else { continue };
        let due = |version: u64| {
            let (state, intent, snapshot) = (Arc::clone(&state.borrow()), member.intent(), member.snapshot());
            let has_marks =
                intent.projects_on(member.node).projects.values().any(|it| !it.current.is_empty());
            if !has_marks || !snapshot.settled || intent.version < version {
                return BTreeSet::new();
            }
            superseded(&intent, &snapshot.view, member.node, &state.attachments, clock::unix_seconds())
        };
        // Only the managers know whether a deployment has begun since.
        if !due(0).is_empty()
            && let Ok(managers) = member.log.read().await
        {
            join_all(due(managers.version).into_iter().map(stop)).await;
        }
    }
}

async fn stop(container: String) {
    match overlayd_docker::stop(&container).await {
        Ok(()) => info!(container, "stopped an outdated container"),
        Err(error) => warn!(container, error = format!("{error:#}"), "cannot stop an outdated container"),
    }
}
