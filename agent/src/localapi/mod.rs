//! The local API, which `overlayctl` and plugins use: HTTP with JSON bodies on a Unix socket. The types of requests and
//! answers are in [`overlay_api`]. This module translates them for the event loop and the managers, and decides
//! nothing itself.

mod audit;
mod cluster;
mod consistency;
mod containers;
mod diagnosis;
mod earlier_clients;
mod level;
mod services;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use axum::Router;
use axum::body::Bytes as Body;
use axum::extract::DefaultBodyLimit;
use axum::http::{StatusCode, Uri, header};
use axum::middleware::{from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use nix::unistd::{Gid, Group};
use overlay_api::text::Hinted;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::intent::Intent;
use overlay_core::config::Config;
use overlayd_cluster::identity::Identity;
use overlayd_cluster::listen;
use overlayd_cluster::peers::Examine;
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::bpf::Observer;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixListener;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::datapath::encryption::Readiness;
use crate::datapath::events::Events;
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
    observer: Arc<Observer>,
    examine: Examine,
    events: Arc<Events>,
    readiness: Arc<Readiness>,
    /// Locked by the one request that may ask for grants at a time. It also holds when the managers last failed to
    /// answer such a request, and the error.
    grant_lock: Arc<Mutex<Option<(Instant, ApiError)>>>,
    /// Locked while this node creates or joins a cluster.
    entering: Arc<Mutex<()>>,
    /// Why this node has not joined by itself, if its settings ask for that.
    first_join: watch::Sender<Option<String>>,
    /// Whether the agent stops. Then a response that streams must end, because the agent waits for it.
    stopping: watch::Sender<bool>,
}

/// The result of a handler: a JSON value or an error.
pub(crate) type ApiResult<T> = Result<Json<T>, ErrorResponse>;

/// A value that is sent as JSON.
pub(crate) struct Json<T>(T);

impl<T: Serialize> IntoResponse for Json<T> {
    fn into_response(self) -> Response {
        respond(StatusCode::OK, &self.0)
    }
}

/// An [`ApiError`] that is sent as the response.
pub(crate) struct ErrorResponse(ApiError);

impl<E: Into<ApiError>> From<E> for ErrorResponse {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        let status =
            StatusCode::from_u16(self.0.code.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        respond(status, &self.0)
    }
}

