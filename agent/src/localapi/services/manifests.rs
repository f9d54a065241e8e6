//! Applies manifests. [`overlay_core::services::manifest`] decides, and this module asks the nodes and proposes.

use std::sync::Arc;

use overlay_api::model::Publish;
use overlay_api::{ApiError, Applied, AppliedManifest, Apply, ErrorCode, PendingNode, PolicyImpact};
use overlay_core::cluster::intent::{Batch, Command, Intent};
use overlay_core::containers::removal::Keep;
use overlay_core::services::declared::Members;
use overlay_core::services::manifest::{self, Manifest, Plan};
use overlayd_cluster::follower::ProposeError;
use tokio::task::spawn_blocking;

use crate::addresses::inspection;
use crate::datapath::firewall;
use crate::error::internal;
use crate::localapi::containers::{networks, ports};
use crate::localapi::level::warning_of_rise;
use crate::localapi::policies::{edits, population};
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;
use crate::policies::delivery;

/// How often the changes are planned, if others change the cluster at the same time.
const ATTEMPTS: usize = 3;
/// How many selectors that match nothing get a warning.
const MAX_UNMATCHED: usize = 20;
/// How many ports one question to the nodes has: as many as one service can publish.
const PORTS_PER_QUESTION: usize = 100;

pub(crate) async fn apply(
    context: Context,
    Apply { file, content, name, prune, dry_run }: Apply,
) -> Result<AppliedManifest, ApiError> {
    let mut manifest = spawn_blocking(move || manifest::read(&file, &content)).await.map_err(internal)??;
    manifest.name = name.or(manifest.name);
    let manifest = Arc::new(manifest);
    let member = context.member()?;
    let mut attempt = 1;
    loop {
        consistency::sync_replica(&member).await?;
        let mut plan = plan(&context, &member, &manifest, prune).await?;
        let changed = plan.batch != Batch::default();
        if changed {
            check_on_nodes(&context, &member, &manifest, &mut plan).await?;
            plan.warnings.extend(warning_of_rise(member.intent().level(), plan.batch.level()));
        }
        let Plan { batch, objects, policies, floating, mut warnings, .. } = plan;
        let before = member.intent();
        let impact = impact(&context, &member, &before, &batch).await;
        let touched = batch.put_policies.iter().map(|policy| &policy.name).chain(&batch.remove_policies);
        let former = touched.filter_map(|name| before.policies.get(name));
        let versions = Vec::from_iter(former.chain(&manifest.policies).cloned());
        if changed && !dry_run {
            let created = batch.create_networks.last().map(|network| network.id);
            match member.log.propose(Command::Batch(batch)).await {
                // The next plan finds the work done, or names the line that is in conflict now.
                Err(ProposeError::Refused(_)) if attempt < ATTEMPTS => {
                    attempt += 1;
                    continue;
                }
                // The managers may have been too slow to answer, with a large batch or on a busy host.
                Err(error @ ProposeError::Unavailable { .. }) => {
                    if !is_fulfilled(&context, &member, &manifest, prune).await {
                        return Err(error.into());
                    }
                }
                outcome => drop(outcome?),
            }
            if let Some(network) = created {
                networks::wait_until_usable(&member, network).await;
            }
        }
        if !manifest.policies.is_empty() {
            let population = population(&context, &member);
            warnings.extend(
                manifest.policies.iter().flat_map(|policy| population.warnings(policy)).take(MAX_UNMATCHED),
            );
        }
        let pending =
            if dry_run { Vec::new() } else { delivery::pending(&context.state(), &member, &versions).await };
        warnings.extend(PendingNode::warnings(&pending));
        let mut applied = AppliedManifest::from(Applied { changed, dry_run, objects, warnings });
        applied.policies = policies;
        applied.addresses = floating;
        applied.impact = impact;
        applied.pending_nodes = pending;
        return Ok(applied);
    }
}

/// What the batch's policies do to connections. A batch without any costs nothing.
async fn impact(
    context: &Context,
    member: &MemberHandle,
    before: &Intent,
    batch: &Batch,
) -> Option<PolicyImpact> {
    if batch.put_policies.is_empty() && batch.remove_policies.is_empty() {
        return None;
    }
    let mut after = before.clone();
    after.policies.retain(|name, _| !batch.remove_policies.contains(name));
    after.policies.extend(batch.put_policies.iter().map(|policy| (policy.name.clone(), policy.clone())));
    edits::impact(context, member, before, &after).await
}

async fn plan(
    context: &Context,
    member: &MemberHandle,
    manifest: &Arc<Manifest>,
    prune: bool,
) -> Result<Plan, ApiError> {
    let state = context.state();
    let intent = member.intent();
    let snapshot = member.snapshot();
    let node = member.node;
    let manifest = Arc::clone(manifest);
    let planned = spawn_blocking(move || {
        let members = Members::of(&intent, snapshot.view.endpoints_with(node, &state.attachments));
        manifest::plan(&manifest, prune, &intent, &members, rand::random)
    });
    planned.await.map_err(internal)?
}

/// Whether the cluster is as the manifest says, once the managers have executed what they were given.
async fn is_fulfilled(
    context: &Context,
    member: &MemberHandle,
    manifest: &Arc<Manifest>,
    prune: bool,
) -> bool {
    consistency::sync_replica(member).await.is_ok()
        && plan(context, member, manifest, prune).await.is_ok_and(|plan| plan.batch == Batch::default())
}

/// Checks what the intent does not tell: that no container needs a network that goes, that no machine has a new floating
/// address, and that no process uses a new port.
async fn check_on_nodes(
    context: &Context,
    member: &MemberHandle,
    manifest: &Manifest,
    plan: &mut Plan,
) -> Result<(), ApiError> {
    for network in &plan.removed_networks {
        let unused = networks::check_unused(Keep::InDoubt, context, member, network).await;
        unused.map_err(|error| manifest.cannot_remove(network, error))?;
    }
    for address in &plan.batch.put_floating {
        let checked = inspection::check(member, address).await;
        checked.map_err(|error| manifest.locate_floating(&address.name, error))?;
    }
    let opens = Vec::from_iter(plan.opens.iter().map(|(_, port)| *port));
    let batch = [Command::Batch(plan.batch.clone())];
    plan.warnings.extend(firewall::review_commands(member, &batch, &opens).await?);
    for opens in plan.opens.chunks(PORTS_PER_QUESTION) {
        let all: Vec<Publish> = opens.iter().map(|(_, port)| *port).collect();
        match ports::check_ingress_ports(member, &all).await {
            Ok(warnings) => plan.warnings.extend(warnings),
            Err(error) if error.code != ErrorCode::Conflict => return Err(error),
            // One port after the other, to find the line.
            Err(error) => {
                for (service, port) in opens {
                    let free = ports::check_ingress_ports(member, &[*port]).await;
                    free.map_err(|error| manifest.locate_port(service, port, error))?;
                }
                return Err(error);
            }
        }
    }
    plan.warnings.sort();
    plan.warnings.dedup();
    Ok(())
}
