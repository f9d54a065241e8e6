//! Looks into the containers for connections that never leave them.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use overlay_core::cluster::facts::{Report, Symptom};
use overlay_core::cluster::model::Attachment;
use overlay_core::diagnosis::doctor::{Depth, FindingKind, Unsent};
use overlayd_kernel::{netns, ports};
use tokio::time::{Duration, sleep};

use crate::datapath::events::Events;
use crate::diagnosis::trace;
use crate::node::state::AgentState;

/// How many containers are examined at a time, and for how long in all.
const MAX_CONCURRENT: usize = 4;
const TIME_LIMIT: Duration = Duration::from_secs(4);

/// Returns the symptoms of connections that never leave a container. A routine checks only those that had one before.
pub(super) async fn observe(
    events: &Arc<Events>,
    state: &AgentState,
    before: &Report,
    depth: Depth,
) -> Vec<Symptom> {
    let earlier = before.symptoms.iter().filter(|symptom| FindingKind::ConnectionsUnsent.is(&symptom.kind));
    let named: BTreeSet<&str> = earlier.flat_map(|symptom| &symptom.endpoints).map(String::as_str).collect();
    let is_chosen = |attachment: &&Attachment| {
        !attachment.awaits_handover
            && (depth == Depth::Thorough || named.contains(attachment.endpoint.name.as_str()))
    };
    let looks: Vec<_> =
        state.attachments.values().filter(is_chosen).map(|it| look_inside(events, state, it)).collect();
    let found = stream::iter(looks).buffer_unordered(MAX_CONCURRENT).take_until(sleep(TIME_LIMIT));
    found.collect::<Vec<_>>().await.into_iter().flatten().collect()
}

async fn look_inside(
    events: &Arc<Events>,
    state: &AgentState,
    Attachment { endpoint, netns, .. }: &Attachment,
) -> Option<Symptom> {
    let look = || Ok(Unsent { stuck: ports::stuck_connections(), lacks_ports: ports::are_exhausted() });
    let unsent = netns::run_in(netns, look).await.ok()?;
    let trace = match unsent.trace(endpoint) {
        Some(query) => {
            trace::run(events, state, &query, trace::Ingress::ByAddress).await.ok().map(|it| it.trace)
        }
        None => None,
    };
    unsent.symptom(endpoint, trace.as_ref())
}
