//! Changes policies, and tells what that does. [`overlay_core::policies`] decides, and this module asks the nodes and proposes.

use std::collections::BTreeSet;

use axum::Extension;
use overlay_api::model::{Policy, Selector};
use overlay_api::text::list;
use overlay_api::{ApiError, EditedPolicies, ErrorCode, PolicyChange, PolicyEdits, PolicyImpact, PolicyRow};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Node;
use overlay_core::policies::{
    self, EditPlan, Evidence, OpenConnection, PolicyDifference, RunningContainer, check_opening,
    check_spelling, name_warnings,
};
use overlayd_cluster::peers::table::OPEN_CONNECTIONS;
use overlayd_cluster::peers::wire::OpenConnectionsRequest;
use overlayd_kernel::clock;
use tokio::task::block_in_place;

use super::{names, population, row};
use crate::localapi::handler::RawBody;
use crate::localapi::level::warning_of_rise;
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;
use crate::policies::{delivery, records};

/// Beyond so many selectors, the nodes are asked for the connections of all their containers.
const MAX_SELECTORS: usize = 50;
/// How many nodes a line names.
const MAX_NAMED: usize = 5;

/// Only the raw body still has the spelling of the rules.
type Request = (Context, Extension<RawBody>);

pub(crate) async fn create(request: Request, policy: Policy) -> Result<PolicyRow, ApiError> {
    let mut edits = PolicyEdits::default();
    edits.create = Some(policy);
    edit_one(request, edits).await
}

pub(crate) async fn update(
    request: Request,
    name: String,
    change: PolicyChange,
) -> Result<PolicyRow, ApiError> {
    let mut edits = PolicyEdits::default();
    edits.update.push(name);
    edits.change = change;
    edit_one(request, edits).await
}

pub(crate) async fn remove(request: Request, name: String) -> Result<PolicyRow, ApiError> {
    let (context, _) = &request;
    let member = context.member()?;
    let mut edits = PolicyEdits::default();
    edits.remove.push(consistency::find_latest(&member, |intent| intent.policy(&name).cloned()).await?.name);
    edit_one(request, edits).await
}

/// The response of a route for one policy has no room for the impact.
async fn edit_one(request: Request, mut edits: PolicyEdits) -> Result<PolicyRow, ApiError> {
    edits.without_impact = true;
    let EditedPolicies { mut policies, warnings, .. } = edit(request, edits).await?;
    let gone = || ApiError::new(ErrorCode::NotFound, "somebody else has just removed the policy");
    let mut row = policies.pop().ok_or_else(gone)?;
    row.warnings.extend(warnings);
    Ok(row)
}

pub(crate) async fn edit(request: Request, edits: PolicyEdits) -> Result<EditedPolicies, ApiError> {
    let (context, Extension(RawBody(body))) = request;
    // A request without a body has no rules.
    let nulls = check_spelling(&serde_json::from_slice(&body).unwrap_or_default())?;
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    let mut edited = EditedPolicies::default();
    if !edits.without_impact {
        let before = member.intent();
        let plan = block_in_place(|| EditPlan::new(&edits, &before))?;
        edited.impact = impact(&context, &member, &before, &plan.after).await;
        edited.impact.iter().try_for_each(|impact| check_opening(&edits, impact))?;
    }
    // Others may have changed the policies while the nodes were asked.
    let before = member.intent();
    let plan = block_in_place(|| EditPlan::new(&edits, &before))?;
    match &plan.command {
        Some(command) if edits.dry_run => {
            edited.warnings.extend(warning_of_rise(before.level(), command.level()));
        }
        Some(command) => {
            member.log.propose(command.clone()).await?;
            consistency::wait_for_intent(&member, |intent| plan.is_fulfilled(intent)).await;
        }
        None => {}
    }
    let population = population(&context, &member);
    let removed =
        |policy: &Policy| PolicyRow::new(policy.clone(), population.count(&policy.selector), Vec::new());
    edited.policies = block_in_place(|| {
        plan.written
            .iter()
            .map(|policy| row(&population, policy))
            .chain(plan.removed.iter().map(removed))
            .collect()
    });
    if !edits.dry_run {
        let former = plan.written.iter().filter_map(|policy| before.policies.get(&policy.name));
        let versions = Vec::from_iter(former.chain(&plan.written).chain(&plan.removed).cloned());
        let pending = delivery::pending(&context.state(), &member, &versions).await;
        edited.policies.iter_mut().for_each(|row| row.set_pending(pending.clone()));
    }
    edited.warnings.extend(plan.warnings);
    edited.warnings.extend(nulls);
    Ok(edited)
}

