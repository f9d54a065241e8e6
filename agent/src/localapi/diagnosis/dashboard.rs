//! Gives the dashboard and the metrics what the other routes of the local API show, and lets `overlayctl dashboard` reach them.

mod documents;
mod reading;

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use axum::Extension;
use axum::http::request::Parts;
use axum::http::{Request, header};
use overlay_api::{ApiError, DASHBOARD_PROTOCOL, Dashboard, ErrorCode};
use overlay_core::diagnosis::dashboard::{STEP, Survey};
use overlayd_cluster::limits::connections::PermitHolder;
use overlayd_kernel::clock;
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpListener;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::status;
use crate::diagnosis::dashboard::meter::Meter;
use crate::diagnosis::dashboard::{Document, Server};
use crate::diagnosis::metrics;
use crate::error::internal;
use crate::localapi::Context;
use crate::localapi::cluster::nodes;
use crate::localapi::consistency::Synced;

/// How long a document waits for the other nodes. Later answers get into the next one.
const ROUND_WAIT: Duration = Duration::from_millis(500);

pub(crate) async fn address(context: Context) -> Result<Dashboard, ApiError> {
    let url = context.config.dashboard_listen.map(|listen| {
        let own = context.member().ok().map(|member| member.address.borrow().addresses.listen);
        let own = own.filter(|own| own.is_ipv4() || listen.is_ipv6()).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let ip = if listen.ip().is_unspecified() { own } else { listen.ip() };
        format!("http://{}/", SocketAddr::new(ip, listen.port()))
    });
    Ok(Dashboard { url })
}

pub(crate) async fn connect(
    (Extension(server), head): (Extension<Arc<Server>>, Parts),
) -> Result<&'static str, ApiError> {
    if head.headers.get(header::UPGRADE).is_none_or(|protocol| protocol != DASHBOARD_PROTOCOL) {
        let error = ApiError::new(
            ErrorCode::Invalid,
            format!("the header `Upgrade: {DASHBOARD_PROTOCOL}` is missing"),
        );
        return Err(error.hint("run `overlayctl dashboard`"));
    }
    tokio::spawn(async move {
        if let Ok(stream) = hyper::upgrade::on(Request::from_parts(head, ())).await {
            server.serve(stream, PermitHolder::User(0)).await;
        }
    });
    Ok(DASHBOARD_PROTOCOL)
}

/// Begins to keep this node's history, and serves the clients of `listener`.
pub(crate) fn start(context: &Context, listener: Option<TcpListener>) -> Arc<Server> {
    let meter = Meter::new(Arc::clone(&context.observer), context.config.idle);
    let sources = Arc::new(Sources { context: context.clone(), meter, survey: Mutex::default() });
    tokio::spawn(Arc::clone(&sources).keep_history());
    tokio::spawn(Arc::clone(&sources).answer_peers());
    let source = Box::new(move |document| Box::pin(Arc::clone(&sources).make(document)) as _);
    let server = Server::new(Arc::clone(&context.config), source);
    if let Some(listener) = listener {
        tokio::spawn(Arc::clone(&server).listen(listener));
    }
    server
}

/// What the documents are made from.
struct Sources {
    context: Context,
    meter: Meter,
    survey: Mutex<Survey>,
}

impl Sources {
    async fn make(self: Arc<Self>, document: Document) -> Result<Vec<u8>, ApiError> {
        let context = self.context.clone();
        let made = match document {
            Document::Metrics => {
                let status = status::status(context).await?;
                spawn_blocking(move || Ok(metrics::encode(&reading::take(&self, &status)?)?.into_bytes()))
            }
            Document::Overview => {
                self.ask_nodes().await;
                // The managers are not asked: the page must work without them.
                let nodes =
                    nodes::list(Extension(Synced { context, raft_status: None })).await.unwrap_or_default();
                spawn_blocking(move || documents::overview(&self, &nodes))
            }
            Document::Paths => spawn_blocking(move || documents::paths(&self)),
            Document::Endpoints => spawn_blocking(move || documents::endpoints(&self.context)),
        };
        made.await.map_err(internal)?.map_err(internal)
    }

    /// Asks the nodes whose turn it is for their reports. Nothing else asks them, so nobody does while no page is open.
    async fn ask_nodes(self: &Arc<Self>) {
        let Ok(member) = self.context.member() else { return };
        let due = self.survey().begin_round(clock::since_boot(), (*member.snapshot().alive).clone());
        let intent = member.intent();
        let ask = |node| {
            let (sources, member) = (Arc::clone(self), member.clone());
            let node = intent.nodes.get(node)?.clone();
            Some(tokio::spawn(async move {
                let id = node.id;
                let answer = if id == member.node {
                    let sources = Arc::clone(&sources);
                    let report = spawn_blocking(move || sources.meter.report(&sources.context.state())).await;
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
        let mut state = self.context.state.clone();
        loop {
            if let Ok(member) = self.context.member() {
                // The state has the membership. With a strong reference, neither would ever be dropped, nor the store closed.
                let sources = Arc::downgrade(&self);
                let report = move || {
                    let sources = sources.upgrade().context("its agent is stopping")?;
                    sources.meter.report(&sources.context.state())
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
                sources.meter.record(&sources.context.state())
            });
            if let Err(error) = recorded.await.map_err(anyhow::Error::new).flatten() {
                tracing::debug!("cannot read the counters of services: {error:#}");
            }
        }
    }

    fn survey(&self) -> MutexGuard<'_, Survey> {
        self.survey.lock()
    }
}
