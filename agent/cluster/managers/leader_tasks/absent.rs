//! Deals with members that are gone: replaces witnesses, removes ephemeral workers, and completes interrupted expiries.
//! [`overlay_core::membership`] decides.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::cluster::intent::Intent;
use overlay_core::membership::{Expiry, Transition, WitnessChoice};
use overlayd_kernel::clock::since_boot;
use tokio::time::{sleep, timeout};
use tracing::{debug, info, warn};

use super::leader::Leader;
use crate::gossip::Snapshot;
use crate::managers::ManagerRole;
use crate::peers::table::APPLIED;
use crate::peers::wire::AppliedRequest;

/// The pause between two looks at the members, and the shortest one if the intent changes.
const INTERVAL: Duration = Duration::from_secs(1);
const MIN_INTERVAL: Duration = Duration::from_millis(100);

impl Leader {
    /// Watches for absent members, until the future is dropped. `role` has the records of absent nodes.
    pub async fn watch_absences(mut self, role: ManagerRole) {
        // The replica must have the last steps of the former leader.
        while !self.log.read().await.is_ok_and(|group| self.state().0.version >= group.version) {
            sleep(INTERVAL).await;
        }
        let choice = WitnessChoice::new(&self.state().0);
        drop(self.facts.wait_for(|facts| facts.settled).await);
        tokio::join!(self.choose_witnesses(choice), self.expire_workers(), self.finish_expiries(&role));
    }

    fn state(&self) -> (Arc<Intent>, Arc<Snapshot>) {
        (Arc::clone(&self.log.watch().borrow()), Arc::clone(&self.facts.borrow()))
    }

    async fn choose_witnesses(&self, mut choice: WitnessChoice) {
        let mut intents = self.log.watch();
        loop {
            let (intent, facts) = self.state();
            if let Some(command) = choice.step(&intent, &facts.view, since_boot())
                && let Err(error) = self.log.propose(command).await
            {
                debug!(%error, "cannot store the witnesses yet");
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
                    let (hostname, id) = (node.hostname, node.id.short());
                    match self.log.propose(Transition::Expire(node.id).into()).await {
                        Ok(_) => info!(node = %id, hostname, "removed a silent ephemeral worker"),
                        Err(error) => {
                            warn!(node = %id, hostname, %error, "cannot remove a silent ephemeral worker");
                        }
                    }
                }
            }
            if intent.nodes.values().all(|node| node.ephemeral.is_none()) {
                drop(intents.changed().await);
            }
            sleep(INTERVAL).await;
        }
    }

    /// Completes the expiries that a former leader has left undone below level 7.
    async fn finish_expiries(&self, role: &ManagerRole) {
        let finish = || async {
            for command in role.latest_state().await?.unfinished_steps() {
                self.log.propose(command.clone()).await?;
                info!(?command, "completed an interrupted change of membership");
            }
            anyhow::Ok(())
        };
        while let Err(error) = finish().await {
            warn!(%error, "cannot complete a change of membership yet");
            sleep(INTERVAL).await;
        }
    }
}
