//! Lists, creates, changes and removes services, and drains their backends. Services are intent, so every change is
//! proposed to the managers. This module also finds out which nodes have applied a change.

use axum::Extension;
use overlay_api::former::{ServiceBody, ServiceCreateBody, ServiceUpdateBody};
use overlay_api::model::{self as api, Labels, NetworkId, Prefix, Publish, ServiceId, ServiceOptionsChange};
use overlay_api::{
    ApiError, BackendUpdate, ConfirmRequest, ConfirmResponse, EndpointRow, ErrorCode, IntentVersion,
    ListedService, ServiceChanged, ServiceCreate, ServiceDetail, ServiceRow, ServiceUpdate, UnconfirmedNode,
};
use overlay_core::addresses::{describe_egress, egress_of_service};
use overlay_core::cluster::intent::{self, Command, CreateService, Intent, Reply, ServiceChange, apply};
use overlay_core::cluster::model::{LabelledFields, Node, Service};
use overlay_core::containers::attach;
use overlay_core::projects::wanted_backends;
use overlay_core::services::declared::{Members, check_service_labels, respell, take_over};
use overlayd_cluster::follower::OTHER_HISTORY;
use overlayd_cluster::peers::table::APPLIED;
use overlayd_cluster::peers::wait_until_applied;
use overlayd_cluster::peers::wire::AppliedRequest;
use overlayd_kernel::clock;

use super::backends;
use crate::datapath::firewall;
use crate::error::internal;
use crate::localapi::containers::{declared, endpoints, ports};
use crate::localapi::handler::RawBody;
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;

pub(crate) async fn list(context: Context) -> Result<Vec<ListedService>, ApiError> {
    let member = context.member()?;
    let intent = member.intent();
    let rows = endpoints::rows(&context, &member);
    let members = members(&intent, &rows);
    let snapshot = member.snapshot();
    let wanted = wanted_backends(&intent, clock::unix_seconds());
    let row = |service: &Service| {
        let backends = backends::rows(&intent, &snapshot.view, &rows, service);
        let active = backends.iter().filter(|backend| backend.is_serving()).count();
        let mut listed = ListedService::from(ServiceRow {
            service: members.as_declared(service),
            backends: backends.len(),
            backends_active: active,
        });
        let endpoints = rows.iter().map(|row| &row.endpoint).filter(|it| service.is_backend(it));
        let egress = egress_of_service(service, endpoints, &intent);
        listed.egress = egress.map(|egress| describe_egress(&egress, &intent, &snapshot.view));
        listed.backends_wanted = wanted.get(&service.name).copied();
        listed
    };
    let mut services: Vec<_> = intent.services.values().map(row).collect();
    services.sort_by(|one, other| one.row.service.name.cmp(&other.row.service.name));
    Ok(services)
}

pub(crate) async fn create(
    (context, Extension(RawBody(body))): (Context, Extension<RawBody>),
    request: ServiceCreateBody,
) -> Result<ServiceChanged, ApiError> {
    let mut request = ServiceCreate::try_from(request)?;
    check_host_bits(&body)?;
    accept_labels(&mut request.labels, &ServiceOptionsChange::default())?;
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    let service = CreateService {
        id: ServiceId::from_bytes(rand::random()),
        name: request.name,
        networks: network_ids(&member.intent(), &request.networks)?,
        publish: request.publish,
        options: request.options,
        labels: request.labels,
    };
    let publish = service.publish.clone();
    declared::release(&context, &member, &publish, service.id).await?;
    let mut created = propose_service(&member, Command::CreateService(service), &publish).await?;
    // The released schema allows null, and generated clients send it for what they leave out.
    let written: serde_json::Value = serde_json::from_slice(&body).unwrap_or_default();
    for key in ["allow_from", "constraints"] {
        if written["options"].get(key).is_some_and(serde_json::Value::is_null) {
            created.warnings.push(format!("`{key}` is null, which allows all"));
        }
    }
    Ok(created)
}

