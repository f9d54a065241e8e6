//! The leader's part. Each of its steps is a command in the log, so a new leader continues where the previous one stopped.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::cluster::intent::Command;
use overlay_core::datapath::tunnel::is_of_use_elsewhere;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::{debug, info};

use super::laggards;
use crate::node::state::{AgentState, MemberHandle};

/// The pause before the nodes are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Begins the next step of a change as soon as all nodes have confirmed the current one.
pub(super) async fn advance(mut state: watch::Receiver<Arc<AgentState>>) {
    // During a change, the event loop publishes its state several times a second.
    while state.changed().await.is_ok() {
        let Some(member) = leader(&state.borrow_and_update()) else { continue };
        let encryption = member.intent().encryption();
        let Some(step) = encryption.step else { continue };
        if laggards(&member, encryption).await.is_empty() {
            match member.log.propose(Command::AdvanceEncryption { step }).await {
                Ok(_) => {
                    info!(stage = ?encryption.stage, "all nodes have reached a stage of the tunnel");
                    continue;
                }
                Err(error) => debug!(%error, "cannot begin the next step of the encryption"),
            }
        }
        drop(member);
        sleep(RETRY_INTERVAL).await;
    }
}

/// Records where the packets of the nodes behind NAT come from, so that these find each other.
pub(super) async fn locate(mut state: watch::Receiver<Arc<AgentState>>) {
    while state.changed().await.is_ok() {
        let now = Arc::clone(&state.borrow_and_update());
        let Some(member) = leader(&now) else { continue };
        let Some(tunnel) = &now.local.tunnel else { continue };
        let intent = member.intent();
        let Some(own) = intent.nodes.get(&member.node) else { continue };
        for node in intent.nodes_behind_nat() {
            let found = node.tunnel.as_ref().and_then(|theirs| tunnel.found.get(&theirs.key)).copied();
            let found = found.filter(|found| is_of_use_elsewhere(own, node, found.ip()));
            if let Some(public) = found.filter(|_| node.nat().is_some_and(|nat| nat.public != found)) {
                let outcome = member.log.propose(Command::LocateNode { node: node.id, public }).await;
                info!(node = node.hostname, %public, is_recorded = outcome.is_ok(), "found a node behind NAT");
            }
        }
        drop((member, now, intent));
        sleep(RETRY_INTERVAL).await;
    }
}

/// The membership, if this node is the leader.
fn leader(state: &AgentState) -> Option<MemberHandle> {
    state.member.as_ref().filter(|member| member.role.status().borrow().leader == Some(member.node)).cloned()
}
