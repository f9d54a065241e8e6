//! Collects what the nodes have recorded of the connections of their containers.

use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use futures_util::{StreamExt as _, stream};
use overlay_api::Connections;
use overlay_api::model::{Node, Selector};
use overlay_api::text::list;
use overlay_core::policies::{TalkReport, merge};
use overlayd_kernel::clock;
use serde::{Deserialize, Serialize};

use crate::datapath::events::Events;
use crate::datapath::events::question::{Asker, Question, ask, route};
use crate::node::state::MemberHandle;

/// How many nodes are asked at once.
const AT_ONCE: usize = 64;
/// How many nodes a warning names.
const MAX_NAMED: usize = 5;

/// Asks for the records of the containers that a selector matches.
#[derive(Serialize, Deserialize)]
struct Talks {
    selector: Selector,
}

impl Question for Talks {
    const PATH: &str = "/v1/talks";
    const PRIVILEGE: Option<&str> = Some("read the connections of other nodes");
    type Answer = TalkReport;

    async fn answer(self, events: &Arc<Events>, _: Asker) -> Result<TalkReport> {
        Ok(events.talks.lock().report(&self.selector))
    }
}

/// The route on which this node gives its records to managers.
pub(crate) fn routes(events: &Arc<Events>) -> Router {
    route::<Talks>(events)
}

/// The connections of the containers that a selector matches.
pub(crate) async fn connections(
    events: &Arc<Events>,
    member: &MemberHandle,
    selector: &Selector,
) -> Connections {
    let (reports, warnings) = reports(events, member, selector).await;
    let mut connections = Connections::default();
    (connections.connections, connections.warnings) = (merge(&reports, clock::unix_seconds()), warnings);
    connections
}

/// The records of the nodes that this one may ask, and what they lack.
pub(crate) async fn reports(
    events: &Arc<Events>,
    member: &MemberHandle,
    selector: &Selector,
) -> (Vec<TalkReport>, Vec<String>) {
    let (intent, mut warnings) = (member.intent(), Vec::new());
    let mut nodes = Vec::from_iter(intent.nodes.values().filter(|_| !intent.policies.is_empty()).cloned());
    if !intent.is_manager(member.node) && nodes.len() > 1 {
        nodes.retain(|node| node.id == member.node);
        warnings.push(
            "these are only the connections of this node's containers; a manager has those of all nodes"
                .to_owned(),
        );
    }
    let of_node = |Node { id, hostname, .. }| async move {
        (hostname, ask(events, member, id, Talks { selector: selector.clone() }).await)
    };
    let answers: Vec<_> = stream::iter(nodes).map(of_node).buffered(AT_ONCE).collect().await;
    let (mut reports, mut silent) = (Vec::new(), Vec::new());
    for (hostname, answer) in answers {
        match answer {
            Ok(report) => reports.push(report),
            Err(cause) => silent.push(format!("{hostname} ({cause})")),
        }
    }
    if !silent.is_empty() {
        warnings.push(format!("the connections on {} are missing", list(&silent, MAX_NAMED)));
    }
    let lost = reports.iter().map(|report| report.lost).fold(0, u64::saturating_add);
    if lost > 0 {
        warnings.push(format!("{lost} connections are missing: there were too many kinds, or an end had gone before it was named"));
    }
    (reports, warnings)
}
