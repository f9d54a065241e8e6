//! A question about packets that one node asks another, or itself. This is the one place that decides who may ask what.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use overlay_api::model::{Node, NodeId};
use overlayd_cluster::peers;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::hub::Events;
use crate::node::state::MemberHandle;

/// A request, and how a node answers it. The response's body is `Result<Answer, String>`.
pub(crate) trait Question: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The path of the request.
    const PATH: &str;
    /// What a worker may not do to another node, if the question is such.
    const PRIVILEGE: Option<&str>;
    /// How long the node may take.
    const TIMEOUT: Duration = Duration::from_secs(3);
    type Answer: Serialize + DeserializeOwned + Send;

    fn answer(self, events: &Arc<Events>, asker: Asker) -> impl Future<Output = Result<Self::Answer>> + Send;
}

/// The node that asks.
pub(crate) struct Asker {
    pub(crate) node: Node,
    /// Whether it is a manager, or this node itself.
    pub(crate) is_trusted: bool,
}

/// Asks a node, which may be this one.
pub(crate) async fn ask<Q: Question>(
    events: &Arc<Events>,
    member: &MemberHandle,
    node: NodeId,
    question: Q,
) -> Result<Q::Answer, String> {
    if node == member.node {
        return answer(events, Some(node), question).await;
    }
    let peer = member.intent().nodes.get(&node).cloned().ok_or("it is not a member")?;
    if !member.snapshot().alive.contains(&node) {
        return Err("its agent is away".to_owned());
    }
    let mut answers = member.peers.ask(vec![peer], Q::PATH, &question, Q::TIMEOUT).await;
    answers.pop().ok_or("it was not asked")?.1?
}

/// The route on which this node answers the question.
pub(crate) fn route<Q: Question>(events: &Arc<Events>) -> Router {
    let events = Arc::clone(events);
    peers::route(Q::PATH, move |question: Q, requester| async move {
        Ok(answer(&events, requester.node(), question).await)
    })
}

async fn answer<Q: Question>(
    events: &Arc<Events>,
    asker: Option<NodeId>,
    question: Q,
) -> Result<Q::Answer, String> {
    let admit = || {
        let member = events.state()?.member.clone().context("its agent is starting")?;
        let intent = member.intent();
        let node =
            asker.and_then(|asker| intent.nodes.get(&asker)).context("it does not know this node")?.clone();
        let is_trusted = node.manager || node.id == member.node;
        if let Some(privilege) = Q::PRIVILEGE {
            ensure!(is_trusted, "{} is a worker, and may not {privilege}", node.hostname);
        }
        Ok(Asker { node, is_trusted })
    };
    async { question.answer(events, admit()?).await }.await.map_err(|error| format!("{error:#}"))
}
