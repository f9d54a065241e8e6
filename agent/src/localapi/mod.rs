//! The local API, which `overlayctl` and plugins use: HTTP with JSON bodies on a Unix socket. [`overlay_api`] declares its routes
//! and their types, `router` names the handler of each, and the wings have the handlers.

mod addresses;
mod audit;
mod audited_log;
mod bans;
mod cluster;
mod consistency;
mod containers;
mod diagnosis;
mod handler;
mod level;
mod policies;
mod router;
mod services;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use nix::unistd::{Gid, Group};
use overlay_api::text::Hinted;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::intent::Intent;
use overlay_core::config::Config;
use overlayd_cluster::identity::Identity;
use overlayd_cluster::listen;
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::process::tasks;
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::Instant;

pub use self::router::served_routes;
use crate::bans::Bans;
use crate::containers::catalog::access::docker_group;
use crate::datapath::connections::Connections;
use crate::datapath::events::Events;
use crate::diagnosis::dashboard::Meter;
use crate::diagnosis::doctor::Examine;
use crate::error::not_member;
use crate::eventloop::{Reply, Request};
use crate::node::state::{AgentState, MemberHandle};

/// The context of every handler.
#[derive(Clone)]
pub(crate) struct Context {
    config: Arc<Config>,
    store: Store,
    state: watch::Receiver<Arc<AgentState>>,
    requests: mpsc::Sender<Request>,
    connections: Arc<Connections>,
    examine: Examine,
    doctor_progress: Arc<parking_lot::Mutex<overlay_api::DoctorProgress>>,
    events: Arc<Events>,
    meter: Arc<Meter>,
    bans: Bans,
    /// Locked by the one request that may ask for grants at a time. It also holds when the managers last failed to
    /// answer such a request, and the error.
    grant_lock: Arc<Mutex<Option<(Instant, ApiError)>>>,
    visitors: Arc<containers::proxy::Visitors>,
    /// Locked while this node creates or joins a cluster.
    entering: Arc<Mutex<()>>,
    /// Why this node has not joined by itself, if its settings ask for that.
    first_join: watch::Sender<Option<String>>,
    /// Whether the agent stops. Then a response that streams must end, because the agent waits for it.
    stopping: watch::Sender<bool>,
    /// The process that has sent the request. The agent's own tasks have none.
    caller: Option<audit::Caller>,
}

impl Context {
    /// Sends a request to the event loop, and waits for its answer.
    async fn ask<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Result<T, ApiError> {
        let (reply, answer) = oneshot::channel();
        let stopping = || ApiError::new(ErrorCode::Unavailable, "the agent is stopping");
        self.requests.send(request(reply)).await.map_err(|_| stopping())?;
        answer.await.map_err(|_| stopping())?
    }

    /// Runs `change` while the membership is stopped. The node then also follows the managers at `seeds`.
    async fn restart_with<T: Send + 'static>(
        &self,
        seeds: Vec<SocketAddr>,
        change: impl FnOnce(&Store) -> Result<T, ApiError> + Send + Sync + 'static,
    ) -> Result<T, ApiError> {
        let (send, outcome) = oneshot::channel();
        let change = Box::new(move |store: &Store| drop(send.send(change(store))));
        self.ask(|reply| Request::Restart(change, seeds, reply)).await?;
        outcome.await.map_err(crate::error::internal)?
    }

    /// This node's identity, with the CAs that `intent` trusts.
    fn identity(&self, intent: &Intent) -> Result<Identity, ApiError> {
        let identity: Identity = self.store.get(Key::Identity)?.ok_or_else(not_member)?;
        let trusted = intent.cluster.as_ref().map(|cluster| cluster.trusted().collect());
        Ok(Identity { ca: trusted.unwrap_or(identity.ca), ..identity })
    }

    fn state(&self) -> Arc<AgentState> {
        Arc::clone(&self.state.borrow())
    }

    fn member(&self) -> Result<MemberHandle, ApiError> {
        let mut member = self.state().member.clone().ok_or_else(not_member)?;
        if let Some(author) = self.caller.clone() {
            member.log = Arc::new(audited_log::AuditedLog { log: member.log, author });
        }
        Ok(member)
    }
}