pub(crate) async fn update(
    (context, Extension(RawBody(body))): (Context, Extension<RawBody>),
    reference: String,
    request: ServiceUpdateBody,
) -> Result<ServiceChanged, ApiError> {
    let mut request = ServiceUpdate::try_from(request)?;
    check_host_bits(&body)?;
    accept_labels(&mut request.labels_add, &request.options)?;
    let member = context.member()?;
    let service = consistency::find_latest(&member, |intent| intent.service(&reference).cloned()).await?;
    let id = service.id;
    let mut change = ServiceChange {
        networks_rm: network_ids(&member.intent(), &request.networks_rm)?,
        networks_add: network_ids(&member.intent(), &request.networks_add)?,
        publish_rm: request.publish_rm.iter().map(|gone| (gone.protocol, gone.published)).collect(),
        publish_add: request.publish_add,
        options: request.options,
        constraints_rm: request.constraints_rm.clone(),
        constraints_add: request.constraints_add,
        labels_rm: request.labels_rm,
        labels_add: request.labels_add,
    };
    declared::with_members(&context, &member, None, |members| take_over(members, &service, &mut change))?;
    let publish = change.publish_add.clone();
    declared::release(&context, &member, &publish, id).await?;
    declared::drop_closed_ports(&context, &member, &service, &mut change);
    let mut changed = propose_service(&member, Command::UpdateService { id, change }, &publish).await?;
    let absent = request.constraints_rm.iter().filter(|it| !service.options.constraints.contains(it));
    changed.warnings.extend(absent.map(|constraint| format!("the service had no constraint {constraint}")));
    Ok(changed)
}

pub(crate) async fn inspect(context: Context, reference: String) -> Result<ServiceDetail, ApiError> {
    let member = context.member()?;
    let service =
        consistency::find_local_first(&member, |intent| intent.service(&reference).cloned()).await?;
    let intent = member.intent();
    let rows = endpoints::rows(&context, &member);
    let networks = service.networks.iter().filter_map(|id| intent.networks.get(id));
    let network_names = networks.map(|network| network.name.clone()).collect();
    let mut backends = backends::rows(&intent, &member.snapshot().view, &rows, &service);
    backends::mark_not_preferred(
        &mut backends,
        service.options.prefer,
        member.node,
        &context.state().local.reachability.round_trips,
    );
    let service = members(&intent, &rows).as_declared(&service);
    Ok(ServiceDetail { service, network_names, backends })
}

pub(crate) async fn remove(context: Context, reference: String) -> Result<ServiceBody, ApiError> {
    let member = context.member()?;
    let service = consistency::find_latest(&member, |intent| intent.service(&reference).cloned()).await?;
    member.log.propose(Command::RemoveService { id: service.id }).await?;
    consistency::wait_for_intent(&member, |intent| !intent.services.contains_key(&service.id)).await;
    Ok(ServiceBody::from(api::Service::from(service)))
}

pub(crate) async fn drain(
    context: Context,
    reference: String,
    BackendUpdate { drained }: BackendUpdate,
) -> Result<IntentVersion, ApiError> {
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    let (service, endpoints) = {
        let state = context.state();
        let intent = member.intent();
        let snapshot = member.snapshot();
        let (service, found) =
            attach::resolve_backend(&reference, member.node, &intent, &snapshot.view, &state.attachments)?;
        let all = snapshot.view.endpoints_with(member.node, &state.attachments);
        let its =
            all.filter(|(node, it)| *node == found.owner && it.backend_id() == found.endpoint.backend_id());
        (service.id, its.map(|(_, endpoint)| endpoint.id).collect::<Vec<_>>())
    };
    let since = drained.then(clock::unix_seconds);
    for &endpoint in &endpoints {
        member.log.propose(Command::DrainBackend { service, endpoint, since }).await?;
    }
    let is_applied = |intent: &Intent| {
        let service = intent.services.get(&service);
        service.is_some_and(|it| endpoints.iter().all(|id| it.drained_since(*id).is_some() == drained))
    };
    version_after(&member, is_applied).await
}

pub(crate) async fn confirm(
    context: Context,
    ConfirmRequest { version, wait }: ConfirmRequest,
) -> Result<ConfirmResponse, ApiError> {
    let member = context.member()?;
    let OtherNodes { alive, down } = other_nodes(&member);
    let mut applied = member.applied.clone();
    let mut request = AppliedRequest::new(version, wait.duration());
    request.mark = member.intent().mark;
    let (own, mut answers) = tokio::join!(
        wait_until_applied(&mut applied, version, wait.duration()),
        member.peers.ask_each(alive, APPLIED, &request),
    );
    answers.extend(member.intent().nodes.get(&member.node).map(|node| (node.clone(), Ok(own))));
    let mut outcome = ConfirmResponse { down, ..ConfirmResponse::default() };
    for (Node { id, hostname, .. }, answer) in answers {
        match answer {
            // The node may not have noticed that itself.
            Ok(_) if member.role.forked_at(id).is_some() => {
                outcome.missing.push(UnconfirmedNode { hostname, cause: OTHER_HISTORY.to_owned() });
            }
            Ok(held) if held >= version => outcome.confirmed.push(hostname),
            Ok(_) => outcome
                .missing
                .push(UnconfirmedNode { hostname, cause: "it has not applied the change yet".to_owned() }),
            Err(error) => outcome.missing.push(UnconfirmedNode { hostname, cause: error.to_string() }),
        }
    }
    Ok(outcome)
}

