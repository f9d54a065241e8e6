//! Proposes a worker's commands, unless they exceed its quotas.
//!
//! A manager takes one such command of each worker at a time, and checks the next one against the result. So a worker that
//! sends many at once gets past a quota by at most one command for each other manager.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Command;
use overlayd_kernel::process::tasks;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::raft::{CommandResult, ManagerRole, RaftRequestError};

/// How long a command waits for the worker's earlier ones, and for this manager to catch up with the leader.
const TIMEOUT: Duration = Duration::from_secs(4);

type Queue = tokio::sync::Mutex<()>;

/// The queues of the workers that have commands under way. Clones share them.
#[derive(Clone, Default)]
pub(super) struct WorkerQueues(Arc<Mutex<HashMap<NodeId, Weak<Queue>>>>);

impl WorkerQueues {
    /// As [`ManagerRole::propose`], for a command of `worker`.
    pub(super) async fn propose(
        &self,
        role: ManagerRole,
        worker: NodeId,
        command: Command,
    ) -> Result<CommandResult, RaftRequestError> {
        let busy = |_| RaftRequestError::NotExecuted("earlier changes of this node still wait".to_owned());
        let turn = timeout(TIMEOUT, self.queue_of(worker).lock_owned()).await.map_err(busy)?;
        // A worker that hangs up must not get its next turn while the command is under way.
        let task = tasks::detach(async move {
            let result = check_and_propose(&role, worker, command.by_worker(worker)).await;
            drop(turn);
            result
        });
        task.await.map_err(|error| RaftRequestError::OutcomeUnknown(error.to_string()))?
    }

    fn queue_of(&self, worker: NodeId) -> Arc<Queue> {
        let mut queues = self.0.lock();
        queues.retain(|_, queue| queue.strong_count() > 0);
        let queue = queues.get(&worker).and_then(Weak::upgrade).unwrap_or_default();
        queues.insert(worker, Arc::downgrade(&queue));
        queue
    }
}

async fn check_and_propose(
    role: &ManagerRole,
    worker: NodeId,
    command: Command,
) -> Result<CommandResult, RaftRequestError> {
    if role.intent_at(0, TIMEOUT).await?.check_quotas(worker, &command).is_err() {
        // This manager may be behind, and only the newest intent may refuse a command.
        let intent = role.intent_at(role.read().await?.version, TIMEOUT).await?;
        if let Err(refusal) = intent.check_quotas(worker, &command) {
            return Ok(CommandResult { version: intent.version, outcome: Err(refusal) });
        }
    }
    let result = role.propose(&command).await?;
    // The command has taken effect, whether or not this manager catches up in time.
    drop(role.intent_at(result.version, TIMEOUT).await);
    Ok(result)
}
