//! Lists the cluster's nodes with their state, and changes their role, availability and labels.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use overlay_api::model::{Availability, NodeId, Role, Seconds};
use overlay_api::{
    ApiError, ErrorCode, Finding, IntentVersion, ManagerState, NodeDetail, NodeRemove, NodeRole, NodeRow,
    NodeStatus, NodeUpdate, ShutdownPrepared,
};
use overlay_core::cluster::intent::{Command, Intent};
use overlay_core::cluster::model::Node;
use overlay_core::membership::{Transition, node_change};
use overlay_core::projects::data_on;
use overlayd_cluster::gossip::Snapshot;
use overlayd_cluster::peers::RaftGroupStatus;
use overlayd_kernel::clock;
use tokio::time::{sleep, timeout};

use super::managers;
use crate::cover;
use crate::diagnosis::doctor;
use crate::eventloop::Request;
use crate::localapi::Context;
use crate::localapi::consistency::{self, Synced};
use crate::localapi::services::manage::version_after;
use crate::node::state::{AgentState, LocalState, MemberHandle};

/// The time that a node gets to become a manager or a worker, and the interval at which its role is checked.
const ROLE_CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
const ROLE_CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn list(
    Extension(Synced { context, raft_status }): Extension<Synced>,
) -> Result<Vec<NodeRow>, ApiError> {
    let member = context.member()?;
    Ok(Rows::of(&context, &member, raft_status).all())
}

/// The rows of all nodes, without their findings and without a question to the managers.
pub(crate) fn rows(context: &Context, member: &MemberHandle) -> Vec<NodeRow> {
    Rows::without_findings(context, member).all()
}

pub(crate) async fn inspect(
    Extension(Synced { context, raft_status }): Extension<Synced>,
    reference: String,
) -> Result<NodeDetail, ApiError> {
    let member = context.member()?;
    let rows = Rows::of(&context, &member, raft_status);
    Ok(detail(&rows, consistency::find_node(&rows.intent, &member, &reference)?))
}

pub(crate) async fn list_details(
    Extension(Synced { context, raft_status }): Extension<Synced>,
) -> Result<Vec<NodeDetail>, ApiError> {
    let member = context.member()?;
    let rows = Rows::of(&context, &member, raft_status);
    Ok(rows.intent.nodes.values().map(|node| detail(&rows, node)).collect())
}

fn detail(rows: &Rows<'_>, node: &Node) -> NodeDetail {
    NodeDetail {
        row: rows.row(node),
        labels: rows.intent.labels_for_clients(node),
        gossip_port: node.gossip_port,
        api_port: node.api_port,
        data_port: node.data_port,
        underlay: node.underlay.clone(),
        tunnel: node.tunnel.clone(),
    }
}

pub(crate) async fn update(
    context: Context,
    reference: String,
    update: NodeUpdate,
) -> Result<IntentVersion, ApiError> {
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    let found = node_to_change(&member.intent(), &member, &reference)?.clone();
    let node = found.id;
    let change = node_change(&found, update)
        .map_err(|refusal| ApiError::new(ErrorCode::Invalid, refusal.cause).hint(refusal.hint))?;
    if change.availability == Some(Availability::Drain) && found.availability != Availability::Drain {
        match node == member.node {
            true => cover::of_this_node(&context.requests, context.state.clone()).await,
            false => cover::of_other_node(&member, &found).await,
        }
    }
    let at = clock::unix_seconds();
    member.log.propose(Command::UpdateNode { node, change: change.clone(), at }).await?;
    version_after(&member, |intent| intent.has_applied(node, &change)).await
}

pub(crate) async fn prepare_shutdown(context: Context) -> Result<ShutdownPrepared, ApiError> {
    cover::of_this_node(&context.requests, context.state.clone()).await;
    context.ask(Request::PrepareShutdown).await?;
    let state = context.state();
    let intent = state.member.as_ref().map(MemberHandle::intent).unwrap_or_default();
    let wait = intent.shutdown_drain(state.attachments.values().map(|attachment| &attachment.endpoint));
    Ok(ShutdownPrepared { wait: Seconds(wait.as_secs().try_into().unwrap_or_default()) })
}

pub(crate) async fn set_role(
    context: Context,
    reference: String,
    NodeRole { role }: NodeRole,
) -> Result<IntentVersion, ApiError> {
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    let node = consistency::find_node(&member.intent(), &member, &reference)?.id;
    let manager = role == Role::Manager;
    let command = if manager { Transition::Promote(node).into() } else { Command::SetRole { node, manager } };
    member.log.propose(command).await?;
    wait_for_role(&member, node, manager).await?;
    let is_applied = |intent: &Intent| intent.nodes.get(&node).is_some_and(|node| node.manager == manager);
    version_after(&member, is_applied).await
}

/// Waits until the managers have added a node to their Raft group as a voter, or have removed it.
async fn wait_for_role(member: &MemberHandle, node: NodeId, manager: bool) -> Result<(), ApiError> {
    let role_changed = async {
        loop {
            let raft_status = member.log.read().await;
            if raft_status.is_ok_and(|raft_status| raft_status.voters.contains_key(&node) == manager) {
                return;
            }
            sleep(ROLE_CHECK_INTERVAL).await;
        }
    };
    timeout(ROLE_CHANGE_TIMEOUT, role_changed).await.map_err(|_| {
        let hostname = member.intent().hostname(node);
        let state =
            if manager { "has not caught up with the managers yet" } else { "still counts as a manager" };
        ApiError::new(ErrorCode::Unavailable, format!("{hostname} {state}"))
            .hint("the change is stored, and is completed when the managers answer; see `overlayctl node ls`")
    })
}

