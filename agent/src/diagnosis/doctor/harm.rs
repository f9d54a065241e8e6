//! Describes the lasting harm that clients have seen. A thorough examination also traces connections like theirs.

use std::sync::Arc;

use futures_util::future::join_all;
use overlay_api::Trace;
use overlay_core::cluster::facts::Symptom;
use overlay_core::diagnosis::doctor::{Complaint, Depth, is_cured};
use tokio::sync::Mutex;
use tokio::time::{Duration, timeout};

use super::stalls::scene;
use crate::datapath::connections::Connections;
use crate::datapath::events::Events;
use crate::diagnosis::trace;
use crate::node::state::AgentState;

/// The number of traces in one examination, and the time that they may take.
const MAX_TRACES: usize = 4;
const TRACE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn observe(
    connections: &Connections,
    events: &Arc<Events>,
    state: &AgentState,
    depth: Depth,
) -> Vec<Symptom> {
    let Some(member) = &state.member else { return Vec::new() };
    let intent = member.intent();
    let snapshot = member.snapshot();
    let scene = scene(state, member, &intent, &snapshot.view);
    let failing_targets = connections.failing_targets();
    let steering = &Mutex::new(());
    let complaints = failing_targets
        .iter()
        .filter_map(|failing_target| Some((failing_target, scene.complaint(failing_target)?)));
    let mut symptoms = Vec::new();
    for (number, (failing_target, mut complaint)) in complaints.enumerate() {
        symptoms.push(async move {
            if depth == Depth::Thorough
                && number < MAX_TRACES
                && let Ok(Some(trace)) =
                    timeout(TRACE_TIMEOUT, trace(connections, events, state, &complaint, steering)).await
            {
                if is_cured(failing_target, &trace) {
                    connections.forget(failing_target);
                    return None;
                }
                complaint.add_trace(&trace);
            }
            Some(complaint.symptom)
        });
    }
    join_all(symptoms).await.into_iter().flatten().collect()
}

/// Traces a connection like the failing ones. The data path steers one probe at a time, which `steering` ensures.
async fn trace(
    connections: &Connections,
    events: &Arc<Events>,
    state: &AgentState,
    Complaint { trace, backend, .. }: &Complaint,
    steering: &Mutex<()>,
) -> Option<Trace> {
    let (_turn, slot) = match backend {
        Some(backend) => (Some(steering.lock().await), Some(connections.observer().slot_of(*backend).ok()??)),
        None => (None, None),
    };
    trace::run(events, state, trace.as_ref()?, trace::Ingress::Here(slot)).await.ok().map(|it| it.trace)
}