fn respond<T: Serialize>(status: StatusCode, value: &T) -> Response {
    match serde_json::to_vec(value) {
        Ok(body) => (status, [(header::CONTENT_TYPE, "application/json")], body).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

/// Parses a request's body. An empty body stands for `{}`. A field that this version does not know is an error, or the user's
/// wish would be ignored.
fn parse<T: DeserializeOwned>(body: &Body) -> Result<T, ApiError> {
    let body = if body.is_empty() { b"{}".as_slice() } else { body.as_ref() };
    let invalid = |error: &dyn std::fmt::Display| {
        ApiError::new(ErrorCode::Invalid, format!("the request's body is invalid for this path: {error}"))
            .hint("use the overlayctl of the agent's version; /usr/share/doc/overlayd/openapi.json describes the bodies")
    };
    let (mut json, mut unknown) = (serde_json::Deserializer::from_slice(body), None);
    let request = serde_ignored::deserialize(&mut json, |path| {
        unknown.get_or_insert_with(|| path.to_string());
    });
    let request =
        request.and_then(|request| json.end().map(|()| request)).map_err(|error| invalid(&error))?;
    match unknown {
        Some(field) => Err(invalid(&format!("unknown field `{field}`"))),
        None => Ok(request),
    }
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
        self.state().member.clone().ok_or_else(not_member)
    }
}

/// The server of the local API.
pub struct LocalApi {
    listener: UnixListener,
    socket: PathBuf,
    examine: Examine,
    dashboard: Option<tokio::net::TcpListener>,
}

impl LocalApi {
    /// Binds the socket with mode 0660, so that only root and the members of `group` can connect. The socket of an
    /// agent that is gone is replaced.
    ///
    /// # Errors
    /// Another agent answers on the socket, the path cannot be used, or the group does not exist.
    pub fn bind(socket: &Path, group: Option<&str>, examine: Examine) -> anyhow::Result<Self> {
        let group = group.map(group_id).transpose()?;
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
        Ok(Self { listener, socket: socket.to_owned(), examine, dashboard: None })
    }

    /// Also serves the dashboard and the metrics on this port.
    #[must_use]
    pub fn with_dashboard(self, dashboard: Option<tokio::net::TcpListener>) -> Self {
        Self { dashboard, ..self }
    }

    /// Serves requests until `stop` completes.
    pub async fn serve(
        self,
        config: Arc<Config>,
        store: Store,
        state: watch::Receiver<Arc<AgentState>>,
        requests: mpsc::Sender<Request>,
        (observer, events, readiness): (Arc<Observer>, Arc<Events>, Arc<Readiness>),
        stop: impl Future<Output = ()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let (grant_lock, entering, first_join, stopping) = Default::default();
        let context = Context {
            config,
            store,
            state,
            requests,
            observer,
            examine: self.examine,
            events,
            readiness,
            grant_lock,
            entering,
            first_join,
            stopping,
        };
        let stopping = context.stopping.clone();
        let stop = async move {
            stop.await;
            stopping.send_replace(true);
        };
        tokio::spawn(cluster::first_join::run(context.clone()));
        let dashboard = diagnosis::dashboard::start(&context, self.dashboard);
        let router = router(context).layer(axum::Extension(dashboard));
        axum::serve(self.listener, router.into_make_service_with_connect_info::<audit::Caller>())
            .with_graceful_shutdown(stop)
            .await
            .context("the local API failed")?;
        std::fs::remove_file(&self.socket).with_context(|| format!("cannot remove {}", self.socket.display()))
    }
}

/// The doc comment of each handler is its description in `docs/reference/openapi.json`.
fn router(context: Context) -> Router {
    let service_routes = Router::new()
        .route("/v1/services", get(services::manage::list).post(services::manage::create))
        .route(
            "/v1/services/{reference}",
            get(services::manage::inspect).post(services::manage::update).delete(services::manage::remove),
        )
        .route_layer(from_fn(earlier_clients::adapt));
    let flow_routes = Router::new()
        .route("/v1/flows", post(diagnosis::flows::list))
        .route_layer(from_fn(earlier_clients::adapt));
    let intent_routes = Router::new()
        .route("/v1/cluster/ca", get(cluster::rotation::ca).post(cluster::rotation::rotate_ca))
        .route("/v1/cluster/key", get(cluster::rotation::key).post(cluster::rotation::rotate_key))
        .route("/v1/cluster/encryption", get(cluster::encryption::progress).post(cluster::encryption::change))
        .route("/v1/nodes", get(cluster::nodes::list))
        .route(
            "/v1/nodes/{reference}",
            get(cluster::nodes::inspect).post(cluster::nodes::update).delete(cluster::nodes::remove),
        )
        .route("/v1/nodes/{reference}/role", post(cluster::nodes::set_role))
        .route("/v1/networks", get(containers::networks::list).post(containers::networks::create))
        .route(
            "/v1/networks/{reference}",
            get(containers::networks::inspect).delete(containers::networks::remove),
        )
        .route("/v1/networks/{reference}/remove-unused", post(containers::networks::remove_unused))
        .merge(service_routes)
        .route_layer(from_fn_with_state(context.clone(), consistency::sync_before_read));
    Router::new()
        .route("/v1/status", get(diagnosis::status::status))
        .route("/v1/doctor", post(diagnosis::doctor::examine))
        .route("/v1/cluster/init", post(cluster::membership::init))
        .route("/v1/cluster/join", post(cluster::membership::join))
        .route("/v1/cluster/check-init", post(cluster::membership_check::init))
        .route("/v1/cluster/check-join", post(cluster::membership_check::join))
        .route("/v1/cluster/leave", post(cluster::membership::leave))
        .route("/v1/cluster/join-token", post(cluster::managers::join_token))
        .route("/v1/cluster/backup", get(cluster::managers::backup))
        .route("/v1/cluster/restore", post(cluster::recovery::restore))
        .route("/v1/cluster/set-address", post(cluster::set_address::set))
        .route("/v1/cluster/update", post(cluster::settings::update))
        .route("/v1/endpoints", get(containers::endpoints::list).post(containers::endpoints::attach))
        .route(
            "/v1/endpoints/{reference}",
            get(containers::endpoints::inspect)
                .post(containers::endpoints::update)
                .delete(containers::endpoints::detach),
        )
        .route("/v1/endpoints/{reference}/capture", post(diagnosis::capture::stream))
        .route("/v1/endpoints/{reference}/interface", get(containers::endpoints::interface))
        .route("/v1/local/address", post(cluster::addresses::find))
        .route("/v1/local/endpoints", get(containers::endpoints::list_local))
        .route("/v1/local/networks", get(containers::networks::list_local))
        .route("/v1/local/prepare-shutdown", post(cluster::nodes::prepare_shutdown))
        .route("/v1/local/rotate-key", post(cluster::encryption::rotate_key))
        .route("/v1/backends/{reference}", post(services::manage::drain))
        .route("/v1/confirm", post(services::manage::confirm))
        .route("/v1/stats", get(diagnosis::stats::all))
        .route("/v1/stats/{reference}", get(diagnosis::stats::one))
        .route("/v1/dashboard", get(diagnosis::dashboard::address))
        .route("/v1/dashboard/connection", get(diagnosis::dashboard::connect))
        .route("/v1/trace", post(diagnosis::events::trace))
        .route("/v1/events", post(diagnosis::events::stream))
        .merge(flow_routes)
        .route("/v1/flows/flush", post(diagnosis::flows::flush))
        .merge(intent_routes)
        .route_layer(from_fn_with_state(context.clone(), level::tell_of_rise))
        // Its response has the warning of a rise, also in a dry run.
        .route("/v1/apply", post(services::manifests::apply))
        // The audit log reads the bodies first, and limits their size.
        .layer(DefaultBodyLimit::disable())
        .fallback(no_such_path)
        .method_not_allowed_fallback(no_such_path)
        .layer(from_fn(audit::log))
        .with_state(context)
}

fn group_id(name: &str) -> anyhow::Result<Gid> {
    let group = Group::from_name(name).with_context(|| format!("cannot look up the group {name:?}"))?;
    let no_such_group = || {
        Hinted::new(
            format!("the group {name:?} of the setting socket_group does not exist"),
            format!(
                "create it with `groupadd --system {name}`, or remove socket_group, so that only root can connect"
            ),
        )
    };
    Ok(group.ok_or_else(no_such_group)?.gid)
}

async fn no_such_path(method: axum::http::Method, uri: Uri) -> ErrorResponse {
    let error =
        ApiError::new(ErrorCode::NotFound, format!("the local API has no path {method} {}", uri.path()));
    ErrorResponse(error.hint(
        "use the overlayctl of the agent's version; /usr/share/doc/overlayd/openapi.json lists the paths",
    ))
}
