//! Finds out whether a manager's intent continues this node's replica, and remembers the managers whose intent does not.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use hyper::StatusCode;
use overlay_core::cluster::intent::{Descent, Intent, Position, Revision};
use parking_lot::Mutex;

use crate::identity::Credentials;
use crate::peers::client::{ClientError, post};
use crate::peers::table::HISTORY;
use crate::peers::wire::HistoryRequest;
use crate::store::{Key, Store, StoreError};

/// The managers that lack changes of the replica. They are on disk, because one without marks may overtake the replica.
pub(super) struct Forks {
    store: Store,
    credentials: Arc<Credentials>,
    /// The replica's revision, and those managers.
    known: Mutex<(Revision, BTreeSet<SocketAddr>)>,
}

impl Forks {
    pub(super) fn load(store: Store, credentials: Arc<Credentials>) -> Result<Self, StoreError> {
        let known = Mutex::new(store.get(Key::Forks)?.unwrap_or_default());
        Ok(Self { store, credentials, known })
    }

    /// The managers that are known to lack changes of `own`.
    pub(super) fn managers(&self, own: &Intent) -> BTreeSet<SocketAddr> {
        let (revision, managers) = &*self.known.lock();
        if *revision == Revision::of(own) { managers.clone() } else { BTreeSet::new() }
    }

    /// Asks a manager about the replica `own`.
    pub(super) async fn ask(&self, addr: SocketAddr, own: &Intent) -> Result<Descent, ClientError> {
        let tls = self.credentials.client_config();
        let replica = Position::of(own);
        let was_forked = self.managers(own).contains(&addr);
        let descent = match post(addr, &tls, HISTORY, &HistoryRequest { replica, was_forked }).await {
            // The node is no manager.
            Err(ClientError::Status { status: StatusCode::NOT_FOUND, .. }) => return Ok(Descent::Undecided),
            answer => answer?,
        };
        if was_forked != (descent == Descent::Forked) {
            let mut managers = self.managers(own);
            if was_forked {
                managers.remove(&addr)
            } else {
                managers.insert(addr)
            };
            let (known, store) = ((replica.revision, managers), self.store.clone());
            self.known.lock().clone_from(&known);
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store.put(Key::Forks, &known)).await {
                tracing::warn!(%error, "cannot store which managers lack changes of this node");
            }
        }
        Ok(descent)
    }
}