pub(crate) async fn remove(
    context: Context,
    reference: String,
    NodeRemove { force }: NodeRemove,
) -> Result<NodeRow, ApiError> {
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    let rows = Rows::of(&context, &member, None);
    let row = rows.row(node_to_change(&rows.intent, &member, &reference)?);
    if row.this {
        return Err(conflict("this node cannot remove itself")
            .hint("run `overlayctl cluster leave` to take it out of the cluster"));
    }
    if !force && let Some(data) = data_on(&rows.intent.projects(), row.id) {
        let first = if row.status == NodeStatus::Down { "bring it back, and" } else { "first" };
        return Err(conflict(data.cause).hint(format!(
            "{first} {}. If the data is lost or not needed, run `overlayctl node rm --force {}`",
            data.hint,
            row.id.short()
        )));
    }
    if row.status != NodeStatus::Down && !force {
        return Err(conflict(format!("the node {} is alive", row.hostname))
            .hint("run `overlayctl cluster leave` on it, or use --force to exclude it at once"));
    }
    member.log.propose(Transition::Remove { id: row.id, force }.into()).await?;
    // The removed manager knows both tokens, and learns nothing more.
    for role in [Role::Manager, Role::Worker].into_iter().filter(|_| row.manager.is_some()) {
        managers::rotate_token(&member, role).await.map_err(|error| {
            let cause =
                format!("{} was removed, but may still know the join tokens: {}", row.hostname, error.error);
            ApiError::new(error.code, cause)
                .hint("run `overlayctl cluster join-token --rotate` for worker and for manager")
        })?;
    }
    Ok(row)
}

/// Who removes or restricts a node that is gone must not think that nothing is left to do.
fn node_to_change<'a>(
    intent: &'a Intent,
    member: &MemberHandle,
    reference: &str,
) -> Result<&'a Node, ApiError> {
    consistency::find_node(intent, member, reference).map_err(|error| match ApiError::from(error) {
        error if error.code == ErrorCode::NotFound => error.hint(
            "`overlayctl node ls` lists the nodes; an ephemeral worker that has expired can return as it was, until you run \
             `overlayctl cluster join-token --rotate worker`",
        ),
        error => error,
    })
}

fn conflict(text: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::Conflict, text)
}

/// The state from which the rows are made.
struct Rows<'a> {
    state: Arc<AgentState>,
    member: &'a MemberHandle,
    intent: Arc<Intent>,
    snapshot: Arc<Snapshot>,
    /// The state of the Raft group, if the managers could be asked.
    raft_status: Option<RaftGroupStatus>,
    /// The findings that concern whole nodes.
    findings: Vec<Finding>,
}

impl<'a> Rows<'a> {
    fn of(context: &Context, member: &'a MemberHandle, raft_status: Option<RaftGroupStatus>) -> Self {
        let rows = Self::without_findings(context, member);
        let mut findings = doctor::assess(&context.config, &context.store, &rows.state).findings;
        findings.retain(|finding| finding.place.service.is_none() && finding.place.endpoints.is_empty());
        Self { findings, raft_status, ..rows }
    }

    fn without_findings(context: &Context, member: &'a MemberHandle) -> Self {
        let state = context.state();
        let intent = member.intent();
        let snapshot = member.snapshot();
        Self { state, member, intent, snapshot, raft_status: None, findings: Vec::new() }
    }

    fn all(&self) -> Vec<NodeRow> {
        let mut rows: Vec<_> = self.intent.nodes.values().map(|node| self.row(node)).collect();
        rows.sort_by(|a, b| (&a.hostname, a.id).cmp(&(&b.hostname, b.id)));
        rows
    }

    fn manager(&self, node: &Node) -> ManagerState {
        let alive = self.snapshot.alive.contains(&node.id);
        let reachable = match &self.raft_status {
            Some(raft_status) if raft_status.leader == node.id => return ManagerState::Leader,
            // A new manager that still catches up is not a voter, so its facts decide.
            Some(raft_status) => raft_status.voters.get(&node.id).copied().unwrap_or(alive),
            None => alive,
        };
        if reachable { ManagerState::Reachable } else { ManagerState::Unreachable }
    }

    fn mtu(&self, node: &Node) -> Option<u16> {
        let LocalState { underlay, reachability, .. } = &self.state.local;
        if node.id == self.member.node {
            return underlay.as_ref().map(|underlay| underlay.mtu);
        }
        let vtep = self.snapshot.view.node(node.id)?.vtep;
        reachability.path_mtus.get(&vtep).copied()
    }

    fn row(&self, node: &Node) -> NodeRow {
        let view = &self.snapshot.view;
        let name = self.intent.unique_name(node.id);
        NodeRow {
            id: node.id,
            hostname: node.hostname.clone(),
            this: node.id == self.member.node,
            status: match self.snapshot.alive.contains(&node.id) {
                true if view.is_restarting(node.id) => NodeStatus::Restarting,
                true => NodeStatus::Ready,
                false => NodeStatus::Down,
            },
            answers: self.state.local.reachability.answers(node.id),
            shuts_down: view.node(node.id).is_some_and(|fact| fact.shuts_down),
            availability: node.availability,
            manager: node.manager.then(|| self.manager(node)),
            addr: node.addr,
            mtu: self.mtu(node),
            version: view.node(node.id).map_or(&node.version, |fact| &fact.version).clone(),
            findings: self.findings.iter().filter(|it| it.place.nodes.contains(&name)).cloned().collect(),
        }
    }
}
