//! Compares the members' replicas with this manager's history. That is how a manager notices that its disk went back.

use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_api::text::Hinted;
use overlay_core::cluster::intent::{Command, Descent, IntentError, Revision};
use tokio::time::timeout;

use super::error::RaftRequestError;
use super::role::ManagerRole;
use super::types::CommandResult;
use crate::peers::wire::HistoryRequest;

/// How long a comparison waits until this manager has all that a majority has.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

impl ManagerRole {
    /// Compares the replica of `node`, and records the result.
    pub(in crate::managers) async fn compare(
        &self,
        node: NodeId,
        HistoryRequest { replica, was_forked }: HistoryRequest,
    ) -> Result<Descent, RaftRequestError> {
        let running = self.running()?;
        let is_older = Revision::of(&running.intent.borrow()) < replica.revision;
        let catch_up = async {
            let Ok(latest) = self.read().await else { return false };
            running.intent.clone().wait_for(|intent| intent.version >= latest.version).await.is_ok()
        };
        let is_latest = is_older && timeout(CATCH_UP_TIMEOUT, catch_up).await == Ok(true);
        let intent = running.intent.borrow().clone();
        let descent = running.trail.borrow().descent(Revision::of(&intent), replica, is_latest);
        Ok(running.dissent.lock().record(&intent, node, replica.revision, descent.after(was_forked)))
    }

    /// The revision of a member that is known to have another history than this manager.
    pub fn forked_at(&self, node: NodeId) -> Option<Revision> {
        self.running().ok()?.dissent.lock().forked_at(node)
    }

    /// Names the members that have changes which this manager lacks, if there are any.
    pub fn describe_fork(&self) -> Option<String> {
        let running = self.running().ok()?;
        running.dissent.lock().describe(&running.intent.borrow())
    }

    /// Why this manager takes no commands, if it is established that it is behind its members.
    pub fn behind(&self) -> Option<Hinted> {
        let running = self.running().ok()?;
        running.dissent.lock().refusal(&running.intent.borrow(), self.me)
    }

    /// The nodes that contradict this manager can always be removed, because they may lie.
    pub(super) fn refuse_if_behind(&self, command: &Command) -> Option<CommandResult> {
        if command.removal().is_some_and(|(id, _)| self.forked_at(id).is_some()) {
            return None;
        }
        let Hinted { cause, hint, .. } = self.behind()?;
        Some(CommandResult { version: 0, outcome: Err(IntentError::Limit { cause, hint }) })
    }
}
