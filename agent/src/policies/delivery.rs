//! Asks nodes whether their kernels have the current policies, and answers that question.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, stream};
use overlay_api::model::{NodeId, Policy};
use overlay_api::{PendingNode, PolicyCheck, PolicyRow};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::{Position, Revision};
use overlay_core::cluster::model::Node;
use overlay_core::diagnosis::doctor::FindingKind;
use overlay_core::policies::{Delivery, HeldPolicies, Pending, Placement};
use overlayd_cluster::follower::{OTHER_HISTORY, check_confirmation};
use overlayd_cluster::peers::wire::PoliciesRequest;
use overlayd_cluster::peers::{Asker, MAX_CONCURRENT};
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::timeout;

use crate::node::state::{AgentState, MemberHandle, STARTING};

/// How long a node may take for a change before it counts as behind.
const DELIVERY_TIME: Duration = Duration::from_millis(1500);
/// Programs list the policies often. With more nodes than this, a list relies on the live ones to announce that they are behind.
const MAX_ASKED_FOR_LIST: usize = 32;

/// The nodes that have containers which these policies select, and do not confirm the current policies.
pub(crate) async fn pending(
    state: &AgentState,
    member: &MemberHandle,
    policies: &[Policy],
) -> Vec<PendingNode> {
    let nodes = with_placement(state, member, |placement| concerned(placement, policies));
    pending_among(state, member, &nodes).await.into_iter().map(|pending| pending.node).collect()
}

/// Gives each row of a list its pending nodes. A node that has announced that it is behind may have policies that are removed.
pub(crate) async fn add_to_rows(state: &AgentState, member: &MemberHandle, rows: &mut [PolicyRow]) {
    let policies = Vec::from_iter(rows.iter().map(|row| row.policy.clone()));
    let mut nodes = with_placement(state, member, |placement| concerned(placement, &policies));
    let snapshot = member.snapshot();
    if nodes.len() > MAX_ASKED_FOR_LIST {
        nodes.retain(|node| !snapshot.alive.contains(node) || snapshot.view.is_restarting(*node));
    }
    nodes.extend(announced_as_behind(&snapshot.view));
    let pending = pending_among(state, member, &nodes).await;
    with_placement(state, member, |placement| {
        for row in rows {
            let nodes = pending.iter().filter_map(|it| it.beside(&row.policy, placement)).collect();
            row.set_pending(nodes);
        }
    });
}

/// Adds why a verdict may not hold: the nodes that enforce it have other policies than this one.
pub(crate) async fn add_to_check(state: &AgentState, member: &MemberHandle, check: &mut PolicyCheck) {
    let pending = pending_among(state, member, &check.nodes).await;
    check.pending_nodes = pending.into_iter().map(|pending| pending.node).collect();
    let causes =
        PendingNode::warnings(&check.pending_nodes).into_iter().chain(member.lag().map(|it| it.warning()));
    check.warnings.extend(causes.map(|cause| format!("the verdict may not hold: {cause}")));
}

fn with_placement<T>(state: &AgentState, member: &MemberHandle, act: impl FnOnce(&Placement<'_>) -> T) -> T {
    let intent = member.intent();
    let view = &member.snapshot().view;
    block_in_place(|| {
        act(&Placement { me: member.node, intent: &intent, view, attachments: &state.attachments })
    })
}

fn concerned(placement: &Placement<'_>, policies: &[Policy]) -> BTreeSet<NodeId> {
    placement.intent.nodes.keys().copied().filter(|node| placement.concerns(*node, policies)).collect()
}

fn announced_as_behind(view: &View) -> impl Iterator<Item = NodeId> {
    let behind = view.nodes().filter(|(_, fact)| {
        fact.report.symptoms.iter().any(|symptom| FindingKind::PoliciesOutdated.is(&symptom.kind))
    });
    behind.map(|(node, _)| node)
}

/// Those of `nodes` that do not confirm the current policies of their containers, sorted by host name.
async fn pending_among(state: &AgentState, member: &MemberHandle, nodes: &BTreeSet<NodeId>) -> Vec<Pending> {
    let intent = member.intent();
    let snapshot = member.snapshot();
    let members = nodes.iter().filter_map(|node| intent.nodes.get(node));
    let questions =
        Vec::from_iter(members.map(|node| ask(member, &snapshot.alive, node, Position::of(&intent))));
    let answers: Vec<_> = stream::iter(questions).buffer_unordered(MAX_CONCURRENT).collect().await;
    // The answers are about this intent, which may no longer be the newest.
    let placement =
        Placement { me: member.node, intent: &intent, view: &snapshot.view, attachments: &state.attachments };
    let mut pending: Vec<Pending> = block_in_place(|| {
        answers.iter().filter_map(|(node, answer)| placement.pending(*node, answer)).collect()
    });
    pending.sort_by(|one, other| one.node.hostname.cmp(&other.node.hostname));
    pending
}

/// A node that gossip takes for away is not asked, because each command would wait for the time limit.
async fn ask(
    member: &MemberHandle,
    alive: &BTreeSet<NodeId>,
    node: &Node,
    position: Position,
) -> (NodeId, Delivery) {
    if member.role.forked_at(node.id).is_some() {
        return (node.id, Delivery::Unknown(OTHER_HISTORY.to_owned()));
    }
    if !alive.contains(&node.id) {
        return (node.id, Delivery::Unknown("its agent is away".to_owned()));
    }
    (node.id, member.peers.ask_for_policies(node, position, DELIVERY_TIME).await)
}

/// Tells which policies this node's kernel has. If the asker's revision is on its way here, it waits for that.
pub(crate) async fn answer(
    mut states: watch::Receiver<Arc<AgentState>>,
    request: PoliciesRequest,
    asker: &Asker,
) -> Result<HeldPolicies> {
    let is_final = |state: &Arc<AgentState>| {
        let Some((member, enforced)) = state.member.as_ref().zip(state.local.enforced.as_ref()) else {
            return false;
        };
        Revision::of(enforced) >= request.revision || !member.manager.borrow().brings_changes()
    };
    drop(timeout(request.wait.min(DELIVERY_TIME), states.wait_for(is_final)).await);
    let state = Arc::clone(&states.borrow());
    let enforced = state.local.enforced.as_ref().context(STARTING)?;
    // A node that does not wait wants no confirmation, but looks for what it has missed.
    if let Some(member) = &state.member
        && !request.wait.is_zero()
    {
        check_confirmation(&*member.log, asker, request.revision.version, request.mark).await?;
    }
    Ok(block_in_place(|| HeldPolicies::of(enforced, &state.attachments, request.revision)))
}