/// The server of the local API.
pub struct LocalApi {
    listener: UnixListener,
    socket: PathBuf,
    examine: Examine,
    /// The listener for the dashboard and the metrics.
    dashboard: Option<TcpListener>,
}

impl LocalApi {
    /// Binds the socket with mode 0660, so that only root and the members of its group can connect. The default is
    /// the group that may use Docker. The socket of an agent that is gone is replaced.
    ///
    /// # Errors
    /// Another agent answers on the socket, the path cannot be used, or the group does not exist.
    pub fn bind(config: &Config, examine: Examine, dashboard: Option<TcpListener>) -> anyhow::Result<Self> {
        let socket = config.socket.as_path();
        let group = config.socket_group.as_deref().map(group_id).transpose()?.or_else(docker_group);
        if let Some(folder) = socket.parent() {
            std::fs::create_dir_all(folder).with_context(|| format!("cannot make {}", folder.display()))?;
        }
        if std::os::unix::net::UnixStream::connect(socket).is_ok() {
            return Err(Hinted::new(
                format!("another overlayd answers on {}", socket.display()),
                "stop it first, or give this one a socket, a state directory and ports of its own",
            )
            .into());
        }
        if !listen::remove_unused_socket(socket)
            .with_context(|| format!("cannot replace {}", socket.display()))?
        {
            return Err(Hinted::new(
                format!("{} exists, and is not a socket of overlayd", socket.display()),
                "set `socket` to another path, or move this file away",
            )
            .into());
        }
        let listener =
            UnixListener::bind(socket).with_context(|| format!("cannot bind {}", socket.display()))?;
        std::os::unix::fs::chown(socket, None, group.map(Gid::as_raw))
            .with_context(|| format!("cannot set the group of {}", socket.display()))?;
        std::fs::set_permissions(socket, std::os::unix::fs::PermissionsExt::from_mode(0o660))
            .with_context(|| format!("cannot set the mode of {}", socket.display()))?;
        Ok(Self { listener, socket: socket.to_owned(), examine, dashboard })
    }

    /// Serves requests until `stop` completes.
    pub(crate) async fn serve(
        self,
        config: Arc<Config>,
        store: Store,
        state: watch::Receiver<Arc<AgentState>>,
        requests: mpsc::Sender<Request>,
        (connections, events, meter, bans): (Arc<Connections>, Arc<Events>, Arc<Meter>, Bans),
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let context = Context {
            config,
            store,
            state,
            requests,
            connections,
            examine: self.examine,
            doctor_progress: Arc::default(),
            events,
            meter,
            bans,
            grant_lock: Arc::default(),
            visitors: Arc::default(),
            entering: Arc::default(),
            first_join: watch::Sender::default(),
            stopping: watch::Sender::default(),
            caller: None,
        };
        let stopping = context.stopping.clone();
        let stop = async move {
            stop.await;
            stopping.send_replace(true);
        };
        tasks::spawn_finite("first join", cluster::first_join::run(context.clone()));
        tasks::spawn_finite("rejoin", cluster::rejoin::run(context.clone()));
        let dashboard = diagnosis::dashboard::start(&context, self.dashboard);
        let router = router::router(context).layer(axum::Extension(Arc::clone(&dashboard)));
        axum::serve(self.listener, router.into_make_service_with_connect_info::<audit::Caller>())
            .with_graceful_shutdown(stop)
            .await
            .context("the local API failed")?;
        dashboard.close().await;
        std::fs::remove_file(&self.socket).with_context(|| format!("cannot remove {}", self.socket.display()))
    }
}

fn group_id(name: &str) -> anyhow::Result<Gid> {
    let group = Group::from_name(name).with_context(|| format!("cannot look up the group {name:?}"))?;
    let no_such_group = || {
        Hinted::new(
            format!("the group {name:?} of the setting socket_group does not exist"),
            format!("create it with `groupadd --system {name}`, or remove socket_group"),
        )
    };
    Ok(group.ok_or_else(no_such_group)?.gid)
}
