//! Makes the catalog of the agent's state. This happens only when a client needs it, so a node without a proxy pays
//! nothing, and only once for all clients.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{LabelPrefixes, NodeId};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::containers::catalog::{Catalog, CatalogInput};
use tokio::sync::{Mutex, watch};

use crate::node::attachments::Endpoints;
use crate::node::state::AgentState;

/// How often a waiting client looks whether this node knows all containers.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The source of catalogs. Clones share the latest one.
#[derive(Clone)]
pub(super) struct Catalogs {
    state: watch::Receiver<Arc<AgentState>>,
    cache: Arc<Mutex<Cache>>,
}

#[derive(Default)]
struct Cache {
    prefixes: LabelPrefixes,
    input: Input,
    catalog: Arc<Catalog>,
}

/// What a catalog is made of. A node outside of a cluster has the default.
#[derive(Default)]
struct Input {
    me: NodeId,
    intent: Arc<Intent>,
    view: Arc<View>,
    attachments: Arc<Endpoints>,
}

impl Catalogs {
    pub(super) fn new(prefixes: LabelPrefixes, state: watch::Receiver<Arc<AgentState>>) -> Self {
        Self { state, cache: Arc::new(Mutex::new(Cache { prefixes, ..Cache::default() })) }
    }

    /// Waits until this node knows all containers, and calls `read` with the current catalog. A proxy would remove the
    /// routes to containers that its list lacks.
    ///
    /// Clients take turns on a thread of their own, so they cannot keep the agent from answering the other nodes.
    pub(super) async fn read<T: Send + 'static>(
        &mut self,
        read: impl FnOnce(&Arc<Catalog>) -> T + Send + 'static,
    ) -> T {
        loop {
            let mut cache = Arc::clone(&self.cache).lock_owned().await;
            let input = Input::of(&self.state.borrow_and_update());
            if let Some(input) = input {
                let task = tokio::task::spawn_blocking(move || read(cache.update(input)));
                // It fails only while the agent exits.
                let Ok(result) = task.await else { return std::future::pending().await };
                return result;
            }
            drop(cache);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the catalog may have changed since the last [`Catalogs::read`]. Returns false if the agent stops.
    pub(super) async fn changed(&mut self) -> bool {
        self.state.changed().await.is_ok()
    }
}

impl Cache {
    fn update(&mut self, input: Input) -> &Arc<Catalog> {
        if !input.is_same(&self.input) {
            let Input { me, intent, view, attachments } = &input;
            let parts = CatalogInput { me: *me, intent, view, attachments, prefixes: &self.prefixes };
            self.catalog = Arc::new(Catalog::new(&parts, &self.catalog));
            self.input = input;
        }
        &self.catalog
    }
}

impl Input {
    /// Returns `None` while facts are missing, and before the first pass has checked this node's own endpoints.
    fn of(state: &AgentState) -> Option<Self> {
        let Some(member) = &state.member else { return Some(Self::default()) };
        let snapshot = member.snapshot();
        (snapshot.synced && state.local.underlay.is_some()).then(|| Self {
            me: member.node,
            intent: member.intent(),
            view: Arc::clone(&snapshot.view),
            attachments: Arc::clone(&state.shown),
        })
    }

    fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.intent, &other.intent)
            && Arc::ptr_eq(&self.view, &other.view)
            && Arc::ptr_eq(&self.attachments, &other.attachments)
    }
}
