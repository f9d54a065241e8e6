//! Carries out a trace: it has the nodes watch, has one of them send a packet, and collects what they have seen. The core says what
//! that means.
//!
//! | module | does |
//! |---|---|
//! | `probe` | sends the packet, and DNS queries |
//! | `questions` | answers what a trace asks of this node |

mod probe;
pub(crate) mod questions;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use overlay_api::model::NodeId;
use overlay_api::{ApiError, TraceQuery, TraceReport};
use overlay_core::diagnosis::events::Roster;
use overlay_core::diagnosis::trace::{Path, Plan, Report, Sender, Sent, Sightings, Target};
use overlay_core::services::lb::BackendSlot;
use overlayd_cluster::peers::table::{
    FIREWALL, TRACE_COLLECT, TRACE_INSPECT, TRACE_LOOK_UP, TRACE_OWN_ADDRESS, TRACE_SEND, TRACE_WATCH,
    TRACE_WAY_OUT,
};
use overlayd_cluster::peers::wire::{
    CollectRequest, InspectRequest, LookUpRequest, SendProbeRequest, WatchProbeRequest, WayOutRequest,
};
use overlayd_cluster::peers::{MAX_CONCURRENT, Route};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::datapath::events::Events;
use crate::error::not_member;
use crate::node::state::{AgentState, MemberHandle};

/// Where a client's packet enters the cluster.
#[derive(Clone, Copy)]
pub(crate) enum Ingress {
    /// On the node that has the address.
    ByAddress,
    /// On this node, also for a floating address. The slot may choose the backend that gets the packet.
    Here(Option<BackendSlot>),
}

/// Traces a packet.
///
/// # Errors
/// The query is invalid. A packet that does not arrive is no error.
pub(crate) async fn run(
    events: &Arc<Events>,
    state: &AgentState,
    query: &TraceQuery,
    ingress: Ingress,
) -> Result<TraceReport, ApiError> {
    let member = state.member.as_ref().ok_or_else(not_member)?;
    let target: Target = query.to.parse()?;
    let intent = member.intent();
    let snapshot = member.snapshot();
    let roster =
        Roster::new(member.node, &intent, &snapshot.view, &state.attachments).with_bans(&state.local.bans);
    let mut sender = Sender::find(&roster, &query.from)?;
    let container = match &sender {
        Sender::Container { node, endpoint, .. } => Some((*node, endpoint.id)),
        Sender::Host(_) | Sender::Client(_) => None,
    };
    if let Some((node, endpoint)) = container {
        sender.complete(
            &roster,
            ask(member, node, TRACE_INSPECT, InspectRequest { endpoint }).await.ok().as_ref(),
        )?;
    }
    let mut report = Report::new(&roster, sender, &query.to);
    report.arrives_here = matches!(ingress, Ingress::Here(_));
    let mut address = None;
    if let Some((name, (node, endpoint))) = report.name_to_look_up(&target).zip(container) {
        let lookup =
            ask(member, node, TRACE_LOOK_UP, LookUpRequest { endpoint, name: name.to_owned() }).await;
        match report.look_up(node, name, lookup) {
            Ok(found) => address = Some(found),
            Err(trace) => return Ok(trace.into()),
        }
    }
    if let Some((node, client)) = report.node_of_other_family(&target) {
        let own = ask(member, node, TRACE_OWN_ADDRESS, WayOutRequest { address: client }).await;
        report.other_address = own.ok().map(|address| (node, address));
    }
    let plan = report.plan(&target, address, rand::random())?;
    if let Ingress::Here(Some(backend)) = ingress {
        events.steer((plan.probe.port, backend));
    }
    let (sent, sightings) = send_and_watch(member, &plan).await;
    let path = Path::follow(&roster, &plan, sent, &sightings);
    let questions =
        path.suspects().into_iter().map(|(node, endpoint)| (endpoint, node, InspectRequest { endpoint }));
    let inspections = ask_all(member, TRACE_INSPECT, questions.collect()).await;
    let egress = report.find_egress(&path);
    if let Some((node, address)) = report.way_out(&path) {
        report.dead_end = ask(member, node, TRACE_WAY_OUT, WayOutRequest { address }).await.ok().flatten();
    }
    if let Some((node, port)) = report.firewall_to_ask(&path) {
        report.shut = ask(member, node, FIREWALL, Some(vec![port])).await.ok().and_then(|mut it| it.pop());
    }
    let mut whole = TraceReport::from(report.conclude(&path, &inspections));
    whole.egress = egress;
    Ok(whole)
}

async fn send_and_watch(member: &MemberHandle, plan: &Plan<'_>) -> (Result<Sent, String>, Sightings) {
    let Plan { probe, node, source, .. } = *plan;
    let questions = plan.nodes().into_iter().map(|node| (node, node, WatchProbeRequest { probe }));
    let watching = ask_all(member, TRACE_WATCH, questions.collect()).await;
    let sent = ask(member, node, TRACE_SEND, SendProbeRequest { source, probe }).await;
    let watchers = watching.iter().filter(|(_, answer)| answer.is_ok());
    let questions = watchers.map(|(node, _)| (*node, *node, CollectRequest { port: probe.port }));
    let mut sightings = ask_all(member, TRACE_COLLECT, questions.collect()).await;
    sightings.extend(watching.into_iter().filter_map(|(node, answer)| Some((node, Err(answer.err()?)))));
    (sent, sightings)
}

/// Asks each question of its node, and returns the answers by the questions' keys.
async fn ask_all<K: Ord, Q: Serialize, A: DeserializeOwned>(
    member: &MemberHandle,
    route: Route<Q, A>,
    questions: Vec<(K, NodeId, Q)>,
) -> BTreeMap<K, Result<A, String>> {
    let mut asked = Vec::new();
    for (key, node, question) in questions {
        asked.push(async move { (key, ask(member, node, route, question).await) });
    }
    stream::iter(asked).buffer_unordered(MAX_CONCURRENT).collect().await
}

/// Asks a node by its id. The error is in words, because the trace only shows it.
async fn ask<Q: Serialize, A: DeserializeOwned>(
    member: &MemberHandle,
    node: NodeId,
    route: Route<Q, A>,
    question: Q,
) -> Result<A, String> {
    let intent = member.intent();
    let node = intent.nodes.get(&node).ok_or("it is not a member")?;
    member.peers.ask(node, route, &question).await.map_err(|error| error.to_string())
}
