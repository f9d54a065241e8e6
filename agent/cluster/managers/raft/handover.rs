//! A leader that stops hands over first, so that changes do not wait for an election's timeout.
//!
//! A follower refuses its vote while the leader's lease lasts, but the leader itself and candidates do not. So the leader
//! asks as many followers to start an election as make a majority with it. They get the same term, in which the library
//! prefers the highest id, and that one is asked last.

use std::time::Duration;

use openraft::ServerState;
use overlay_api::model::NodeId;
use tokio::time::timeout;

use super::error::RaftRequestError;
use super::role::{ManagerRole, Metrics, RunningRaft, leader};
use crate::peers::table::RAFT_ELECT;

/// How long a handover may take.
const TIMEOUT: Duration = Duration::from_millis(1200);

impl ManagerRole {
    /// Lets another manager lead if this one does. The node's server must still run, because its vote is needed. If it
    /// fails, the others elect a leader when they miss this one.
    pub async fn hand_over(&self) {
        let Ok(running) = self.running() else { return };
        if leader(&running.raft.metrics().borrow(), &running.contact.borrow()) == Some(self.me)
            && let Ok(Some(successor)) = timeout(TIMEOUT, running.hand_over(self.me)).await
        {
            tracing::info!(successor = running.connections.display_name(successor), "handed over the lead");
        }
    }

    /// Starts an election, if `from` is the leader.
    pub(super) async fn elect(&self, from: Option<NodeId>) -> Result<(), RaftRequestError> {
        let raft = self.running()?.raft;
        let mut metrics = raft.metrics();
        if from.is_none() || metrics.borrow().current_leader != from {
            return Err(RaftRequestError::NotExecuted("only the leader may hand over".to_owned()));
        }
        let term = metrics.borrow().current_term;
        raft.trigger().elect().await.map_err(|error| RaftRequestError::NotExecuted(error.to_string()))?;
        drop(timeout(TIMEOUT, metrics.wait_for(|metrics| metrics.current_term > term)).await);
        Ok(())
    }
}

impl RunningRaft {
    async fn hand_over(&self, me: NodeId) -> Option<NodeId> {
        let mut metrics = self.raft.metrics();
        let needed = metrics.borrow().membership_config.membership().voter_ids().count() / 2;
        let answers = |id: &NodeId| self.connections.is_reachable(*id);
        let ready = |metrics: &Metrics| caught_up(metrics).filter(answers).collect::<Vec<_>>();
        let enough =
            |metrics: &Metrics| metrics.state != ServerState::Leader || ready(metrics).len() >= needed;
        let followers = ready(&*metrics.wait_for(enough).await.ok()?);
        let mut candidates = 0;
        for follower in followers {
            if candidates < needed && self.connections.post(follower, RAFT_ELECT, &()).await.is_ok() {
                candidates += 1;
            }
        }
        if candidates == 0 {
            return None;
        }
        let has_successor = |metrics: &Metrics| metrics.current_leader.is_some_and(|leader| leader != me);
        metrics.wait_for(has_successor).await.ok()?.current_leader
    }
}

/// The other voters that have the leader's whole log, in the order of their ids.
fn caught_up(metrics: &Metrics) -> impl Iterator<Item = NodeId> {
    metrics.membership_config.membership().voter_ids().filter(|id| {
        let matched = metrics.replication.as_ref().and_then(|all| *all.get(id)?);
        *id != metrics.id && matched.map(|last| last.index) == metrics.last_log_index
    })
}
