//! Asks the other nodes whether they have forgotten the endpoints that have ended here, and answers their questions.
//! [`overlay_core::containers::quarantine`] decides.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_api::model::NodeId;
use overlay_core::containers::quarantine::{Address, Question, Review};
use overlayd_cluster::peers::table::REMEMBERED;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep};

use crate::node::state::AgentState;
use crate::requests::Request;

/// The pause between two reviews. An address has been free for as long before one asks about it, so healthy nodes have heard.
const INTERVAL: Duration = Duration::from_secs(2);
/// The pause grows with each node that was asked, so that reviews cost a node of a large cluster 4 connections a second.
const INTERVAL_PER_NODE: Duration = Duration::from_millis(250);
/// How long an answer waits for the news of an endpoint's end, and how often it looks.
const NEWS_TIMEOUT: Duration = Duration::from_millis(500);
const NEWS_INTERVAL: Duration = Duration::from_millis(50);

/// Reviews the quarantine for as long as the agent runs.
pub(crate) async fn keep_reviewing(mut states: watch::Receiver<Arc<AgentState>>) {
    let mut pause = INTERVAL;
    // The event loop publishes its state after it has put an address into quarantine.
    while states.wait_for(|state| !state.quarantine.lock().is_empty()).await.is_ok() {
        sleep(pause).await;
        let state = Arc::clone(&states.borrow());
        let review =
            state.with_quarantine(|quarantine, known| quarantine.review(known, INTERVAL)).unwrap_or_default();
        carry_out(&state, &review).await;
        pause = INTERVAL.max(INTERVAL_PER_NODE * u32::try_from(review.nodes.len()).unwrap_or(0));
    }
}

/// Reviews all addresses now, and returns whether any is released.
pub(crate) async fn review_now(state: &AgentState) -> bool {
    let review = state.with_quarantine(|quarantine, known| quarantine.review(known, Duration::ZERO));
    carry_out(state, &review.unwrap_or_default()).await
}

async fn carry_out(state: &AgentState, review: &Review) -> bool {
    let Some(member) = state.member.as_ref().filter(|_| !review.questions.is_empty()) else { return false };
    let intent = member.intent();
    let nodes = Vec::from_iter(review.nodes.iter().filter_map(|node| intent.nodes.get(node).cloned()));
    let answers = member.peers.ask_each(nodes, REMEMBERED, &review.questions).await;
    let answers = answers.into_iter().filter_map(|(node, answer)| Some((node.id, answer.ok()?))).collect();
    state.with_quarantine(|quarantine, known| quarantine.settle(known, review, &answers)).unwrap_or(false)
}

/// The addresses under which this node's kernel still knows former containers. The event loop answers, so one that hangs confirms
/// nothing.
pub(crate) async fn answer(
    requests: &mpsc::Sender<Request>,
    asker: NodeId,
    questions: Vec<Question>,
) -> Result<BTreeSet<Address>> {
    const STOPPING: &str = "the agent is stopping";
    let deadline = Instant::now() + NEWS_TIMEOUT;
    loop {
        let (reply, answer) = oneshot::channel();
        requests.send(Request::Remembered(asker, questions.clone(), reply)).await.ok().context(STOPPING)?;
        let remembered = answer.await.context(STOPPING)??;
        if remembered.is_empty() || Instant::now() >= deadline {
            return Ok(remembered);
        }
        sleep(NEWS_INTERVAL).await;
    }
}
