//! Completes a rotation of the cluster's CA, which a user has started by adding the next CA.
//!
//! Once every member trusts the next CA, it takes over and signs certificates. Every node then renews its certificate,
//! and reports the new issuer. Once all have, the old CA is dropped. The rotation also waits for members that are down:
//! a node that missed it would trust no other node after its return.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::cluster::intent::{Command, Intent};
use tokio::time::timeout;
use tracing::{info, warn};

use super::leader::Leader;

/// The pause before the nodes are asked again, or a failed command is proposed again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A step of a rotation.
#[derive(Debug, PartialEq, Eq)]
struct Step {
    command: Command,
    /// Whether every member must first have applied the current intent.
    needs_confirmation: bool,
}

/// The next step of the rotation in `intent`, if one can be taken.
fn next_step(intent: &Intent) -> Option<Step> {
    let cluster = intent.cluster.as_ref()?;
    if let Some(cert) = cluster.next_ca_cert.clone() {
        return Some(Step { command: Command::UseCa { cert }, needs_confirmation: true });
    }
    let cert = cluster.old_ca_cert.clone()?;
    let all_renewed = intent.nodes.values().all(|node| node.ca_generation == cluster.ca_generation);
    all_renewed.then_some(Step { command: Command::DropCa { cert }, needs_confirmation: false })
}

impl Leader {
    /// Takes each step of a rotation of the CA as soon as possible, until the future is dropped.
    pub async fn rotate_ca(self) {
        let mut intents = self.log.watch();
        let mut waited_for = Vec::new();
        loop {
            let intent = Arc::clone(&intents.borrow_and_update());
            let Some(Step { command, needs_confirmation }) = next_step(&intent) else {
                waited_for.clear();
                // The channel stays open, because this struct holds its sender.
                drop(intents.changed().await);
                continue;
            };
            if needs_confirmation {
                let all = intent.nodes.values().cloned().collect();
                let missing = self.unconfirmed(all, intent.version).await;
                if !missing.is_empty() {
                    if missing != waited_for {
                        warn!(nodes = ?missing, "the CA's rotation waits for nodes that do not trust the next CA yet");
                    }
                    waited_for = missing;
                    drop(timeout(RETRY_INTERVAL, intents.changed()).await);
                    continue;
                }
            }
            match self.log.propose(command).await {
                Ok(_) => info!("the rotation of the CA has made a step"),
                // Another leader may have taken this step. The new intent tells the next one.
                Err(error) => {
                    warn!(%error, "a step of the CA's rotation failed");
                    drop(timeout(RETRY_INTERVAL, intents.changed()).await);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
