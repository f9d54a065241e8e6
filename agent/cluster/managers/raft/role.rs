//! This node's part in the managers' Raft group. The Raft library runs while the intent has this node as a manager;
//! nothing else in the agent depends on it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::{EmptyNode, Raft, RaftMetrics};
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::{Dissent, Intent, State, Trail};
use tokio::sync::watch;
use tokio::time::timeout;

use super::connections::ManagerConnections;
use super::elections::{QUORUM_TIMEOUT_MS, RaftContact};
use super::error::RaftRequestError;
use super::types::TypeConfig;
use crate::follower::watch_stream::PublishedIntent;
use crate::follower::{Majority, RaftMembership};
use crate::identity::Authority;

/// A manager without a majority keeps its followers for this long, in case the majority returns soon.
const MAJORITY_GRACE_PERIOD: Duration = Duration::from_secs(3);
/// How long a request waits for the Raft library to open its log.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The status of this node's part in the Raft group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftNodeStatus {
    /// Whether the Raft library runs on this node.
    pub running: bool,
    /// The leader, if this manager knows one.
    pub leader: Option<NodeId>,
    /// The Raft term, which rises with each election.
    pub term: u64,
    /// The managers that vote.
    pub voters: BTreeSet<NodeId>,
    /// Why the library does not run although the intent has this node as a manager. It stays until the library runs.
    pub last_error: Option<String>,
}

pub(super) type Metrics = RaftMetrics<NodeId, EmptyNode>;

/// The Raft library while it runs. Clones share it.
#[derive(Clone)]
pub(in crate::managers) struct RunningRaft {
    pub(in crate::managers) raft: Raft<TypeConfig>,
    pub(in crate::managers) intent: watch::Receiver<Arc<Intent>>,
    pub(super) state: watch::Receiver<Arc<State>>,
    pub(super) trail: watch::Receiver<Trail>,
    pub(super) dissent: Arc<parking_lot::Mutex<Dissent>>,
    /// The intent, prepared for followers.
    pub(in crate::managers) published: watch::Receiver<Arc<PublishedIntent>>,
    pub(super) connections: ManagerConnections,
    pub(super) contact: watch::Receiver<RaftContact>,
    /// Held while a manager is demoted or removed, so that the next removal sees how many managers are left.
    pub(super) removal: Arc<tokio::sync::Mutex<()>>,
}

impl RunningRaft {
    /// Whether the Raft group lists that node, as far as this manager knows.
    pub(in crate::managers) fn is_in_raft_group(&self, node: NodeId) -> bool {
        is_listed(&self.raft.metrics().borrow(), node)
    }
}

/// This node's part in the Raft group, whether the Raft library runs or not. Clones share it.
#[derive(Clone)]
pub struct ManagerRole {
    pub(super) me: NodeId,
    /// This node's replica of the intent.
    pub(super) replica: watch::Receiver<Arc<Intent>>,
    pub(super) running: watch::Receiver<Option<RunningRaft>>,
    pub(super) status: watch::Receiver<RaftNodeStatus>,
    pub(super) majority: watch::Receiver<Majority>,
}

impl ManagerRole {
    /// This node.
    pub const fn node(&self) -> NodeId {
        self.me
    }

    /// The current status, and each later one.
    pub fn status(&self) -> watch::Receiver<RaftNodeStatus> {
        self.status.clone()
    }

    /// Waits until the Raft library runs or has failed, if this node is a manager. The library starts in the background.
    pub async fn started(&self) {
        if self.replica.borrow().is_manager(self.me) {
            let mut status = self.status();
            let settled = status.wait_for(|status| status.running || status.last_error.is_some());
            drop(timeout(START_TIMEOUT, settled).await);
        }
    }

    /// Whether the Raft library has waited for the disk for seconds.
    pub fn is_stalled(&self) -> bool {
        self.running().is_ok_and(|running| running.contact.borrow().is_stalled)
    }

