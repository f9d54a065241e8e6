//! Logs each change that a request of the local API makes to the intent, with its author.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use overlay_api::text::shorten;
use overlay_core::cluster::intent::{Command, Descent, Intent, Leftovers, Reply};
use overlay_core::diagnosis::redact;
use overlay_core::services::manifest::{describe_changes, describe_command};
use overlayd_cluster::follower::{IntentLog, ManagerLink, ProposeError};
use overlayd_cluster::peers::RaftGroupStatus;
use overlayd_kernel::process::tasks;
use tokio::sync::watch;
use tracing::info;

use super::audit::Caller;

/// The maximum length of one object's changes in the log.
const MAX_LENGTH: usize = 4000;

/// The log of intent, as one caller uses it.
#[derive(Clone)]
pub(super) struct AuditedLog {
    pub(super) log: Arc<dyn IntentLog>,
    pub(super) author: Caller,
}

impl AuditedLog {
    async fn propose_and_record(self, proposal: Command) -> Result<Reply, ProposeError> {
        let intent = || Arc::clone(&self.log.watch().borrow());
        let before = intent();
        let outcome = self.log.propose(proposal.clone()).await;
        // The replica may also have the changes of others by now, so it is only the second choice.
        let described = || describe_command(&before, &proposal);
        let (message, changes) = match outcome {
            Ok(_) => {
                ("changed the cluster", described().unwrap_or_else(|| describe_changes(&before, &intent())))
            }
            Err(ProposeError::Unavailable { .. } | ProposeError::Unreachable { .. }) => (
                "proposed a change that is not confirmed, and may still commit",
                described().unwrap_or_default(),
            ),
            Err(_) => return outcome,
        };
        let Caller { user, pid, command } = &self.author;
        for change in changes {
            info!(%user, pid, %command, change = shorten(&redact::text(&change), MAX_LENGTH), "{message}");
        }
        outcome
    }
}

impl IntentLog for AuditedLog {
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Reply, ProposeError>> {
        if matches!(command, Command::GrantBlock(_) | Command::GrantMac(_)) {
            return self.log.propose(command);
        }
        Box::pin(async move {
            // The command also commits if the caller hangs up, which drops this future.
            let task = tasks::spawn_finite("audit", self.clone().propose_and_record(command));
            task.await.map_err(|error| ProposeError::Unavailable { cause: error.to_string() })?
        })
    }

    fn watch(&self) -> watch::Receiver<Arc<Intent>> {
        self.log.watch()
    }

    fn read(&self) -> BoxFuture<'_, Result<RaftGroupStatus, ProposeError>> {
        self.log.read()
    }

    fn status(&self) -> watch::Receiver<ManagerLink> {
        self.log.status()
    }

    fn leftovers(&self) -> Arc<Leftovers> {
        self.log.leftovers()
    }

    fn fork(&self) -> Option<SocketAddr> {
        self.log.fork()
    }

    fn descent(&self) -> BoxFuture<'_, Descent> {
        self.log.descent()
    }

    fn recall(&self, manager: SocketAddr) {
        self.log.recall(manager);
    }
}
