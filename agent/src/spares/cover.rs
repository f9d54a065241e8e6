//! Lets spares stand in for a node's containers while these still serve, so that no request is lost when they go.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Node, NodeId};
use overlay_core::spares;
use overlayd_cluster::peers::table::COVER;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::eventloop::Request;
use crate::node::state::{AgentState, MemberHandle};

/// How long a node waits for spares. Clients of the local API wait for a minute.
const COVER_TIMEOUT: Duration = Duration::from_secs(40);

/// How long all nodes and proxies may take to know a spare that serves. Traefik reads its list at most every two seconds.
const SPREAD_TIME: Duration = Duration::from_millis(2500);

/// How long the drain or the shutdown may take to follow. If neither does, the spares stop again.
const FOLLOW_TIME: Duration = Duration::from_secs(15);

/// Returns when spares serve in place of this node's containers, or cannot.
pub(crate) async fn of_this_node(
    requests: &mpsc::Sender<Request>,
    mut state: watch::Receiver<Arc<AgentState>>,
) {
    let Some(member) = state.borrow().member.clone() else { return };
    if is_covered(&member, member.node) {
        return;
    }
    info!("waiting for spares to stand in for this node's containers");
    let ask_for = |time| requests.send(Request::AskForCover(Instant::now() + time + FOLLOW_TIME));
    drop(ask_for(COVER_TIMEOUT).await);
    let has_come = timeout(COVER_TIMEOUT, state.wait_for(|_| is_covered(&member, member.node))).await.is_ok();
    if !has_come {
        warn!(hint = "`overlayctl doctor` shows what they do", "the spares have not served in time");
    }
    drop(ask_for(SPREAD_TIME).await);
    sleep(SPREAD_TIME).await;
}

/// Returns when spares serve in place of another node's containers, or cannot. A node that does not answer is drained all the
/// same, and its spares start then.
pub(crate) async fn of_other_node(member: &MemberHandle, node: &Node) {
    if !is_covered(member, node.id)
        && let Err(error) = member.peers.ask(node, COVER, &()).await
    {
        warn!(node = node.hostname, %error, "the node has not waited for its spares");
    }
}

fn is_covered(member: &MemberHandle, node: NodeId) -> bool {
    spares::is_covered(&member.intent(), &member.snapshot().view, node)
}
