//! Serves clients that replace containers on several hosts. The agent only tells what it knows, and starts no container.

use std::time::Duration;

use overlay_api::model::{Node, Publish};
use overlay_api::{
    ApiError, EndpointSockets, EndpointsConfirm, EndpointsConfirmed, ErrorCode, LockAction, LockRequest,
    LockResponse, UnconfirmedNode,
};
use overlay_core::cluster::intent::Command;
use overlay_core::diagnosis::doctor::NO_AGREEMENT_HINT;
use overlay_core::projects::{after_former_client, busy};
use overlayd_cluster::peers::table::{KNOWS_ENDPOINTS, LOCK};
use overlayd_kernel::{clock, netns};
use tokio::time::{Instant, timeout_at};

use super::{endpoints, ports};
use crate::error::{internal, not_local};
use crate::localapi::Context;
use crate::node::state::MemberHandle;

/// A slow leader must not delay the renewal of a lock for longer than this.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn check_ports(context: Context, publish: Vec<Publish>) -> Result<Vec<String>, ApiError> {
    ports::check_ingress_ports(&context.member()?, &publish).await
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
        match answer {
            Ok(true) => {}
            Ok(false) => {
                confirmed
                    .missing
                    .push(UnconfirmedNode { hostname, cause: "it has not heard yet".to_owned() });
            }
            Err(error) => confirmed.missing.push(UnconfirmedNode { hostname, cause: error.to_string() }),
        }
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
    let (node, at) = (member.node, clock::unix_seconds());
    let change = busy::after_request(member.intent().projects_on(node), request, at);
    let changes = [change.map(|it| (node, it)), after_former_client(&member.intent(), request)];
    let deadline = Instant::now() + ANNOUNCE_TIMEOUT;
    for (node, change) in changes.into_iter().flatten() {
        drop(timeout_at(deadline, member.log.propose(Command::UpdateNode { node, change, at })).await);
    }
}

/// The nodes with a live agent, this one included.
fn live_nodes(member: &MemberHandle) -> Vec<Node> {
    let alive = &member.snapshot().alive;
    let is_alive = |node: &&Node| node.id == member.node || alive.contains(&node.id);
    member.intent().nodes.values().filter(is_alive).cloned().collect()
}
