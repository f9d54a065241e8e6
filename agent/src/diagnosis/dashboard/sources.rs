//! What the documents are made from: this node's state, its history, and the reports of the other nodes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures_util::future::BoxFuture;
use overlay_api::model::Service;
use overlay_api::{ApiError, BackendRow, EndpointRow, NodeRow, Status};
use overlay_core::cluster::intent::Intent;
use overlay_core::config::Config;
use overlay_core::diagnosis::dashboard::{STEP, Survey};
use overlayd_cluster::store::Store;
use overlayd_kernel::clock;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::journal::JournalKeeper;
use super::meter::Meter;
use crate::datapath::events::Events;
use crate::diagnosis::connections::Connections;
use crate::node::state::{AgentState, MemberHandle};

/// How long a document waits for the other nodes. Later answers get into the next one.
const ROUND_WAIT: Duration = Duration::from_millis(500);

/// What the local API shows. The page and the metrics show the same, so that they agree with `overlayctl`.
pub(crate) trait LocalViews: Send + Sync {
    fn status(&self) -> BoxFuture<'_, Result<Status, ApiError>>;

    /// The nodes, without their findings. The managers are not asked: the page must work without them.
    fn nodes(&self, member: &MemberHandle) -> Vec<NodeRow>;

    fn endpoints(&self, member: &MemberHandle) -> Vec<EndpointRow>;

    fn backends(&self, intent: &Intent, endpoints: &[EndpointRow], service: &Service) -> Vec<BackendRow>;
}

/// What the documents are made from.
pub(crate) struct Sources {
    pub(super) config: Arc<Config>,
    pub(super) store: Store,
    pub(super) connections: Arc<Connections>,
    pub(super) events: Arc<Events>,
    pub(super) journal: JournalKeeper,
    pub(super) views: Box<dyn LocalViews>,
    pub(super) meter: Meter,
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
        views: Box<dyn LocalViews>,
    ) -> Self {
        let meter = Meter::new(Arc::clone(&connections), config.idle);
        let journal = JournalKeeper::open(Arc::clone(&config), store.clone(), Arc::clone(&events));
        Self { config, store, connections, events, journal, views, meter, state, survey: Mutex::default() }
    }

    /// Begins to keep the history, and to answer the dashboards of other nodes.
    pub(super) fn start(self) -> Arc<Self> {
        let sources = Arc::new(self);
        tokio::spawn(Arc::clone(&sources).keep_history());
        tokio::spawn(Arc::clone(&sources).answer_peers());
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
            let (sources, member) = (Arc::clone(self), member.clone());
            let node = intent.nodes.get(node)?.clone();
            Some(tokio::spawn(async move {
                let id = node.id;
                let answer = if id == member.node {
                    let sources = Arc::clone(&sources);
                    let report = spawn_blocking(move || sources.meter.report(&sources.state())).await;
                    report.map_err(anyhow::Error::new).flatten().map_err(|error| format!("{error:#}"))
                } else {
                    member.peers.report(node).await
                };
                sources.survey().record(clock::since_boot(), id, answer);
            }))
        };
        drop(timeout(ROUND_WAIT, futures_util::future::join_all(due.iter().filter_map(ask))).await);
    }

    /// Lets each membership answer the dashboards of other nodes.
    async fn answer_peers(self: Arc<Self>) {
        let mut state = self.state.clone();
        loop {
            if let Some(member) = self.member() {
                // The state has the membership. With a strong reference, neither would ever be dropped, nor the store closed.
                let sources = Arc::downgrade(&self);
                let report = move || {
                    let sources = sources.upgrade().context("its agent is stopping")?;
                    sources.meter.report(&sources.state())
                };
                member.report.get_or_init(|| Box::new(report));
            }
            if state.changed().await.is_err() {
                return;
            }
        }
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
