//! Provides the services that the labels of containers declare. [`overlay_core::services::declared`] decides, and this module proposes.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{
    Endpoint, Name, NetworkId, NodeId, Publish, ServiceDeclaration, ServiceId, ServiceOptions,
};
use overlay_api::{ApiError, EndpointUpdate, ErrorCode};
use overlay_core::cluster::intent::{Command, ServiceChange};
use overlay_core::cluster::model::Service;
use overlay_core::containers::attach;
use overlay_core::services::declared::{self, Members, Plan};
use overlayd_kernel::process::tasks;
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::ports;
use crate::datapath::firewall;
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;

/// The time within which this node learns that a container has started or stopped on another one.
const SPREAD_TIME: Duration = Duration::from_secs(1);
/// How long after that a refused plan is made again if the services have changed meanwhile.
const RACE_TIME: Duration = Duration::from_secs(4);
/// The pause before a refused plan is made again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Makes sure that the service exists as declared. Returns its name if it is in the network of the new endpoint: an operator's
/// service may lack some networks of the container.
pub(crate) async fn provide(
    context: &Context,
    member: &MemberHandle,
    declaration: &ServiceDeclaration,
    wanted: &ServiceOptions,
    network: NetworkId,
) -> Result<Option<String>, ApiError> {
    consistency::find_local_first(member, |intent| {
        declared::check_constraints(intent, member.node, declaration, wanted)
    })
    .await?;
    let id = ServiceId::from_bytes(rand::random());
    let settled = Instant::now() + SPREAD_TIME;
    let plan = || {
        with_members(context, member, Some(&declaration.service), |members| {
            let plan = declared::plan(members, declaration, wanted, id)?;
            // A node that has just started does not know all containers that restrict the service.
            match member.intent().service_named(&declaration.service) {
                Some(service) if plan.is_wider && !member.snapshot().settled => {
                    let ServiceOptions { allow_from, constraints, .. } = service.options.clone();
                    let as_restricted = ServiceOptions { allow_from, constraints, ..wanted.clone() };
                    declared::plan(members, declaration, &as_restricted, id)
                }
                _ => Ok(plan),
            }
        })
    };
    loop {
        let is_settled = Instant::now() >= settled;
        let planned = plan();
        let result = match planned.clone() {
            Ok(plan) if (plan.takes_over || plan.is_wider) && !is_settled => None,
            Ok(plan) => Some(carry_out(member, plan).await),
            Err(conflict) => Some(Err(conflict.into())),
        };
        match result {
            Some(Ok(())) => break,
            Some(Err(error)) if error.code == ErrorCode::Unavailable => return Err(error),
            // Containers on several hosts take a port over at the same moment, and only the first one's commands apply.
            Some(Err(error)) if is_settled => {
                let is_current = consistency::sync_replica(member).await.is_ok();
                if !is_current || Instant::now() > settled + RACE_TIME || plan().ok() == planned.ok() {
                    return Err(error);
                }
            }
            // A container on another host may have been faster, or may be gone by now.
            _ => sleep(RETRY_INTERVAL).await,
        }
    }
    let intent = member.intent();
    let service =
        intent.service_named(&declaration.service).filter(|service| service.networks.contains(&network));
    Ok(service.map(|service| service.name.to_string()))
}

/// As [`provide`], if a change brings a declaration that an endpoint did not have when it was attached.
pub(crate) async fn provide_late(
    context: &Context,
    member: &MemberHandle,
    endpoint: &Endpoint,
    change: &mut EndpointUpdate,
) -> Result<(), ApiError> {
    if let Some(declaration) = attach::new_declaration(endpoint, change) {
        let wanted = declared::wanted_options(declaration, &endpoint.labels);
        change.service = provide(context, member, declaration, &wanted, endpoint.network).await?;
    }
    Ok(())
}

/// Frees these ports for the service `taker`, where no container declares them any more.
pub(crate) async fn release(
    context: &Context,
    member: &MemberHandle,
    ports: &[Publish],
    taker: ServiceId,
) -> Result<(), ApiError> {
    propose(member, with_members(context, member, None, |members| declared::release(members, ports, taker)))
        .await
}

/// Completes an operator's change, so that ports which the containers have given up do not open again, and are in nobody's way.
pub(crate) fn drop_closed_ports(
    context: &Context,
    member: &MemberHandle,
    service: &Service,
    change: &mut ServiceChange,
) {
    let open = with_members(context, member, None, |members| {
        members.has_any(service).then(|| members.open_ports(service))
    });
    let Some(open) = open else { return };
    let key = |port: &Publish| (port.protocol(), port.published());
    let kept: BTreeSet<_> = open.iter().map(key).chain(change.publish_rm.iter().copied()).collect();
    let closed: BTreeSet<_> = service.publish.iter().map(key).filter(|port| !kept.contains(port)).collect();
    change.publish_rm.extend(closed);
}

async fn carry_out(
    member: &MemberHandle,
    Plan { opens, commands, cleanup, .. }: Plan,
) -> Result<(), ApiError> {
    declared::check(&member.intent(), &commands)?;
    tokio::try_join!(
        ports::check_ingress_ports(member, &opens),
        firewall::review_commands(member, &commands, &opens)
    )?;
    propose(member, commands).await?;
    if let Some(command) = cleanup.filter(|_| member.snapshot().settled) {
        let log = member.log.clone();
        tasks::detach(async move {
            let outcome = log.propose(command).await;
            debug!(?outcome, "asked to remove what no container declares any more");
        });
    }
    Ok(())
}

/// Proposes changes of services one after the other, and waits until they have arrived here.
async fn propose(member: &MemberHandle, commands: Vec<Command>) -> Result<(), ApiError> {
    for command in commands {
        consistency::check_own_command(member, &command)?;
        member.log.propose(command).await?;
        consistency::sync_replica(member).await?;
    }
    Ok(())
}

/// The placeholders of a hold keep their service's ports, but not from the successor, which declares the service `replaced`.
pub(crate) fn with_members<T>(
    context: &Context,
    member: &MemberHandle,
    replaced: Option<&Name>,
    look: impl FnOnce(&Members<'_>) -> T,
) -> T {
    let state = context.state();
    let intent = member.intent();
    let snapshot = member.snapshot();
    let is_replaced = |node: NodeId, endpoint: &Endpoint| {
        node == member.node
            && !state.attachments.contains_key(&endpoint.id)
            && endpoint.service.as_ref().map(|it| &it.service) == replaced
    };
    let all = snapshot.view.endpoints_with(member.node, &state.shown);
    look(&Members::of(&intent, all.filter(|(node, endpoint)| !is_replaced(*node, endpoint))))
}
