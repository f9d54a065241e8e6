//! Finds out whether this node has missed a change of the policies. While it follows no manager, only other nodes can tell.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::{Intent, Position};
use overlay_core::cluster::model::Node;
use overlay_core::policies::Lag;
use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::node::state::MemberHandle;

/// How often the task looks whether the node follows a manager again, and whether further nodes have come up.
const INTERVAL: Duration = Duration::from_secs(1);
/// In this time, a node asks so many others at most. All nodes ask while the managers are away.
const ROUND: Duration = Duration::from_secs(10);
const WITNESSES: usize = 5;

/// The task that asks.
pub(super) struct LagWatch {
    pub(super) member: MemberHandle,
    pub(super) lag: watch::Sender<Option<Lag>>,
}

impl LagWatch {
    pub(super) async fn run(mut self) {
        loop {
            let end = Instant::now() + ROUND;
            let mut asked = BTreeSet::new();
            while Instant::now() < end {
                sleep(INTERVAL).await;
                if self.member.manager.borrow().brings_changes() {
                    self.lag.send_replace(None);
                    drop(self.member.manager.wait_for(|link| !link.brings_changes()).await);
                } else {
                    self.ask_witnesses(&mut asked).await;
                }
            }
        }
    }

    async fn ask_witnesses(&self, asked: &mut BTreeSet<NodeId>) {
        let intent = self.member.intent();
        let mut witnesses = self.candidates(&intent);
        witnesses.retain(|node| !asked.contains(&node.id));
        witnesses.truncate(WITNESSES.saturating_sub(asked.len()));
        asked.extend(witnesses.iter().map(|node| node.id));
        join_all(Vec::from_iter(witnesses.into_iter().map(|node| self.ask(node, &intent)))).await;
    }

    async fn ask(&self, witness: &Node, intent: &Intent) {
        let answer = self.member.peers.ask_for_policies(witness, Position::of(intent), Duration::ZERO).await;
        if let Some(lag) = Lag::of(intent, &witness.hostname, &answer) {
            self.lag.send_replace(Some(lag));
        }
    }

    /// The live nodes in random order. A host that was off for long lacks the key for gossip and hears none, so it tries all.
    fn candidates<'a>(&self, intent: &'a Intent) -> Vec<&'a Node> {
        let snapshot = self.member.snapshot();
        let hears_none = snapshot.settled && snapshot.alive.len() <= 1;
        let is_witness =
            |node: &&Node| node.id != self.member.node && (hears_none || snapshot.alive.contains(&node.id));
        let mut nodes = Vec::from_iter(intent.nodes.values().filter(is_witness));
        nodes.shuffle(&mut rand::rng());
        nodes
    }
}
