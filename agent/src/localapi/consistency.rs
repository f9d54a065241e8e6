//! Linearizable reads: an answer contains every change that was confirmed to anybody before the request. If the
//! managers cannot be asked, the answer contains what this node knew last, and says so in a header.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderName, HeaderValue, Method};
use axum::middleware::Next;
use axum::response::Response;
use overlay_api::{ApiError, ErrorCode, STALE_HEADER};
use overlay_core::cluster::intent::{Command, Intent, IntentError};
use overlay_core::cluster::model::Node;
use overlayd_cluster::peers::RaftGroupStatus;

use super::Context;
use crate::node::state::MemberHandle;

/// The time that a request waits until this node has received an intent that a manager already has.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The context of a request that has passed [`sync_before_read`].
#[derive(Clone)]
pub(super) struct Synced {
    pub(super) context: Context,
    /// The state of the managers' Raft group, if the managers could be asked.
    pub(super) raft_status: Option<RaftGroupStatus>,
}

/// Updates this node's replica of the intent before a request that reads it.
pub(super) async fn sync_before_read(
    State(context): State<Context>,
    mut request: Request,
    next: Next,
) -> Response {
    let (raft_status, cause) = match context.member() {
        Ok(member) if *request.method() == Method::GET => match sync_replica(&member).await {
            Ok(raft_status) => (Some(raft_status), None),
            Err(ApiError { error, .. }) => match member.lag() {
                Some(lag) => (None, Some(format!("{error}; {}", lag.warning()))),
                None => (None, Some(error)),
            },
        },
        // The managers check changes themselves, and a node without a cluster has no intent to read.
        _ => (None, None),
    };
    request.extensions_mut().insert(Synced { context, raft_status });
    let mut response = next.run(request).await;
    if let Some(cause) = cause {
        // Control characters such as line breaks are the only bytes that a header cannot contain.
        let value = HeaderValue::from_bytes(cause.replace(char::is_control, " ").as_bytes());
        let value = value.unwrap_or(HeaderValue::from_static("the managers cannot be asked"));
        response.headers_mut().insert(HeaderName::from_static(STALE_HEADER), value);
    }
    response
}

/// Updates this node's replica of the intent. Changes call it, too, before they look up what they name.
///
/// # Errors
/// The managers cannot be asked, or their latest changes have not arrived here.
pub(super) async fn sync_replica(member: &MemberHandle) -> Result<RaftGroupStatus, ApiError> {
    let raft_status = member.log.read().await?;
    if member.intent().version < raft_status.version {
        let error = "the managers' latest changes have not arrived here yet";
        return Err(ApiError::new(ErrorCode::Unavailable, error)
            .hint("`overlayctl status` shows whether a manager is reached; try again"));
    }
    Ok(raft_status)
}

/// Updates the replica, and then calls `find` with the intent.
///
/// # Errors
/// `find` finds nothing, or the errors of [`sync_replica`].
pub(super) async fn find_latest<T, E: Into<ApiError>>(
    member: &MemberHandle,
    find: impl Fn(&Intent) -> Result<T, E>,
) -> Result<T, ApiError> {
    sync_replica(member).await?;
    find(&member.intent()).map_err(Into::into)
}

/// Calls `find` with the local replica. Only if it finds nothing, the replica is updated and `find` is called again.
///
/// # Errors
/// As [`find_latest`].
pub(super) async fn find_local_first<T, E: Into<ApiError>>(
    member: &MemberHandle,
    find: impl Fn(&Intent) -> Result<T, E>,
) -> Result<T, ApiError> {
    if let Ok(found) = find(&member.intent()) {
        return Ok(found);
    }
    find_latest(member, find).await
}

/// Finds the node that a user has named. `self` stands for this node, unless a host has that name.
///
/// # Errors
/// No node or several nodes match.
pub(super) fn find_node<'a>(
    intent: &'a Intent,
    member: &MemberHandle,
    reference: &str,
) -> Result<&'a Node, IntentError> {
    intent
        .node(reference)
        .or_else(|error| intent.nodes.get(&member.node).filter(|_| reference == "self").ok_or(error))
}

/// Checks that constraints let this node propose a command. The managers' refusal would not name the constraint.
///
/// # Errors
/// This node is a worker, and does not meet a constraint.
pub(super) fn check_own_command(member: &MemberHandle, command: &Command) -> Result<(), ApiError> {
    let intent = member.intent();
    if !intent.is_manager(member.node) {
        intent.check_within_constraints(member.node, command)?;
    }
    Ok(())
}

/// Waits until `condition` is true for the intent on this node, or until a timeout.
pub(super) async fn wait_for_intent(member: &MemberHandle, condition: impl Fn(&Intent) -> bool) {
    let mut watch = member.log.watch();
    // The caller checks the intent in either case. If the manager is unreachable, only time is lost.
    drop(
        tokio::time::timeout(RECEIVE_TIMEOUT, watch.wait_for(|intent: &Arc<Intent>| condition(intent))).await,
    );
}
