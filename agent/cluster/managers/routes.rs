//! Starts a node's API server, with the routes that need the managers' role: propose a command, read, and watch the
//! intent.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use futures_util::stream;
use overlay_api::ApiError;
use overlay_api::model::{EndpointId, NodeId};
use overlay_core::cluster::intent::{Command, IntentError};

use super::admission::JoinContext;
use super::permissions::may_propose;
use super::quotas::WorkerQueues;
use super::raft::{self, CommandResult, ManagerRole};
use super::{admission, recovery};
use crate::follower::IntentLog;
use crate::follower::watch_stream::StreamWriter;
use crate::identity::{Credentials, NodeCertificate};
use crate::limits::rates::{RateLimits, RejectReason};
use crate::peers::access::{Gate, is_manager};
use crate::peers::table::{HISTORY, PROPOSE, READ, RENEW_LATE, WATCH};
use crate::peers::wire::{ProposeResponse, WatchQuery};
use crate::peers::{AnswerError, Answers, Asker, HttpError, Server, Shutdown};

/// Finds the node on which an endpoint is, if it is known.
pub type EndpointOwnerLookup = Arc<dyn Fn(EndpointId) -> Option<NodeId> + Send + Sync>;

/// Serves the API between nodes on `listen`. It gives the agent's `answers`, and those of a manager while `role`
/// runs. `log` tells which nodes are members.
///
/// # Errors
/// The port is in use.
pub async fn serve(
    listen: SocketAddr,
    log: Arc<dyn IntentLog>,
    credentials: Arc<Credentials>,
    role: ManagerRole,
    mut answers: Answers,
    endpoint_owner: EndpointOwnerLookup,
) -> Result<Server, ApiError> {
    let limits = Arc::new(RateLimits::new("the manager API"));
    let group = role.clone();
    let gate = Gate {
        me: role.node(),
        intent: log.watch(),
        limits: Arc::clone(&limits),
        is_in_raft_group: Box::new(move |node| group.is_in_raft_group(node)),
    };
    let joining = JoinContext {
        role: role.clone(),
        credentials: Arc::clone(&credentials),
        limits: Arc::clone(&limits),
        listen: listen.ip(),
    };
    admission::add_answers(&mut answers, &joining);
    answers.add(RENEW_LATE, &joining, JoinContext::renew_late);
    recovery::add_answers(&mut answers, Arc::clone(&log), role.clone());
    raft::add_answers(&mut answers, &role);
    answers.add(READ, &role, |role, (), _| async move { Ok(role.read().await?) });
    answers.add(HISTORY, &role, |role, request, asker| async move {
        Ok(role.compare(asker.node()?.id, request).await?)
    });
    let context =
        Context { log, role: role.clone(), limits, endpoint_owner, queues: WorkerQueues::default() };
    answers.add(PROPOSE, &context, propose);
    answers.add_stream(WATCH, move |query, asker, shutdown| watch(role.clone(), &query, &asker, shutdown));
    Server::start(listen, credentials, answers, gate).await
}

/// What a proposal needs.
#[derive(Clone)]
struct Context {
    log: Arc<dyn IntentLog>,
    role: ManagerRole,
    limits: Arc<RateLimits>,
    endpoint_owner: EndpointOwnerLookup,
    queues: WorkerQueues,
}

async fn propose(
    context: Context,
    command: Command,
    asker: Asker,
) -> Result<Result<ProposeResponse, IntentError>, AnswerError> {
    let intent = Arc::clone(&context.log.watch().borrow());
    let is_allowed = |certificate: &&NodeCertificate| {
        may_propose(&intent, certificate, &command, &*context.endpoint_owner)
    };
    let Some(certificate) = asker.certificate().filter(is_allowed) else {
        let cause = "this node is a worker, and may only change what is its own".to_owned();
        return Err(asker.reject(&context.limits, RejectReason::CommandNotAllowed, cause).into());
    };
    let described = match &command {
        Command::PutNode(node) => intent.check_description(node).and_then(|()| {
            let Some(known) = intent.nodes.get(&node.id) else { return Ok(()) };
            intent.check_clear_text_of_move(known, node.addr)
        }),
        _ => Ok(()),
    };
    let CommandResult { version, outcome } = match described {
        Err(refusal) => CommandResult { version: intent.version, outcome: Err(refusal) },
        Ok(()) if command.has_quota() && !is_manager(&intent, certificate) => {
            context.queues.propose(context.role, certificate.node, command).await?
        }
        Ok(()) => context.role.propose(&command).await?,
    };
    if let Err(IntentError::Limit { cause, hint }) = &outcome {
        // This only logs the refusal. The node gets the error itself.
        drop(asker.reject(&context.limits, RejectReason::OverLimit, format!("{cause}: {hint}")));
    }
    Ok(outcome.map(|reply| ProposeResponse { version, reply }))
}

fn watch(
    role: ManagerRole,
    query: &WatchQuery,
    asker: &Asker,
    mut shutdown: Shutdown,
) -> Result<Response, HttpError> {
    let node = asker.id().ok_or((StatusCode::FORBIDDEN, "only members may follow".to_owned()))?;
    let published = role.running()?.published;
    let writer = StreamWriter::new(published, role.majority(), node, query.held);
    let end = Box::pin(async move {
        tokio::select! {
            _ = shutdown.changed() => {}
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