/// What a change does, if it changes a policy. Ask before it is made: a record ends with its container's last policy.
pub(crate) async fn impact(
    context: &Context,
    member: &MemberHandle,
    before: &Intent,
    after: &Intent,
) -> Option<PolicyImpact> {
    let difference = PolicyDifference::between(before, after)?;
    let mut evidence = Evidence { now: clock::unix_seconds(), ..Evidence::default() };
    if difference.scope.is_empty() {
        return Some(policies::impact(&difference, &evidence));
    }
    let state = context.state();
    let snapshot = member.snapshot();
    let containers =
        block_in_place(|| RunningContainer::all(member.node, &state.attachments, before, &snapshot.view));
    let hosting = block_in_place(|| {
        BTreeSet::from_iter(containers.iter().filter(|it| difference.affects(&it.identity)).map(|it| it.node))
    });
    // The containers of a node that is away may be unknown. While there are policies, the request for its record says so.
    let is_unknown = |node: &Node| before.policies.is_empty() && !snapshot.alive.contains(&node.id);
    let nodes = before.nodes.values().filter(|node| hosting.contains(&node.id) || is_unknown(node));
    let all = Selector::default();
    let ((reports, record_gaps), (open, open_gaps), resolved) = tokio::join!(
        records::reports(member, &all),
        open_connections(member, nodes.cloned().collect(), &difference.scope),
        names::resolve_new(context, before, after),
    );
    let identities = Vec::from_iter(containers.iter().map(|it| it.identity.clone()));
    evidence =
        Evidence { containers, reports, open, resolved, gaps: [record_gaps, open_gaps].concat(), ..evidence };
    block_in_place(|| {
        let mut impact = policies::impact(&difference, &evidence);
        impact.warnings.extend(name_warnings(before, after, &identities));
        impact.warnings.extend(evidence.resolved.warnings(after));
        Some(impact)
    })
}

/// The open connections of the containers in `scope` on these nodes, and what is missing of them.
async fn open_connections(
    member: &MemberHandle,
    nodes: Vec<Node>,
    scope: &BTreeSet<&Selector>,
) -> (BTreeSet<OpenConnection>, Vec<String>) {
    let is_manager = member.intent().is_manager(member.node);
    let (asked, others): (Vec<_>, Vec<_>) =
        nodes.into_iter().partition(|node| is_manager || node.id == member.node);
    let mut missing =
        Vec::from_iter(others.iter().map(|node| format!("{} (only a manager may ask)", node.hostname)));
    let selectors = match scope.len() {
        ..=MAX_SELECTORS => scope.iter().copied().cloned().collect(),
        _ => vec![Selector::default()],
    };
    let mut connections = BTreeSet::new();
    for (node, answer) in
        member.peers.ask_each(asked, OPEN_CONNECTIONS, &OpenConnectionsRequest { selectors }).await
    {
        match answer {
            Ok(report) => {
                let unread = report.unread;
                missing.extend((unread > 0).then(|| format!("{} (of {unread} containers)", node.hostname)));
                connections.extend(report.connections);
            }
            Err(cause) => missing.push(format!("{} ({cause})", node.hostname)),
        }
    }
    let gap = (!missing.is_empty())
        .then(|| format!("it is unknown which connections are open on {}", list(&missing, MAX_NAMED)));
    (connections, Vec::from_iter(gap))
}