/// The other nodes of the cluster.
pub(crate) struct OtherNodes {
    /// The live nodes, which can be asked.
    pub(crate) alive: Vec<Node>,
    /// The host names of the nodes that are down.
    pub(crate) down: Vec<String>,
}

pub(crate) fn other_nodes(member: &MemberHandle) -> OtherNodes {
    let alive = member.snapshot().alive.clone();
    let others =
        member.intent().nodes.values().filter(|node| node.id != member.node).cloned().collect::<Vec<_>>();
    let (alive, down): (Vec<Node>, Vec<Node>) = others.into_iter().partition(|node| alive.contains(&node.id));
    let mut down: Vec<_> = down.into_iter().map(|node| node.hostname).collect();
    down.sort();
    OtherNodes { alive, down }
}

/// Refuses host bits in `allow_from`. Only the raw body still has them.
fn check_host_bits(body: &[u8]) -> Result<(), ApiError> {
    let written: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    Prefix::check_host_bits(written["options"]["allow_from"].as_str().unwrap_or_default())
        .map_err(|slip| ApiError::new(ErrorCode::Invalid, slip.cause).hint(slip.hint))
}

/// Gives the labels their stored spelling, and checks them.
fn accept_labels(labels: &mut Labels, options: &ServiceOptionsChange) -> Result<(), ApiError> {
    respell(labels);
    let misplaced = check_service_labels(labels, options);
    misplaced.map_err(|slip| ApiError::new(ErrorCode::Invalid, slip.cause).hint(slip.hint))?;
    match LabelledFields::of_service(labels).invalid.into_iter().next() {
        Some(invalid) => Err(ApiError::new(ErrorCode::Invalid, invalid.cause).hint(invalid.hint)),
        None => Ok(()),
    }
}

fn network_ids(intent: &Intent, references: &[String]) -> Result<Vec<NetworkId>, ApiError> {
    references.iter().map(|reference| Ok(intent.network(reference)?.id)).collect()
}

/// Proposes to create or update a service, and waits until the change has arrived here. `publish` has the ports that
/// the service newly publishes.
async fn propose_service(
    member: &MemberHandle,
    command: Command,
    publish: &[Publish],
) -> Result<ServiceChanged, ApiError> {
    consistency::check_own_command(member, &command)?;
    let reviewed = firewall::review_commands(member, std::slice::from_ref(&command), publish);
    let mut warnings = match tokio::try_join!(ports::check_ingress_ports(member, publish), reviewed) {
        Ok(warnings) => <[_; 2]>::from(warnings).concat(),
        // If the port belongs to another service or to Overlay itself, that error is more helpful than the one that
        // names the process.
        Err(held) => {
            apply(&mut intent::State::without_secrets(Intent::clone(&member.intent())), &command)?;
            return Err(held);
        }
    };
    let Reply::Service(service) = member.log.propose(command).await? else {
        return Err(internal(anyhow::anyhow!("the manager's answer is not a service")));
    };
    consistency::wait_for_intent(member, |intent| intent.services.get(&service.id) == Some(&service)).await;
    let intent = member.intent();
    if intent.nodes.keys().all(|node| intent.check_in_service(*node, &service).is_err()) {
        warnings.push("no node meets the service's constraints, so it has no backends".to_owned());
    }
    warnings.extend(intent.unanswerable(&service).map(|it| format!("{}; {}", it.cause, it.hint)));
    Ok(ServiceChanged { service: service.into(), warnings })
}

/// Waits until `is_applied` is true for the intent on this node, and returns the version of that intent.
pub(crate) async fn version_after(
    member: &MemberHandle,
    is_applied: impl Fn(&Intent) -> bool,
) -> Result<IntentVersion, ApiError> {
    consistency::wait_for_intent(member, &is_applied).await;
    let intent = member.intent();
    if !is_applied(&intent) {
        let error = ApiError::new(
            ErrorCode::Unavailable,
            "the managers have made the change, but it has not arrived on this node yet",
        );
        return Err(error.hint("`overlayctl status` shows whether a manager is reached"));
    }
    Ok(IntentVersion { version: intent.version })
}

fn members<'a>(intent: &'a Intent, rows: &'a [EndpointRow]) -> Members<'a> {
    Members::of(intent, rows.iter().filter(|row| !row.is_missing()).map(|row| (row.node, &row.endpoint)))
}
