//! Serves clients that replace containers on several hosts. The agent only tells what it knows, and starts no container.

use std::time::Duration;

use overlay_api::model::Publish;
use overlay_api::{
    ApiError, EndpointSockets, EndpointsConfirm, EndpointsConfirmed, ErrorCode, IntentVersion, LockAction,
    LockRequest, LockResponse, UnconfirmedNode,
};
use overlay_core::cluster::intent::Command;
use overlay_core::cluster::model::Node;
use overlay_core::diagnosis::doctor::NO_AGREEMENT_HINT;
use overlay_core::projects::busy;
use overlayd_cluster::peers::table::{KNOWS_ENDPOINTS, LOCK};
use overlayd_kernel::{clock, netns};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{endpoints, ports};
use crate::datapath::firewall;
use crate::error::{internal, not_local};
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;

/// A slow leader must not delay the renewal of a lock for longer than this.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn list_projects(context: Context) -> Result<Value, ApiError> {
    Ok(json!(context.member()?.intent().table_of_projects()))
}

pub(crate) async fn change_project(
    context: Context,
    project: String,
    change: Value,
) -> Result<IntentVersion, ApiError> {
    let invalid = |cause: String| {
        ApiError::new(ErrorCode::Invalid, cause).hint("use the overlayctl of the agent's release")
    };
    if project.contains('.') {
        return Err(invalid(format!("{project:?} is no name of a Compose project")));
    }
    let change = serde_json::from_value(change)
        .map_err(|error| invalid(format!("this is no change of a project: {error}")))?;
    let member = context.member()?;
    member.log.propose(Command::ChangeProject { project, change }).await?;
    Ok(IntentVersion { version: consistency::sync_replica(&member).await?.version })
}

pub(crate) async fn check_ports(context: Context, publish: Vec<Publish>) -> Result<Vec<String>, ApiError> {
    ports::check_ingress_ports(&context.member()?, &publish).await
}

pub(crate) async fn check_firewalls(
    context: Context,
    publish: Vec<Publish>,
) -> Result<Vec<String>, ApiError> {
    firewall::review(&context.member()?, publish).await
}

pub(crate) async fn sockets(context: Context, reference: String) -> Result<EndpointSockets, ApiError> {
    let state = context.state();
    let (_, endpoint) = endpoints::resolve(&state, &context.member()?, &reference)?;
    let attachment = state.attachments.get(&endpoint.id).ok_or_else(|| not_local(endpoint.id))?;
    netns::run_in(&attachment.netns, || Ok(overlayd_kernel::ports::open_ports()?)).await.map_err(internal)
}

pub(crate) async fn confirm(
    context: Context,
    mut request: EndpointsConfirm,
) -> Result<EndpointsConfirmed, ApiError> {
    request.endpoints.sort_unstable();
    request.endpoints.dedup();
    if request.endpoints.len() > EndpointsConfirm::MAX {
        let error = format!("a request can name at most {} endpoints", EndpointsConfirm::MAX);
        return Err(ApiError::new(ErrorCode::Invalid, error).hint("send several requests"));
    }
    let member = context.member()?;
    let answers = member.peers.ask_each(live_nodes(&member), KNOWS_ENDPOINTS, &request).await;
    let mut confirmed = EndpointsConfirmed::default();
    for (Node { hostname, .. }, answer) in answers {
        let cause = match answer {
            Ok(true) => continue,
            Ok(false) => "it has not heard yet".to_owned(),
            Err(error) => error.to_string(),
        };
        confirmed.missing.push(UnconfirmedNode { hostname, cause });
    }
    Ok(confirmed)
}

pub(crate) async fn change_lock(context: Context, request: LockRequest) -> Result<LockResponse, ApiError> {
    let member = context.member()?;
    if !member.intent().is_manager(member.node) {
        return Err(ApiError::new(ErrorCode::Forbidden, "a worker cannot take a lock").hint("ask a manager"));
    }
    let mut managers = live_nodes(&member);
    managers.retain(|node| node.manager);
    let answers = member.peers.ask_each(managers.clone(), LOCK, &request).await;
    // Any two majorities have a manager in common.
    let answered = answers.iter().filter(|(_, answer)| answer.is_ok());
    let has_majority = answered.count() * 2 > member.intent().managers().count();
    let mut response = LockResponse::default();
    response.held_by = answers.into_iter().find_map(|(_, answer)| answer.ok()?);
    if request.action == LockAction::Take && (response.held_by.is_some() || !has_majority) {
        let release = LockRequest::new(request.name.clone(), request.holder.clone(), LockAction::Release);
        member.peers.ask_each(managers, LOCK, &release).await;
    }
    if !has_majority {
        return Err(ApiError::new(ErrorCode::Unavailable, "most of the managers do not answer")
            .hint(NO_AGREEMENT_HINT));
    }
    if response.held_by.is_none() {
        announce_lock(&member, &request).await;
    }
    Ok(response)
}

/// Tells all nodes that containers may come and go. If that fails, the lock still holds, and its next renewal tries again.
async fn announce_lock(member: &MemberHandle, request: &LockRequest) {
    if let Some(command) = busy::after_request(&member.intent(), member.node, request, clock::unix_seconds())
    {
        drop(timeout(ANNOUNCE_TIMEOUT, member.log.propose(command)).await);
    }
}

/// The nodes with a live agent, this one included.
fn live_nodes(member: &MemberHandle) -> Vec<Node> {
    let alive = &member.snapshot().alive;
    let is_alive = |node: &&Node| node.id == member.node || alive.contains(&node.id);
    member.intent().nodes.values().filter(is_alive).cloned().collect()
}