    /// Whether a majority of the managers answers, as far as this manager knows.
    pub(in crate::managers) fn majority(&self) -> watch::Receiver<Majority> {
        self.majority.clone()
    }

    /// The managers' whole state, as far as this manager knows it.
    ///
    /// # Errors
    /// The Raft library does not run on this node.
    pub fn state(&self) -> Result<Arc<State>, RaftRequestError> {
        Ok(Arc::clone(&self.running()?.state.borrow()))
    }

    /// Whether the Raft group lists that node, as far as this manager knows. A demoted manager stays in the group until
    /// the others have removed it.
    pub(in crate::managers) fn is_in_raft_group(&self, node: NodeId) -> bool {
        self.running().is_ok_and(|running| running.is_in_raft_group(node))
    }

    /// Reaches another manager at `addr` until the intent has a new address for it. The change may need its vote.
    pub(in crate::managers) fn note_address(&self, manager: NodeId, addr: SocketAddr) {
        if let Ok(running) = self.running() {
            running.connections.note_address(manager, addr);
        }
    }

    /// Runs `task` with a clone of `context` whenever this manager is the leader. The task is dropped, at any of its awaits,
    /// when the leadership ends.
    pub async fn while_leading<C: Clone, F: Future<Output = ()>>(self, context: C, task: impl Fn(C) -> F) {
        let mut status = self.status();
        let leads = |status: &RaftNodeStatus| status.leader == Some(self.me);
        while status.wait_for(leads).await.is_ok() {
            tokio::select! {
                _ = status.wait_for(|status| !leads(status)) => {}
                // A task that completes is not started again in the same term of leadership.
                () = async { task(context.clone()).await; std::future::pending().await } => {}
            }
        }
    }

    /// Completes when this manager has had no majority for [`MAJORITY_GRACE_PERIOD`]. Its intent may be outdated then,
    /// and other managers may have a newer one.
    pub(in crate::managers) async fn lost_majority(&self) {
        let mut majority = self.majority();
        while majority.wait_for(|majority| *majority != Majority::Answers).await.is_ok() {
            let answers = majority.wait_for(|majority| *majority == Majority::Answers);
            if timeout(MAJORITY_GRACE_PERIOD, answers).await.is_err() {
                return;
            }
        }
    }

    /// The Raft library, if it runs on this node.
    pub(in crate::managers) fn running(&self) -> Result<RunningRaft, RaftRequestError> {
        let running = self.running.borrow().clone();
        running.ok_or_else(|| match &self.status.borrow().last_error {
            None => RaftRequestError::NotManager,
            Some(cause) => {
                RaftRequestError::NotExecuted(format!("the manager role of this node does not run: {cause}"))
            }
        })
    }
}

impl RaftMembership for ManagerRole {
    fn is_listed(&self) -> bool {
        self.is_in_raft_group(self.me)
    }

    fn authority(&self) -> Option<Authority> {
        self.state().ok()?.secrets.ca.clone().map(Authority::from)
    }

    fn changed(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // The sender outlives the renewal of certificates.
            let _ = self.status.changed().await;
        })
    }
}

/// The leader, as far as this manager knows. This manager itself does not count as the leader if no majority has
/// answered it recently, even if it does not know of another leader. Neither does it after it has removed itself from
/// the group, although the library lets it lead for another moment. Nor does a leader that has fallen silent.
pub(super) fn leader(metrics: &Metrics, contact: &RaftContact) -> Option<NodeId> {
    if contact.is_stalled || contact.silent == Some(metrics.vote) {
        return None;
    }
    let has_majority = metrics.millis_since_quorum_ack.is_some_and(|since| since < QUORUM_TIMEOUT_MS);
    let leads = has_majority && is_listed(metrics, metrics.id);
    metrics.current_leader.filter(|leader| *leader != metrics.id || leads)
}

/// Whether the Raft group lists that node.
pub(super) fn is_listed(metrics: &Metrics, node: NodeId) -> bool {
    metrics.membership_config.membership().get_node(&node).is_some()
}
