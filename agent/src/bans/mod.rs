//! Keeps what this node has of the bans beside the intent: those that nodes have made without the managers, and the lists. Both are
//! stored, so a node has them after a boot before it opens a port. The reconciler writes them to the kernel.

mod lists;

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Ban, NodeId};
use overlay_core::bans::BanSources;
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::{Intent, Revision};
use overlayd_cluster::store::{Key, Store, StoreError};
use overlayd_kernel::clock;
use overlayd_kernel::process::tasks;
use tokio::sync::{Mutex, MutexGuard, watch};
use tokio::task::block_in_place;
use tokio::time::Instant;
use tracing::warn;

pub(crate) use self::lists::{store_on_majority, wait_until_enforced};
use crate::node::state::AgentState;

/// The least time between two writes of other nodes' bans. They are written as a whole.
const STORE_INTERVAL: Duration = Duration::from_secs(2);

/// A handle to the bans. Clones share them.
#[derive(Clone)]
pub struct Bans {
    store: Store,
    sources: watch::Sender<Arc<BanSources>>,
    /// Held while this node's own bans change, and while the store is written.
    writing: Arc<Mutex<()>>,
}

impl Bans {
    /// Reads what an earlier run has stored. This blocks.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn load(store: Store, intent: &Intent) -> Result<Self, StoreError> {
        let local = Arc::new(store.get(Key::Bans)?.unwrap_or_default());
        let hosts = store.get(Key::Hosts)?.unwrap_or_default();
        let sources = BanSources { local, hosts, lists: lists::load(store.dir(), intent), failure: None };
        Ok(Self { store, sources: watch::Sender::new(Arc::new(sources)), writing: Arc::default() })
    }

    /// Starts the tasks that follow the cluster.
    pub fn start(&self, states: &watch::Receiver<Arc<AgentState>>) {
        tasks::spawn_finite("bans of other nodes", self.clone().follow_facts(states.clone()));
        tasks::spawn_finite("lists of bans", lists::keep_current(self.clone(), states.clone()));
    }

    /// The present bans and lists, and each later state.
    pub fn watch(&self) -> watch::Receiver<Arc<BanSources>> {
        self.sources.subscribe()
    }

    /// The present bans and lists.
    pub fn current(&self) -> Arc<BanSources> {
        Arc::clone(&self.sources.borrow())
    }

    /// Forgets all, because the node has left its cluster.
    pub fn clear(&self) {
        self.sources.send_replace(Arc::default());
    }

    /// Keeps others from changing this node's own bans.
    pub async fn lock(&self) -> MutexGuard<'_, ()> {
        self.writing.lock().await
    }

    /// Replaces this node's own bans. The caller has the [lock](Bans::lock).
    ///
    /// # Errors
    /// They hold, but cannot be stored.
    pub fn set_own(&self, me: NodeId, own: Vec<Ban>) -> Result<(), StoreError> {
        self.change(|sources| Arc::make_mut(&mut sources.local).set(me, own));
        self.save()
    }

    fn save(&self) -> Result<(), StoreError> {
        let sources = self.current();
        block_in_place(|| {
            self.store.write(|batch| {
                batch.put(Key::Bans, &*sources.local)?;
                batch.put(Key::Hosts, &sources.hosts)
            })
        })
    }

    /// `change` returns whether it has changed anything, and so does this.
    fn change(&self, change: impl FnOnce(&mut BanSources) -> bool) -> bool {
        self.sources.send_if_modified(|sources| {
            let mut changed = BanSources::clone(sources);
            change(&mut changed).then(|| *sources = Arc::new(changed)).is_some()
        })
    }

    async fn follow_facts(self, mut states: watch::Receiver<Arc<AgentState>>) {
        let (mut revision, mut seen) = (Revision::default(), Arc::<View>::default());
        let (mut is_stored, mut next_write) = (true, Instant::now());
        loop {
            let member = states.borrow_and_update().member.clone();
            if let Some(member) = &member {
                let (intent, view) = (member.intent(), Arc::clone(&member.snapshot().view));
                let is_new_intent =
                    std::mem::replace(&mut revision, Revision::of(&intent)) != Revision::of(&intent);
                let nodes: Vec<_> = if is_new_intent {
                    intent.nodes.keys().copied().collect()
                } else {
                    view.changed_nodes(&seen)
                };
                let now = clock::unix_seconds();
                is_stored &= !self.change(|sources| {
                    Arc::make_mut(&mut sources.local).follow(member.node, &nodes, &intent, &view, now)
                        | sources.hosts.follow(&nodes, &intent, &view)
                });
                seen = view;
            }
            is_stored |= member.is_none();
            drop(member);
            if !is_stored && next_write <= Instant::now() {
                let _writing = self.lock().await;
                is_stored = self
                    .save()
                    .inspect_err(|error| warn!(%error, "cannot store the bans of other nodes"))
                    .is_ok();
                next_write = Instant::now() + STORE_INTERVAL;
            }
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                () = tokio::time::sleep_until(next_write), if !is_stored => {}
            }
        }
    }
}
