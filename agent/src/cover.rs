//! Lets other nodes take a node's work over while its containers still serve, so that no request is lost when it is drained or
//! shuts down.
//!
//! Its floating IPs move first. A new holder finds the backend of an open connection by the Maglev table, and both a spare and the
//! drain change that table.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::addresses::Overview;
use overlay_core::cluster::model::Node;
use overlay_core::spares;
use overlayd_cluster::peers::table::COVER;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tracing::{info, warn};

use crate::eventloop::Request;
use crate::node::state::{AgentState, MemberHandle};

/// How long a node waits in all. Clients of the local API wait for a minute.
const COVER_TIMEOUT: Duration = Duration::from_secs(40);

/// How much of that its floating IPs may take to move.
const MOVE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a new holder may take to see a packet of each open connection. Idle ones get a keepalive.
const LEARNING_TIME: Duration = Duration::from_secs(2);

/// How long all nodes and proxies may take to know a spare that serves. Traefik reads its list at most every two seconds.
const SPREAD_TIME: Duration = Duration::from_millis(2500);

/// How long the drain or the shutdown may take to follow. If neither does, the spares stop again.
const FOLLOW_TIME: Duration = Duration::from_secs(15);

/// Returns when other nodes have this node's floating IPs, and spares serve in place of its containers, as far as they can.
pub(crate) async fn of_this_node(
    requests: &mpsc::Sender<Request>,
    mut state: watch::Receiver<Arc<AgentState>>,
) {
    let Some(member) = state.borrow().member.clone() else { return };
    let deadline = Instant::now() + COVER_TIMEOUT;
    if can_hand_over(&member, member.node) {
        info!("waiting for other nodes to take this node's floating IPs");
        drop(requests.send(Request::HandOver(deadline + FOLLOW_TIME)).await);
        let moved = state.wait_for(|_| !can_hand_over(&member, member.node));
        if timeout(MOVE_TIMEOUT, moved).await.is_err() {
            warn!(hint = "`overlayctl address ls` says why", "the floating IPs have not moved in time");
        }
        sleep(LEARNING_TIME).await;
    }
    if is_covered(&member, member.node) {
        return;
    }
    info!("waiting for spares to stand in for this node's containers");
    let ask_for = |time| requests.send(Request::AskForCover(Instant::now() + time + FOLLOW_TIME));
    drop(ask_for(COVER_TIMEOUT).await);
    let has_come = timeout_at(deadline, state.wait_for(|_| is_covered(&member, member.node))).await.is_ok();
    if !has_come {
        warn!(hint = "`overlayctl doctor` shows what they do", "the spares have not served in time");
    }
    drop(ask_for(SPREAD_TIME).await);
    sleep(SPREAD_TIME).await;
}

/// The same for another node. One that does not answer is drained all the same, and its work moves then.
pub(crate) async fn of_other_node(member: &MemberHandle, node: &Node) {
    if (can_hand_over(member, node.id) || !is_covered(member, node.id))
        && let Err(error) = member.peers.ask(node, COVER, &()).await
    {
        warn!(node = node.hostname, %error, "the node has not waited for others to take over");
    }
}

fn is_covered(member: &MemberHandle, node: NodeId) -> bool {
    spares::is_covered(&member.intent(), &member.snapshot().view, node)
}

fn can_hand_over(member: &MemberHandle, node: NodeId) -> bool {
    let (intent, snapshot) = (member.intent(), member.snapshot());
    intent.floating.values().any(|address| Overview::of(address, &intent, &snapshot.view).can_leave(node))
}
