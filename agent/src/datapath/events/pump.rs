//! The two tasks that make events: one gives names to what was observed, and one records the changes of the cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_api::model::NodeId;
use overlay_core::diagnosis::events::{ClusterState, Roster};
use overlayd_kernel::clock;
use overlayd_kernel::process::tasks;
use tokio::sync::watch;
use tracing::warn;

use super::hub::{Events, Observed};
use crate::node::state::AgentState;

/// The shortest pause between two looks at what was observed.
const INTERVAL: Duration = Duration::from_millis(50);
/// The pause is so many times as long as the work before it. So a flood takes a fifth of a CPU at most.
const REST: u32 = 4;
/// The longest pause. The programs must hear from the agent every few seconds.
const MAX_PAUSE: Duration = Duration::from_secs(2);

/// Starts the tasks. `state` is what the event loop publishes.
pub(crate) fn start(events: &Arc<Events>, state: watch::Receiver<Arc<AgentState>>) {
    tasks::spawn("packet events", name_observed(Arc::clone(events), state.clone()));
    tasks::spawn("cluster events", record_changes(Arc::clone(events), state));
}

async fn name_observed(events: Arc<Events>, state: watch::Receiver<Arc<AgentState>>) {
    loop {
        let start = Instant::now();
        let own = Arc::clone(&events);
        let state = state.clone();
        match tokio::task::spawn_blocking(move || name_once(&own, &state)).await.map_err(Into::into).flatten()
        {
            Ok(true) => tokio::time::sleep((start.elapsed() * REST).clamp(INTERVAL, MAX_PAUSE)).await,
            Ok(false) => events.wake.notified().await,
            Err(error) => {
                warn!(error = format!("{error:#}"), "cannot read the data path's events");
                tokio::time::sleep(MAX_PAUSE).await;
            }
        }
    }
}

/// Returns whether anybody wants events.
fn name_once(events: &Events, state: &watch::Receiver<Arc<AgentState>>) -> Result<bool> {
    let Some(mut observed) = events.take_observed()? else { return Ok(false) };
    let state = Arc::clone(&state.borrow());
    if let Some(member) = state.member.as_ref().filter(|_| !observed.is_empty()) {
        let intent = member.intent();
        let snapshot = member.snapshot();
        let roster = Roster::new(member.node, &intent, &snapshot.view, &state.attachments)
            .with_bans(&state.local.bans);
        observed.sort_by_key(|(time_ms, _)| *time_ms);
        let name = |(time_ms, observed): &(u64, Observed)| match observed {
            Observed::Packet(packet) => roster.packet_event(*time_ms, packet),
            Observed::Dns(query) => Some(roster.dns_event(*time_ms, query)),
        };
        events.publish(observed.iter().filter_map(name).collect());
    }
    Ok(true)
}

/// The event loop publishes its state after each change of the intent or of the facts.
async fn record_changes(events: Arc<Events>, mut state: watch::Receiver<Arc<AgentState>>) {
    let mut known: Option<(NodeId, ClusterState)> = None;
    while state.changed().await.is_ok() {
        let Some(member) = state.borrow().member.clone() else { continue };
        let snapshot = member.snapshot();
        // Until then, facts arrive that are not new.
        if !snapshot.synced {
            continue;
        }
        let now = ClusterState { intent: member.intent(), view: Arc::clone(&snapshot.view) };
        match known.replace((member.node, now.clone())) {
            Some((node, before)) if node == member.node => {
                events.publish(before.changes_to(&now, clock::unix_ms()));
            }
            _ => events.restart_history(),
        }
    }
}
