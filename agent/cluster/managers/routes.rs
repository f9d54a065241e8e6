//! Starts a node's API server, with the routes that need the managers' role: propose a command, read, and watch the
//! intent.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Extension, Query, Request, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use futures_util::stream;
use overlay_api::model::{EndpointId, Level, NodeId};
use overlay_core::cluster::intent::{Command, Intent, IntentError};

use super::permissions::{is_manager, may_propose};
use super::quotas::WorkerQueues;
use super::raft::{CommandResult, ManagerRole, leader_routes, protocol_routes};
use super::{admission, recovery};
use crate::follower::IntentLog;
use crate::follower::watch_stream::StreamWriter;
use crate::identity::{Credentials, NodeCertificate};
use crate::limits::rates::{RateLimits, RejectReason};
use crate::peers::access::{Requester, Routes};
use crate::peers::body::{HttpError, decode_exact, encode};
use crate::peers::server::Shutdown;
use crate::peers::wire::{MAX_QUERY, MAX_REQUEST, PROPOSE, ProposeResponse, READ, WATCH, WatchQuery};
use crate::peers::{ListenError, Server};

/// Finds the node on which an endpoint is, if it is known.
pub type EndpointOwnerLookup = Arc<dyn Fn(EndpointId) -> Option<NodeId> + Send + Sync>;

/// Serves the API between nodes on `listen`. It answers other nodes on the routes `answers`, and managers' requests while `role`
/// runs. `log` tells which nodes are members.
///
/// # Errors
/// The port is in use.
pub async fn serve(
    listen: SocketAddr,
    log: Arc<dyn IntentLog>,
    credentials: Arc<Credentials>,
    role: ManagerRole,
    answers: Router,
    endpoint_owner: EndpointOwnerLookup,
) -> Result<Server, ListenError> {
    let limits = Arc::new(RateLimits::new("the manager API"));
    let intent = log.watch();
    let context =
        Context { log, role, limits: Arc::clone(&limits), endpoint_owner, queues: WorkerQueues::default() };
    Server::start(listen, credentials, intent, routes(&context, answers, listen.ip()), limits).await
}

/// What the handlers need.
#[derive(Clone)]
struct Context {
    log: Arc<dyn IntentLog>,
    role: ManagerRole,
    limits: Arc<RateLimits>,
    endpoint_owner: EndpointOwnerLookup,
    queues: WorkerQueues,
}

impl Context {
    fn intent(&self) -> Arc<Intent> {
        Arc::clone(&self.log.watch().borrow())
    }
}

fn routes(context: &Context, answers: Router, listen: IpAddr) -> Routes {
    let Context { log, role, limits, .. } = context.clone();
    let intent = Router::new()
        .route(PROPOSE, post(propose).layer(DefaultBodyLimit::max(MAX_REQUEST)))
        .route(READ, post(read).layer(DefaultBodyLimit::max(MAX_QUERY)))
        .route(WATCH, get(watch))
        .with_state(context.clone());
    let check = |accepts_demoted| {
        from_fn_with_state(ManagerCheck { context: context.clone(), accepts_demoted }, managers_only)
    };
    Routes {
        public: admission::join_routes(role.clone(), Arc::clone(&limits), listen).merge(recovery::routes(
            log,
            role.clone(),
            limits,
        )),
        members: answers
            .merge(intent)
            .merge(admission::renew_route(role.clone()))
            .merge(leader_routes(role.clone()).layer(check(false)))
            .merge(protocol_routes(role).layer(check(true))),
    }
}

#[derive(Clone)]
struct ManagerCheck {
    context: Context,
    /// Whether a demoted manager is accepted until the Raft group has removed it. It may be the group's leader, which
    /// must take part in its own removal.
    accepts_demoted: bool,
}

/// Rejects members that are not managers.
async fn managers_only(
    State(ManagerCheck { context, accepts_demoted }): State<ManagerCheck>,
    Extension(requester): Extension<Requester>,
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    let is_accepted = |certificate: &Arc<NodeCertificate>| {
        is_manager(&context.intent(), certificate)
            || accepts_demoted && certificate.manager && context.role.is_in_raft_group(certificate.node)
    };
    if requester.certificate.as_ref().is_some_and(is_accepted) {
        Ok(next.run(request).await)
    } else {
        let cause = "only managers may do this".to_owned();
        Err(requester.reject(&context.limits, RejectReason::NotManager, cause))
    }
}

async fn propose(
    State(context): State<Context>,
    Extension(requester): Extension<Requester>,
    body: Bytes,
) -> Result<Response, HttpError> {
    let command: Command = decode_exact(&body)?;
    let intent = context.intent();
    let is_allowed = |certificate: &&NodeCertificate| {
        may_propose(&intent, certificate, &command, &*context.endpoint_owner)
    };
    let Some(certificate) = requester.certificate.as_deref().filter(is_allowed) else {
        let cause = "this node is a worker, and may only change what is its own".to_owned();
        return Err(requester.reject(&context.limits, RejectReason::CommandNotAllowed, cause));
    };
    let described =
        if let Command::PutNode(node) = &command { intent.check_description(node) } else { Ok(()) };
    let CommandResult { version, outcome } = match described {
        Err(refusal) => CommandResult { version: intent.version, outcome: Err(refusal) },
        Ok(()) if command.has_quota() && !is_manager(&intent, certificate) => {
            context.queues.propose(context.role, certificate.node, command).await?
        }
        Ok(()) => context.role.propose(&command).await?,
    };
    if let Err(IntentError::Limit { cause, hint }) = &outcome {
        let rejection =
            requester.reject(&context.limits, RejectReason::OverLimit, format!("{cause}: {hint}"));
        // Earlier versions cannot decode this error, but show the text of a rejection.
        if intent.nodes.get(&certificate.node).is_none_or(|it| Level::of_version(&it.version) < Level::FOURTH)
        {
            return Err(rejection);
        }
    }
    encode(&outcome.map(|reply| ProposeResponse { version, reply }))
}

async fn read(State(context): State<Context>) -> Result<Response, HttpError> {
    encode(&context.role.read().await?)
}

async fn watch(
    State(context): State<Context>,
    Extension(requester): Extension<Requester>,
    Extension(mut shutdown): Extension<Shutdown>,
    Query(WatchQuery { held }): Query<WatchQuery>,
) -> Result<Response, HttpError> {
    let node = requester.node().ok_or((StatusCode::FORBIDDEN, "only members may follow".to_owned()))?;
    let published = context.role.running()?.published;
    let writer = StreamWriter::new(published, context.role.majority(), node, held);
    let role = context.role;
    let end = Box::pin(async move {
        tokio::select! {
            () = shutdown.started() => {}
            // The follower then looks for a manager that may know more.
            () = role.lost_majority() => {}
        }
    });
    let lines = stream::unfold((writer, end), |(mut writer, mut end)| async move {
        let lines = tokio::select! {
            () = &mut end => return None,
            lines = writer.next() => lines?,
        };
        Some((Ok::<_, std::convert::Infallible>(lines), (writer, end)))
    });
    Ok(([(CONTENT_TYPE, "application/jsonl")], Body::from_stream(lines)).into_response())
}
