//! Deals with members that are gone: replaces witnesses, removes ephemeral workers, and completes interrupted changes of membership.
//! [`overlay_core::membership`] decides.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use overlay_core::membership::{Expiry, Transition, WitnessChoice, ephemeral_timeout};
use overlayd_kernel::clock::since_boot;
use overlayd_kernel::process::tasks;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use crate::follower::IntentLog;
use crate::gossip::Snapshot;
use crate::managers::ManagerRole;
use crate::peers::Peers;
use crate::peers::table::APPLIED;
use crate::peers::wire::AppliedRequest;

/// The pause between two looks at the members, and the shortest one if the intent changes.
const INTERVAL: Duration = Duration::from_secs(1);
const MIN_INTERVAL: Duration = Duration::from_millis(100);

/// Watches for absent members while this manager is the leader.
#[derive(Clone)]
pub struct AbsenceWatch {
    /// This node.
    pub me: NodeId,
    /// The intent.
    pub log: Arc<dyn IntentLog>,
    /// This manager, which has the records of absent nodes.
    pub role: ManagerRole,
    /// The other nodes.
    pub peers: Arc<Peers>,
    /// The facts, which tell which nodes are there.
    pub facts: watch::Receiver<Arc<Snapshot>>,
}

impl AbsenceWatch {
    /// Runs until the future is dropped.
    pub async fn run(mut self) {
        // The replica must have the last steps of the former leader.
        while !self.log.read().await.is_ok_and(|group| self.state().0.version >= group.version) {
            sleep(INTERVAL).await;
        }
        let choice = WitnessChoice::new(&self.state().0);
        drop(self.facts.wait_for(|facts| facts.settled).await);
        tokio::join!(self.choose_witnesses(choice), self.expire_workers());
    }

    fn state(&self) -> (Arc<Intent>, Arc<Snapshot>) {
        (Arc::clone(&self.log.watch().borrow()), Arc::clone(&self.facts.borrow()))
    }

    async fn choose_witnesses(&self, mut choice: WitnessChoice) {
        let mut intents = self.log.watch();
        loop {
            let (intent, facts) = self.state();
            for command in choice.step(&intent, &facts.view, since_boot()) {
                if let Err(error) = self.log.propose(command).await {
                    debug!(%error, "cannot store the witnesses yet");
                    break;
                }
            }
            if timeout(INTERVAL, intents.changed()).await.is_ok() {
                sleep(MIN_INTERVAL).await;
            }
        }
    }

    async fn expire_workers(&self) {
        let mut expiry = Expiry::default();
        let mut intents = self.log.watch();
        loop {
            intents.mark_unchanged();
            let is_finished = self.finish_transitions().await;
            let (intent, facts) = self.state();
            let due = expiry.step(self.me, &intent, &facts.view, since_boot()).into_iter().cloned().collect();
            // A firewall may block only gossip and the data port.
            for (node, answer) in
                self.peers.ask_each(due, APPLIED, &AppliedRequest::new(0, Duration::ZERO)).await
            {
                let (intent, facts) = self.state();
                if answer.is_ok() {
                    expiry.heard(node.id);
                } else if expiry.is_due(&intent, &facts.view, node.id) {
                    // Below level 7, the removal has several steps, which must not end with this node's lead.
                    drop(tasks::detach(remove(Arc::clone(&self.log), intent, node.id)).await);
                }
            }
            if is_finished && intent.nodes.values().all(|node| ephemeral_timeout(node).is_none()) {
                drop(intents.changed().await);
            }
            sleep(INTERVAL).await;
        }
    }

    /// Proposes the steps that a manager has left undone when it died. Returns whether none is left.
    async fn finish_transitions(&self) -> bool {
        if self.role.state().await.is_ok_and(|state| state.unfinished_steps().is_empty()) {
            return true;
        }
        // The manager that is taking these steps may be alive.
        sleep(INTERVAL).await;
        let finish = async {
            for command in self.role.latest_state().await?.unfinished_steps() {
                self.log.propose(command.clone()).await?;
                info!(?command, "completed an interrupted change of membership");
            }
            anyhow::Ok(())
        };
        finish.await.inspect_err(|error| warn!(%error, "cannot complete a change of membership yet")).is_ok()
    }
}

/// Removes a worker, which may return.
async fn remove(log: Arc<dyn IntentLog>, intent: Arc<Intent>, id: NodeId) {
    let hostname = intent.hostname(id);
    let mut commands = Transition::Expire(id).commands(&intent).into_iter();
    let Some(removal) = commands.next() else { return };
    if let Err(error) = log.propose(removal).await {
        return warn!(node = %id.short(), hostname, %error, "cannot remove a silent ephemeral worker");
    }
    info!(node = %id.short(), hostname, "removed a silent ephemeral worker");
    for command in commands {
        if let Err(error) = log.propose(command.clone()).await {
            warn!(node = %id.short(), hostname, %error, ?command, "cannot complete the removal of an ephemeral worker");
        }
    }
}
