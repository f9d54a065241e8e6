//! Carries out a trace: it has the nodes watch, has one of them send a packet, and collects what they have seen. The core says what
//! that means.
//!
//! | module | does |
//! |---|---|
//! | `probe` | sends the packet, and DNS queries |
//! | `questions` | what a trace asks of each node |

mod probe;
mod questions;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use futures_util::{StreamExt as _, stream};
use overlay_api::model::NodeId;
use overlay_api::{ApiError, Trace, TraceQuery};
use overlay_core::diagnosis::events::Roster;
use overlay_core::diagnosis::trace::{Path, Plan, Report, Sender, Sent, Sightings, Target};
use overlay_core::services::lb::BackendSlot;
use overlayd_cluster::peers::MAX_CONCURRENT;

use self::questions::{Collect, Inspect, LookUp, SendProbe, Watch, WayOut};
use crate::datapath::events::Events;
use crate::datapath::events::question::{Question, ask, route};
use crate::error::not_member;
use crate::node::state::{AgentState, MemberHandle};

/// The routes on which this node takes part in the traces of others.
pub(crate) fn routes(events: &Arc<Events>) -> Router {
    let routes = [
        route::<Inspect>,
        route::<LookUp>,
        route::<Watch>,
        route::<SendProbe>,
        route::<Collect>,
        route::<WayOut>,
    ];
    routes.into_iter().fold(Router::new(), |all, route| all.merge(route(events)))
}

/// Traces a packet. If it is for a published port of this node, `backend` may choose who gets it.
///
/// # Errors
/// The query is invalid. A packet that does not arrive is no error.
pub(crate) async fn run(
    events: &Arc<Events>,
    state: &AgentState,
    query: &TraceQuery,
    backend: Option<BackendSlot>,
) -> Result<Trace, ApiError> {
    let member = state.member.as_ref().ok_or_else(not_member)?;
    let target: Target = query.to.parse()?;
    let (intent, snapshot) = (member.intent(), member.snapshot());
    let roster = Roster::new(member.node, &intent, &snapshot.view, &state.attachments);
    let mut sender = Sender::find(&roster, &query.from)?;
    let container = match &sender {
        Sender::Container { node, endpoint, .. } => Some((*node, endpoint.id)),
        Sender::Host(_) | Sender::Client(_) => None,
    };
    if let Some((node, endpoint)) = container {
        sender.complete(&roster, ask(events, member, node, Inspect { endpoint }).await.ok().as_ref())?;
    }
    let mut report = Report::new(&roster, sender, &query.to);
    let mut address = None;
    if let Some((name, (node, endpoint))) = report.name_to_look_up(&target).zip(container) {
        let lookup = ask(events, member, node, LookUp { endpoint, name: name.to_owned() }).await;
        match report.look_up(node, name, lookup) {
            Ok(found) => address = Some(found),
            Err(trace) => return Ok(trace),
        }
    }
    let plan = report.plan(&target, address, rand::random())?;
    if let Some(backend) = backend {
        events.steer((plan.probe.port, backend));
    }
    let (sent, sightings) = send_and_watch(events, member, &plan).await;
    let path = Path::follow(&roster, &plan, sent, &sightings);
    let questions =
        path.suspects().into_iter().map(|(node, endpoint)| (endpoint, node, Inspect { endpoint }));
    let inspections = ask_all(events, member, questions.collect()).await;
    if let Some((node, address)) = report.way_out(&path) {
        report.dead_end = ask(events, member, node, WayOut { address }).await.ok().flatten();
    }
    Ok(report.conclude(&path, &inspections))
}

async fn send_and_watch(
    events: &Arc<Events>,
    member: &MemberHandle,
    plan: &Plan<'_>,
) -> (Result<Sent, String>, Sightings) {
    let Plan { probe, node, source, .. } = *plan;
    let questions = plan.nodes().into_iter().map(|node| (node, node, Watch { probe }));
    let watching = ask_all(events, member, questions.collect()).await;
    let sent = ask(events, member, node, SendProbe { source, probe }).await;
    let watchers = watching.iter().filter(|(_, answer)| answer.is_ok());
    let questions = watchers.map(|(node, _)| (*node, *node, Collect { port: probe.port }));
    let mut sightings = ask_all(events, member, questions.collect()).await;
    sightings.extend(watching.into_iter().filter_map(|(node, answer)| Some((node, Err(answer.err()?)))));
    (sent, sightings)
}

/// Asks each question of its node, and returns the answers by the questions' keys.
async fn ask_all<K: Ord + Send, Q: Question>(
    events: &Arc<Events>,
    member: &MemberHandle,
    questions: Vec<(K, NodeId, Q)>,
) -> BTreeMap<K, Result<Q::Answer, String>> {
    let mut asked = Vec::new();
    for (key, node, question) in questions {
        asked.push(async move { (key, ask(events, member, node, question).await) });
    }
    stream::iter(asked).buffer_unordered(MAX_CONCURRENT).collect().await
}
