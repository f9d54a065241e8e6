//! Brings the drops, flows and DNS queries of other nodes to a reader on a manager. The manager asks twice a second, so a node stops
//! by itself when the reader or the manager is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use axum::Router;
use futures_util::future::join_all;
use overlay_api::Event;
use overlay_api::model::{Node, NodeId};
use overlay_core::diagnosis::events::Filter;
use serde::{Deserialize, Serialize};

use super::hub::{Events, Wants};
use super::outlet::Outlet;
use super::question::{Asker, Question, ask, route};
use crate::node::state::MemberHandle;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A reader gets the traffic of all nodes if there are no more than these.
const MAX_NODES: usize = 32;

/// Asks for the events since the last such request of a session. The answer to the first one is `None`.
#[derive(Serialize, Deserialize)]
struct Poll {
    session: u64,
    filter: Filter,
}

impl Question for Poll {
    const PATH: &str = "/v1/events";
    const PRIVILEGE: Option<&str> = Some("read the packets of other nodes");
    type Answer = Option<Vec<Event>>;

    async fn answer(self, events: &Arc<Events>, asker: Asker) -> Result<Self::Answer> {
        events.poll((asker.node.id, self.session), self.filter)
    }
}

/// The route on which this node gives its events to managers.
pub(crate) fn routes(events: &Arc<Events>) -> Router {
    route::<Poll>(events)
}

/// Returns the changes from the time `since` on, and sends all that follows to the outlet: the changes, and the traffic of the nodes
/// that this one may read. A notice says when the nodes have started to watch.
pub(crate) fn follow(
    events: &Arc<Events>,
    member: &MemberHandle,
    filter: Filter,
    since: Option<u64>,
    outlet: Outlet,
) -> Result<Vec<Event>> {
    let wants =
        Wants { traffic: filter.wants_traffic_of(&member.intent().hostname(member.node)), changes: true };
    let forwarded = outlet.another();
    let changes = events.read(&filter, since, Some((wants, outlet)))?;
    tokio::spawn(forward(Arc::clone(events), filter, forwarded));
    Ok(changes)
}

async fn forward(events: Arc<Events>, filter: Filter, mut outlet: Outlet) {
    let (session, mut scope) = (rand::random(), String::new());
    // Whether each node has answered the last time.
    let mut answered: BTreeMap<NodeId, bool> = BTreeMap::new();
    while !outlet.is_closed() {
        let Some(member) = events.state().ok().and_then(|state| state.member.clone()) else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        let (nodes, now) = select(&member, &filter);
        let others = nodes.iter().filter(|node| node.id != member.node);
        let poll = async |node: &Node| {
            (node.clone(), ask(&events, &member, node.id, Poll { session, filter: filter.clone() }).await)
        };
        let mut all = Vec::new();
        for (Node { id, hostname, .. }, answer) in join_all(others.map(poll)).await {
            match (answered.insert(id, answer.is_ok()), answer) {
                (None | Some(true), Err(cause)) => {
                    outlet.notice(format!("the packets of {hostname} are unknown: {cause}"));
                }
                (Some(_), Ok(None)) => {
                    outlet.notice(format!("{hostname} watches again; events before are unknown"));
                }
                (_, Ok(Some(events))) => {
                    // A node speaks only for itself.
                    all.extend(
                        events.into_iter().map(|event| Event { hostname: Some(hostname.clone()), ..event }),
                    );
                }
                (None, Ok(None)) | (Some(false), Err(_)) => {}
            }
        }
        if now != scope {
            outlet.notice(now.clone());
            scope = now;
        }
        all.sort_by_key(|event| event.time_ms);
        all.into_iter().for_each(|event| outlet.offer(event));
        outlet.report_lost(0);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The nodes whose traffic the reader gets, and the same in words.
fn select(member: &MemberHandle, filter: &Filter) -> (Vec<Node>, String) {
    let intent = member.intent();
    let mut nodes: Vec<_> =
        intent.nodes.values().filter(|node| filter.wants_traffic_of(&node.hostname)).collect();
    let mut rest = "";
    if !intent.is_manager(member.node) && nodes.iter().any(|node| node.id != member.node) {
        nodes.retain(|node| node.id == member.node);
        rest = "; only a manager gets the packets of other nodes";
    } else if nodes.len() > MAX_NODES {
        let snapshot = member.snapshot();
        let named =
            snapshot.view.endpoints().filter(|(_, endpoint)| Some(&endpoint.name) == filter.endpoint());
        let wanted: BTreeSet<_> = named.map(|(node, _)| node).take(MAX_NODES).chain([member.node]).collect();
        nodes.retain(|node| wanted.contains(&node.id));
        rest = "; the cluster is too large to watch all nodes, so select another with --node";
    }
    nodes.sort_by_key(|node| &node.hostname);
    let names: Vec<_> = nodes.iter().map(|node| node.hostname.as_str()).collect();
    let words = match names.as_slice() {
        [] => format!("watching the changes of the cluster{rest}"),
        names => format!("watching {}{rest}", names.join(", ")),
    };
    (nodes.into_iter().cloned().collect(), words)
}
