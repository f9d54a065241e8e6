//! The leader asks a few members for their replicas: any at first, and then those that gossip does not hear. So it notices if
//! it is behind them, and it calls those that were off while their managers were replaced.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use overlay_core::cluster::intent::{Descent, Intent, Position};
use overlay_core::cluster::model::Node;
use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use tokio::time::sleep;

use super::client::ask;
use super::recall::RecallTask;
use crate::gossip::Snapshot;
use crate::peers::table::REPLICA;
use crate::peers::wire::HistoryRequest;

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(10);
/// The number of members in a round, however many are dead.
const ASKED: usize = 4;

impl RecallTask {
    /// Asks members until the future is dropped.
    pub async fn call_roll(self, facts: watch::Receiver<Arc<Snapshot>>) {
        let mut heard = Arc::new(BTreeSet::from([self.role.node()]));
        loop {
            let intent = Arc::clone(&self.log.watch().borrow());
            let is_unheard = |node: &&Node| !heard.contains(&node.id);
            let mut nodes: Vec<&Node> = intent.nodes.values().filter(is_unheard).collect();
            nodes.shuffle(&mut rand::rng());
            let calls: Vec<_> = nodes.iter().take(ASKED).map(|node| self.look_after(&intent, node)).collect();
            join_all(calls).await;
            sleep(INTERVAL).await;
            heard = Arc::clone(&facts.borrow().alive);
        }
    }

    async fn look_after(&self, intent: &Intent, node: &Node) -> Option<()> {
        let tls = self.credentials.client_config_excusing(node.id).ok()?;
        let (id, answer) = ask(&tls, node.api_addr(), REPLICA).await.ok()?;
        let replica = Position::of(&answer.intent);
        let descent = self.role.compare(id, HistoryRequest { replica, was_forked: false }).await.ok()?;
        // Only a recovery calls nodes into another epoch: this manager may be a test of a backup.
        let is_same_history = matches!(descent, Descent::Continues | Descent::Unproven);
        if is_same_history && !answer.has_managers {
            self.tell(intent.nodes.get(&id)?, replica.revision.epoch, Vec::new()).await.ok()?;
        }
        Some(())
    }
}
