//! Rotates the cluster's gossip keys: every twelve hours, and at once when a user asks for it or a node was removed,
//! since that node knows the current key.
//!
//! A rotation has three steps, each a command in the Raft log: the new key is added, then used, then the old key is
//! dropped. Before the second and the third step, every live node must confirm the previous one, so that no node
//! encrypts with a key that another node lacks. A node that does not confirm delays a step only for a limited time.
//! That time starts when the previous step takes effect, however often the intent changes meanwhile.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::hex;
use overlay_core::cluster::intent::{Command, GossipKeys, Intent, SecretString};
use overlayd_kernel::clock::unix_seconds;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{info, warn};

use super::leader::Leader;

/// How long a key is used, in seconds.
const KEY_LIFETIME: u64 = 12 * 60 * 60;
/// How often the key's age is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The pause before the nodes are asked again, or a failed command is proposed again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a step waits for nodes that do not confirm the previous one, if a removed node must be locked out. A node
/// that misses a step recovers when it receives the new intent.
const URGENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a step waits for such nodes if the key is just old.
const ROUTINE_TIMEOUT: Duration = Duration::from_secs(600);

/// A step of a rotation.
#[derive(Debug, PartialEq, Eq)]
struct Step {
    command: Command,
    /// Whether every live node must first have applied the current keys.
    needs_confirmation: bool,
}

/// The next step, if one is due at `now`, in seconds since the Unix epoch. `generate_key` makes a new key.
fn next_step(gossip: &GossipKeys, now: u64, generate_key: impl FnOnce() -> SecretString) -> Option<Step> {
    let next = gossip.current.wrapping_add(1);
    let other = gossip.keys.keys().copied().find(|id| *id != gossip.current);
    let after_confirmation = |command| Some(Step { command, needs_confirmation: true });
    match other {
        // The ids are consecutive, so they tell which key is the newer one.
        Some(id) if id == next => after_confirmation(Command::UseGossipKey { id }),
        Some(id) => after_confirmation(Command::DropGossipKey { id }),
        // `abs_diff` also covers a time far in the future, which a wrong clock has set.
        None if gossip.wanted || now.abs_diff(gossip.rotated_at) >= KEY_LIFETIME => {
            let command = Command::AddGossipKey { id: next, key: generate_key(), at: now };
            Some(Step { command, needs_confirmation: false })
        }
        None => None,
    }
}

impl Leader {
    /// Takes each step of a rotation of the gossip keys when it is due, until the future is dropped.
    pub async fn rotate_gossip_keys(mut self) {
        // Until then, it is unknown which nodes are alive and must confirm.
        drop(self.facts.wait_for(|facts| facts.settled).await);
        let mut intents = self.log.watch();
        let mut urgent = false;
        // A command that the managers refused after it had been confirmed.
        let mut refused: Option<Command> = None;
        loop {
            let intent = Arc::clone(&intents.borrow_and_update());
            let Some(step) = due_step(&intent, &mut urgent) else {
                (urgent, refused) = (false, None);
                // The channel stays open, because this struct holds its sender.
                drop(timeout(CHECK_INTERVAL, intents.changed()).await);
                continue;
            };
            let skips_confirmation = !step.needs_confirmation || refused.as_ref() == Some(&step.command);
            if skips_confirmation || self.confirm_keys(&mut intents, intent.version, &step, &mut urgent).await
            {
                refused = self.propose_key_step(step.command).await.err();
            }
        }
    }

    /// Returns the command if it failed.
    async fn propose_key_step(&self, command: Command) -> Result<(), Command> {
        let Err(error) = self.log.propose(command.clone()).await else {
            info!(step = ?command, "the rotation of the gossip keys has made a step");
            return Ok(());
        };
        // Another leader may have taken this step. The new intent tells the next one.
        warn!(step = ?command, %error, "a step of the gossip keys' rotation failed");
        sleep(RETRY_INTERVAL).await;
        Err(command)
    }

    /// Waits until every live node has applied `version`, the first version of the intent in which this step was due,
    /// or until the time is over. Returns `false` if the step is no longer due.
    async fn confirm_keys(
        &self,
        intents: &mut watch::Receiver<Arc<Intent>>,
        version: u64,
        step: &Step,
        urgent: &mut bool,
    ) -> bool {
        let started = Instant::now();
        let missing = watch::Sender::new(Vec::new());
        let mut confirmation = pin!(self.wait_for_confirmation(version, &missing));
        loop {
            let deadline = started + if *urgent { URGENT_TIMEOUT } else { ROUTINE_TIMEOUT };
            tokio::select! {
                () = &mut confirmation => return true,
                () = sleep_until(deadline) => break,
                _ = intents.changed() => {
                    // The rotation may have become urgent.
                    let due = due_step(&intents.borrow_and_update(), urgent);
                    if due.is_none_or(|due| due.command != step.command) {
                        return false;
                    }
                }
            }
        }
        warn!(nodes = ?*missing.borrow(), "gossip keys change, though these nodes have not confirmed the last step");
        true
    }

    /// Asks the live nodes until each one has applied `version`. After each round, `missing` contains the host names of
    /// those that have not.
    async fn wait_for_confirmation(&self, version: u64, missing: &watch::Sender<Vec<String>>) {
        loop {
            let next_round = Instant::now() + RETRY_INTERVAL;
            let alive = self.facts.borrow().alive.clone();
            let intent = Arc::clone(&self.log.watch().borrow());
            let nodes = intent.nodes.values().filter(|node| node.id == self.me || alive.contains(&node.id));
            let nodes = nodes.cloned().collect();
            let unconfirmed = self.unconfirmed(nodes, version).await;
            if unconfirmed.is_empty() {
                return;
            }
            missing.send_replace(unconfirmed);
            sleep_until(next_round).await;
        }
    }
}

/// The step that is due now. `urgent` becomes true if somebody has requested the rotation.
fn due_step(intent: &Intent, urgent: &mut bool) -> Option<Step> {
    let gossip = &intent.cluster.as_ref()?.gossip;
    *urgent |= gossip.wanted;
    next_step(gossip, unix_seconds(), random_key)
}

fn random_key() -> SecretString {
    hex::encode(&rand::random::<[u8; 32]>()).into()
}

#[cfg(test)]
mod tests;
