//! Notices that this node is locked out, as [`Rejection::locks_out`] decides, and remembers that until a manager accepts the node.

use std::sync::Arc;

use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use overlay_core::membership::{Rejection, without_clients};
use overlayd_cluster::follower::{ManagerLink, Renewal};
use overlayd_cluster::gossip::Snapshot;
use overlayd_cluster::peers::Exclusion;
use overlayd_cluster::store::{Key, Store, StoreError};
use tokio::sync::watch;
use tracing::{info, warn};

/// Watches the link to the managers.
pub(super) struct LockoutWatch {
    me: NodeId,
    replica: watch::Receiver<Arc<Intent>>,
    manager: watch::Receiver<ManagerLink>,
    is_unlisted: watch::Receiver<bool>,
    facts: watch::Receiver<Arc<Snapshot>>,
    store: Store,
    closed: watch::Sender<Option<Arc<Intent>>>,
}

impl LockoutWatch {
    /// Continues with what an earlier run has stored. So a restart of the agent opens nothing.
    pub(super) fn new(
        me: NodeId,
        Renewal { log, store, is_unlisted, .. }: &Renewal,
        facts: watch::Receiver<Arc<Snapshot>>,
    ) -> Result<Self, StoreError> {
        let (replica, is_unlisted, store) = (log.watch(), is_unlisted.subscribe(), store.clone());
        let closed = store.get::<bool>(Key::LockedOut)?.map(|_| Arc::new(without_clients(&replica.borrow())));
        Ok(Self {
            me,
            replica,
            manager: log.status(),
            is_unlisted,
            facts,
            store,
            closed: watch::Sender::new(closed),
        })
    }

    /// The intent by which the node works while it is locked out, and `None` otherwise.
    pub(super) fn intent(&self) -> watch::Receiver<Option<Arc<Intent>>> {
        self.closed.subscribe()
    }

    /// Runs until the future is dropped.
    pub(super) async fn run(mut self) {
        loop {
            let ManagerLink { reachable, excluded, .. } = self.manager.borrow_and_update().clone();
            let is_unlisted = *self.is_unlisted.borrow_and_update();
            let excluded = excluded
                .map(|it| if is_unlisted && it != Exclusion::Removed { Exclusion::Unknown } else { it });
            let replica = Arc::clone(&self.replica.borrow());
            let view = Arc::clone(&self.facts.borrow_and_update().view);
            let was_locked_out = self.closed.borrow().is_some();
            if was_locked_out && reachable && excluded.is_none() {
                info!(
                    "a manager has accepted this node again; it serves its published ports and floating IPs"
                );
                self.set(None).await;
            } else if let Some(cause) = excluded.filter(|_| !was_locked_out)
                && rejection(cause).locks_out(self.me, &replica, &view)
            {
                warn!(%cause, "this node is locked out; it closes its published ports, and withdraws its floating IPs");
                self.set(Some(Arc::new(without_clients(&replica)))).await;
            }
            tokio::select! {
                Ok(()) = self.manager.changed() => {}
                Ok(()) = self.is_unlisted.changed() => {}
                Ok(()) = self.facts.changed(), if excluded.is_some() => {}
                else => std::future::pending().await,
            }
        }
    }

    async fn set(&self, closed: Option<Arc<Intent>>) {
        let (store, is_locked_out) = (self.store.clone(), closed.is_some());
        self.closed.send_replace(closed);
        let write = move || {
            if is_locked_out { store.put(Key::LockedOut, &true) } else { store.remove(Key::LockedOut) }
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            warn!(%error, is_locked_out, "cannot store whether this node is locked out");
        }
    }
}

const fn rejection(exclusion: Exclusion) -> Rejection {
    match exclusion {
        Exclusion::Removed => Rejection::Removed,
        Exclusion::Unknown => Rejection::NotListed,
        Exclusion::CertificateExpired | Exclusion::OtherCa | Exclusion::OtherCluster { .. } => {
            Rejection::Untrusted
        }
    }
}
