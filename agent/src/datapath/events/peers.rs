//! Brings the drops, flows and DNS queries of other nodes to a reader on a manager. The manager asks twice a second, so a node stops
//! by itself when the reader or the manager is gone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use overlay_api::Event;
use overlay_api::model::NodeId;
use overlay_core::cluster::model::Node;
use overlay_core::diagnosis::events::Filter;
use overlayd_cluster::peers::table::EVENTS;
use overlayd_cluster::peers::wire::EventsRequest;
use overlayd_kernel::process::tasks;
use tokio::sync::watch;

use super::hub::{Events, Wants};
use super::outlet::Outlet;
use crate::node::state::{AgentState, MemberHandle};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A reader gets the traffic of all nodes if there are no more than these.
const MAX_NODES: usize = 32;

/// Returns the changes from the time `since` on, and sends all that follows to the outlet: the changes, and the traffic of the nodes
/// that this one may read. A notice says when the nodes have started to watch.
pub(crate) fn follow(
    events: &Events,
    state: watch::Receiver<Arc<AgentState>>,
    member: &MemberHandle,
    filter: Filter,
    since: Option<u64>,
    outlet: Outlet,
) -> Result<Vec<Event>> {
    let wants =
        Wants { traffic: filter.wants_traffic_of(&member.intent().hostname(member.node)), changes: true };
    let forwarded = outlet.another();
    let changes = events.read(&filter, since, Some((wants, outlet)))?;
    tasks::detach(forward(state, filter, forwarded));
    Ok(changes)
}

async fn forward(state: watch::Receiver<Arc<AgentState>>, filter: Filter, mut outlet: Outlet) {
    let request = EventsRequest { session: rand::random(), filter };
    let mut scope = String::new();
    // Whether each node has answered the last time.
    let mut answered: BTreeMap<NodeId, bool> = BTreeMap::new();
    while !outlet.is_closed() {
        let member = state.borrow().member.clone();
        let Some(member) = member else {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        };
        let (mut nodes, now) = select(&member, &request.filter);
        nodes.retain(|node| node.id != member.node);
        let mut all = Vec::new();
        for (Node { id, hostname, .. }, answer) in member.peers.ask_each(nodes, EVENTS, &request).await {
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
