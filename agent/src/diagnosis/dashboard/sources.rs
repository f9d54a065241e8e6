//! What the documents are made from: this node's state, its history, and the reports of the other nodes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use overlay_api::{ApiError, BackendRow, EndpointRow, NodeRow, Status};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Service;
use overlay_core::config::Config;
use overlay_core::diagnosis::dashboard::{STEP, Survey};
use overlayd_cluster::peers::table::REPORT;
use overlayd_cluster::store::Store;
use overlayd_kernel::clock;
use overlayd_kernel::process::tasks;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::journal::JournalKeeper;
use super::meter::Meter;
use crate::datapath::connections::Connections;
use crate::datapath::events::Events;
use crate::node::state::{AgentState, MemberHandle};

/// How long a document waits for the other nodes. Later answers get into the next one.
const ROUND_WAIT: Duration = Duration::from_millis(500);

/// What the local API shows. The page and the metrics show the same, so that they agree with `overlayctl`.
pub(crate) trait LocalViews: Send + Sync {
    fn status(&self) -> BoxFuture<'_, Result<Status, ApiError>>;

    /// The nodes, without their findings. The managers are not asked: the page must work without them.
    fn nodes(&self, member: &MemberHandle) -> Vec<NodeRow>;

    fn endpoints(&self, member: &MemberHandle) -> Vec<EndpointRow>;

    fn backends(
        &self,
        intent: &Intent,
        view: &View,
        endpoints: &[EndpointRow],
        service: &Service,
    ) -> Vec<BackendRow>;
}

/// The data sources of the dashboard's documents.
pub(crate) struct Sources {
    pub(super) config: Arc<Config>,
    pub(super) store: Store,
    pub(super) connections: Arc<Connections>,
    pub(super) journal: JournalKeeper,
    pub(super) views: Box<dyn LocalViews>,
    pub(super) meter: Arc<Meter>,
    state: watch::Receiver<Arc<AgentState>>,
    survey: Mutex<Survey>,
}

impl Sources {
    pub(crate) fn new(
        config: Arc<Config>,
        store: Store,
        state: watch::Receiver<Arc<AgentState>>,
        connections: Arc<Connections>,
        events: Arc<Events>,
        meter: Arc<Meter>,
        views: Box<dyn LocalViews>,
    ) -> Self {
        let journal = JournalKeeper::open(Arc::clone(&config), store.clone(), events);
        Self { config, store, connections, journal, views, meter, state, survey: Mutex::default() }
    }

    /// Begins to keep the history.
    pub(super) fn start(self) -> Arc<Self> {
        let sources = Arc::new(self);
        tasks::spawn("dashboard history", Arc::clone(&sources).keep_history());
        sources
    }

    pub(super) fn state(&self) -> Arc<AgentState> {
        Arc::clone(&self.state.borrow())
    }

    pub(super) fn member(&self) -> Option<MemberHandle> {
        self.state().member.clone()
    }

    /// Asks the nodes whose turn it is for their reports. Nothing else asks them, so nobody does while no page is open.
    pub(super) async fn ask_nodes(self: &Arc<Self>) {
        let Some(member) = self.member() else { return };
        let due = self.survey().begin_round(clock::since_boot(), (*member.snapshot().alive).clone());
        let intent = member.intent();
        let ask = |node| {
            let sources = Arc::clone(self);
            let member = member.clone();
            let node = intent.nodes.get(node)?.clone();
            Some(tasks::detach(async move {
                let answer = member.peers.ask(&node, REPORT, &()).await.map_err(|error| error.to_string());
                sources.survey().record(clock::since_boot(), node.id, answer);
            }))
        };
        drop(timeout(ROUND_WAIT, futures_util::future::join_all(due.iter().filter_map(ask))).await);
    }

    async fn keep_history(self: Arc<Self>) {
        let mut tick = interval(STEP);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let sources = Arc::clone(&self);
            let recorded = spawn_blocking(move || {
                sources.survey().expire(clock::since_boot());
                sources.journal.update_if_due(&sources.state());
                sources.meter.record(&sources.state())
            });
            if let Err(error) = recorded.await.map_err(anyhow::Error::new).flatten() {
                tracing::debug!("cannot read the counters of services: {error:#}");
            }
        }
    }

    pub(super) fn survey(&self) -> MutexGuard<'_, Survey> {
        self.survey.lock()
    }
}
