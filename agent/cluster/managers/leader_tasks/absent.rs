//! Deals with members that are gone: replaces witnesses, and removes ephemeral workers. [`overlay_core::membership`] decides.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::intent::{Command, Intent};
use overlay_core::containers::attach::forget_drains_of_node;
use overlay_core::membership::{Expiry, WitnessChoice, ephemeral_timeout};
use overlayd_kernel::clock::since_boot;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use crate::follower::{IntentLog, retry_until_accepted};
use crate::gossip::Snapshot;
use crate::peers::Peers;
use crate::peers::table::APPLIED;
use crate::peers::wire::AppliedRequest;

/// The pause between two looks at the members, and the shortest one if the intent changes.
const INTERVAL: Duration = Duration::from_secs(1);
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// How long the steps after a removal wait for the next leader.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);

/// Watches for absent members while this manager is the leader.
#[derive(Clone)]
pub struct AbsenceWatch {
    /// This node.
    pub me: NodeId,
    /// The intent.
    pub log: Arc<dyn IntentLog>,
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
                    // The removal has several steps, which must not end with this node's lead.
                    drop(tokio::spawn(remove(Arc::clone(&self.log), intent, node.id)).await);
                }
            }
            drop(
                intents
                    .wait_for(|intent| intent.nodes.values().any(|node| ephemeral_timeout(node).is_some()))
                    .await,
            );
            sleep(INTERVAL).await;
        }
    }
}

/// Removes a worker and keeps no trace of it. So the intent does not grow with each one, and the worker may return.
async fn remove(log: Arc<dyn IntentLog>, intent: Arc<Intent>, id: NodeId) {
    let hostname = intent.hostname(id);
    if let Err(error) = log.propose(Command::RemoveNode { id, force: false }).await {
        return warn!(node = %id.short(), hostname, %error, "cannot remove a silent ephemeral worker");
    }
    info!(node = %id.short(), hostname, "removed a silent ephemeral worker");
    for command in
        std::iter::once(Command::ForgetNodes([id].into())).chain(forget_drains_of_node(&intent, id))
    {
        drop(timeout(CLEANUP_TIMEOUT, retry_until_accepted(Arc::clone(&log), command)).await);
    }
}
