//! Clients that create networks, blocks of addresses and services, and read the intent's version.

use std::time::Duration;

use overlay_api::model::NodeId;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::history::History;
use super::host::Boot;
use super::random_command::random_command;

/// How long a client waits for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Client {
    rng: SmallRng,
    managers: watch::Receiver<Vec<(NodeId, Boot)>>,
    history: History,
    started: Instant,
}

impl Client {
    pub(super) fn new(
        rng: SmallRng,
        managers: watch::Receiver<Vec<(NodeId, Boot)>>,
        history: History,
        started: Instant,
    ) -> Self {
        Self { rng, managers, history, started }
    }

    /// Sends requests until `stop` is true.
    pub(super) async fn run(mut self, stop: watch::Receiver<bool>) {
        while !*stop.borrow() {
            sleep(Duration::from_millis(self.rng.random_range(5..200))).await;
            let Some(leader) = self.leader() else { continue };
            if self.rng.random_bool(0.3) {
                self.read(&leader).await;
            } else {
                self.write(&leader).await;
            }
        }
    }

    /// The leader, according to a random manager.
    fn leader(&mut self) -> Option<Boot> {
        let managers = self.managers.borrow();
        let (_, asked) = managers.choose(&mut self.rng)?;
        let leader = asked.raft.metrics().borrow().current_leader?;
        managers.iter().find(|(id, _)| *id == leader).map(|(_, boot)| boot.clone())
    }

    async fn read(&self, leader: &Boot) {
        let sent = self.started.elapsed();
        let Ok(Ok(_)) = timeout(RESPONSE_TIMEOUT, leader.raft.ensure_linearizable()).await else { return };
        let version = leader.intent.borrow().version;
        self.history.add_read(sent, self.started.elapsed(), version);
    }

    async fn write(&mut self, leader: &Boot) {
        let command = random_command(&mut self.rng, &leader.intent.borrow());
        let sent = self.started.elapsed();
        // A command without a response may or may not take effect.
        let response = timeout(RESPONSE_TIMEOUT, leader.raft.client_write(command.clone())).await;
        let Ok(Ok(written)) = response else { return };
        self.history.add_write(sent, self.started.elapsed(), written.log_id.index, command, written.data);
    }
}
