//! Serves clients that replace containers on several hosts. The agent only tells what it knows, and starts no container.

use futures_util::{StreamExt as _, stream};
use overlay_api::model::{Node, Publish};
use overlay_api::{
    ApiError, EndpointSockets, EndpointsConfirm, EndpointsConfirmed, ErrorCode, LockAction, LockRequest,
    LockResponse, UnconfirmedNode,
};
use overlayd_cluster::peers::{MAX_CONCURRENT, OLDER_AGENT};
use overlayd_kernel::netns;

use super::{endpoints, ports};
use crate::datapath::events::question::{Question, ask};
use crate::error::{internal, not_local};
use crate::localapi::Context;
use crate::node::state::MemberHandle;

pub(crate) async fn check_ports(context: Context, publish: Vec<Publish>) -> Result<Vec<String>, ApiError> {
    ports::check_ingress_ports(&context.member()?, &publish).await
}

pub(crate) async fn sockets(context: Context, reference: String) -> Result<EndpointSockets, ApiError> {
    let state = context.state();
    let (_, endpoint) = endpoints::resolve(&state, &context.member()?, &reference)?;
    let attachment = state.attachments.get(&endpoint.id).ok_or_else(|| not_local(endpoint.id))?;
    netns::run_in(&attachment.netns, || Ok(overlayd_kernel::ports::open_ports())).await.map_err(internal)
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
    let mut confirmed = EndpointsConfirmed::default();
    for (Node { hostname, .. }, answer) in ask_alive(&context, &context.member()?, |_| true, request).await {
        match answer.and_then(|knows| if knows { Ok(()) } else { Err("it has not heard yet".to_owned()) }) {
            Ok(()) => {}
            Err(cause) if cause == OLDER_AGENT => confirmed.older.push(hostname),
            Err(cause) => confirmed.missing.push(UnconfirmedNode { hostname, cause }),
        }
    }
    Ok(confirmed)
}

pub(crate) async fn change_lock(context: Context, request: LockRequest) -> Result<LockResponse, ApiError> {
    let member = context.member()?;
    if !member.intent().is_manager(member.node) {
        return Err(ApiError::new(ErrorCode::Forbidden, "a worker cannot take a lock").hint("ask a manager"));
    }
    let answers = ask_alive(&context, &member, |node| node.manager, request.clone()).await;
    // Any two majorities have a manager in common. An older one keeps no locks, and no client can ask it.
    let answered =
        answers.iter().filter(|(_, answer)| answer.as_ref().err().is_none_or(|it| it == OLDER_AGENT));
    let has_majority = answered.count() * 2 > member.intent().managers().count();
    let mut response = LockResponse::default();
    response.held_by = answers.into_iter().find_map(|(_, answer)| answer.ok()?);
    if request.action == LockAction::Take && (response.held_by.is_some() || !has_majority) {
        let release = LockRequest::new(request.name, request.holder, LockAction::Release);
        ask_alive(&context, &member, |node| node.manager, release).await;
    }
    if !has_majority {
        return Err(ApiError::new(ErrorCode::Unavailable, "most of the managers do not answer")
            .hint("`overlayctl node ls` shows which ones"));
    }
    Ok(response)
}

/// Asks those of the live nodes that are chosen, which may include this one.
async fn ask_alive<Q: Question + Clone>(
    context: &Context,
    member: &MemberHandle,
    is_chosen: impl Fn(&Node) -> bool,
    question: Q,
) -> Vec<(Node, Result<Q::Answer, String>)> {
    let (intent, snapshot) = (member.intent(), member.snapshot());
    let alive =
        intent.nodes.values().filter(|node| node.id == member.node || snapshot.alive.contains(&node.id));
    let nodes: Vec<Node> = alive.filter(|node| is_chosen(node)).cloned().collect();
    let one = async |node: Node| {
        let answer = ask(&context.events, member, node.id, question.clone()).await;
        (node, answer)
    };
    stream::iter(nodes.into_iter().map(one)).buffered(MAX_CONCURRENT).collect().await
}
