//! Attaches and detaches endpoints of this node, and lists the endpoints of all nodes.

use overlay_api::model::{Endpoint, NodeId};
use overlay_api::{
    ApiError, EndpointAttach, EndpointInterface, EndpointLocal, EndpointRow, EndpointUpdate, ErrorCode,
};
use overlay_core::cluster::intent::IntentError;
use overlay_core::cluster::model::{Attachment, NetnsRef};
use overlay_core::containers::attach::{self, Random};
use overlay_core::services::declared::{check_identity, respell, wanted_options};
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::{host_access, netns};

use super::attempts::{Attempts, interfaces_in};
use super::{declared, ports};
use crate::containers::attached;
use crate::error::{internal, not_local};
use crate::eventloop::{AttachOutcome, AttachRequest, Request};
use crate::localapi::{Context, consistency};
use crate::node::resolv_conf;
use crate::node::state::{AgentState, MemberHandle};

pub(crate) async fn list(context: Context) -> Result<Vec<EndpointRow>, ApiError> {
    let member = context.member()?;
    Ok(rows(&context, &member))
}

pub(crate) async fn list_local(context: Context) -> Result<Vec<EndpointRow>, ApiError> {
    context.ask(Request::Refresh).await?;
    let state = context.state();
    let Some(member) = &state.member else { return Ok(Vec::new()) };
    let local = state.attachments.values().chain(state.missing.values());
    // An endpoint whose network was removed has no row, because it is about to be detached.
    Ok(local.filter_map(|attachment| row_of(&context, member, attachment).ok()).collect())
}

pub(crate) async fn attach(context: Context, mut request: EndpointAttach) -> Result<EndpointRow, ApiError> {
    let member = context.member()?;
    attached::complete(&mut request).await?;
    respell(&mut request.labels);
    check_identity(&request.labels)
        .map_err(|it| ApiError::new(ErrorCode::Invalid, it.cause).hint(it.hint))?;
    // The node may have got a label just now. A reservation is checked later.
    let network = consistency::find_local_first(&member, |intent| {
        let network = intent.network(&request.network)?;
        if !request.netns.is_empty() {
            intent.check_in_network(member.node, network)?;
        }
        Ok::<_, IntentError>(network.id)
    })
    .await?;
    let declaration = request.container_info.as_ref().and_then(|info| info.declaration.as_ref());
    if let Some(declaration) = declaration.filter(|_| !request.netns.is_empty()) {
        let wanted = wanted_options(declaration, &request.labels);
        request.service = declared::provide(&context, &member, declaration, &wanted, network).await?;
    }
    if let Some(service) = &request.service {
        check_service(&member, service).await?;
    }
    ports::check_ports_of_endpoint(&member, &request).await?;
    let netns =
        if request.netns.is_empty() { NetnsRef::reservation() } else { netns::resolve(&request.netns)? };
    attach_to(&context, &member, &request, netns).await
}

/// Attaches a namespace for a request that has passed its checks.
pub(super) async fn attach_to(
    context: &Context,
    member: &MemberHandle,
    request: &EndpointAttach,
    netns: NetnsRef,
) -> Result<EndpointRow, ApiError> {
    let random = Random { id: rand::random(), mac: rand::random() };
    let mut attempts = Attempts::new(context, member);
    loop {
        let ifnames = interfaces_in(&netns).await?;
        let exhausted = attempts.exhausted.clone();
        let params =
            AttachRequest { endpoint: request.clone(), netns: netns.clone(), ifnames, exhausted, random };
        match context.ask(|reply| Request::Attach(Box::new(params), reply)).await? {
            AttachOutcome::Attached(attachment) => return row_of(context, member, &attachment),
            AttachOutcome::Retry(error) => attempts.pause(error).await?,
            AttachOutcome::NeedsGrant(command) => attempts.get_grant(*command).await?,
        }
    }
}

/// Checks that this node may have a backend of the service, and that the host's ports are free for it.
pub(super) async fn check_service(member: &MemberHandle, reference: &str) -> Result<(), ApiError> {
    let publish = consistency::find_local_first(member, |intent| {
        let service = intent.service(reference)?;
        intent.check_in_service(member.node, service)?;
        Ok::<_, IntentError>(service.publish.clone())
    });
    ports::check_host_ports(member, &publish.await?).await
}

pub(crate) async fn inspect(context: Context, reference: String) -> Result<EndpointRow, ApiError> {
    let member = context.member()?;
    let (node, endpoint) = resolve(&context.state(), &member, &reference)?;
    row(&context, &member, node, endpoint)
}

pub(crate) async fn interface(context: Context, reference: String) -> Result<EndpointInterface, ApiError> {
    let state = context.state();
    let (_, Endpoint { id, name, .. }) = resolve(&state, &context.member()?, &reference)?;
    let attachment = state.attachments.get(&id).ok_or_else(|| not_local(id))?;
    let interface = Netlink::interface_of(attachment).await.map_err(internal)?;
    let error = format!("endpoint {name} has no interface {}", attachment.ifname);
    let gone = ApiError::new(ErrorCode::NotFound, error).hint("detach the endpoint, and attach it again");
    interface.ok_or(gone)
}

pub(crate) async fn update(
    context: Context,
    reference: String,
    mut change: EndpointUpdate,
) -> Result<EndpointRow, ApiError> {
    let member = context.member()?;
    let (_, endpoint) = resolve(&context.state(), &member, &reference)?;
    // The container runs already, so the rest of the change applies without its service, too.
    let provided = declared::provide_late(&context, &member, &endpoint, &mut change).await;
    if let Some(service) = change.service.as_ref().filter(|service| !service.is_empty()) {
        check_service(&member, service).await?;
    }
    match context.ask(|reply| Request::Update(endpoint.id, Box::new(change), reply)).await? {
        AttachOutcome::Attached(attachment) => Ok(provided.and(row_of(&context, &member, &attachment))?),
        AttachOutcome::Retry(error) => Err(error),
        AttachOutcome::NeedsGrant(_) => Err(internal(anyhow::anyhow!("a change needs no addresses"))),
    }
}

pub(crate) async fn detach(context: Context, reference: String) -> Result<EndpointRow, ApiError> {
    let member = context.member()?;
    let (node, endpoint) = resolve(&context.state(), &member, &reference)?;
    let row = row(&context, &member, node, endpoint)?;
    if node != member.node {
        let name = &row.endpoint.name;
        let host = &row.hostname;
        return Err(ApiError::new(ErrorCode::Conflict, format!("endpoint {name} is on node {host}"))
            .hint(format!("detach it there: run `overlayctl endpoint detach {name}` on {host}")));
    }
    context.ask(|reply| Request::Detach(row.endpoint.id, reply)).await?;
    Ok(row)
}

/// Returns a row for every known endpoint, sorted by network and name.
pub(crate) fn rows(context: &Context, member: &MemberHandle) -> Vec<EndpointRow> {
    let state = context.state();
    let local = state.attachments.values().chain(state.missing.values());
    let local = local.map(|attachment| (member.node, attachment.endpoint.clone()));
    let remote = member.snapshot();
    let ignored = remote.view.only_ignored();
    let remote = remote.view.endpoints().chain(ignored.endpoints()).filter(|(node, _)| *node != member.node);
    let all = local.chain(remote.map(|(node, endpoint)| (node, endpoint.clone())));
    // An endpoint whose network was removed has no row, because it is about to be detached.
    let mut rows: Vec<_> =
        all.filter_map(|(node, endpoint)| row(context, member, node, endpoint).ok()).collect();
    rows.sort_by(|a, b| (&a.network_name, &a.endpoint.name).cmp(&(&b.network_name, &b.endpoint.name)));
    rows
}

pub(crate) fn resolve(
    state: &AgentState,
    member: &MemberHandle,
    reference: &str,
) -> Result<(NodeId, Endpoint), ApiError> {
    let intent = member.intent();
    let snapshot = member.snapshot();
    let among =
        |attachments| attach::resolve_endpoint(reference, member.node, &intent, &snapshot.view, attachments);
    let ignored = snapshot.view.only_ignored();
    let none = Default::default();
    let found = among(&state.attachments).or_else(|error| {
        let among_ignored = |_| attach::resolve_endpoint(reference, member.node, &intent, &ignored, &none);
        among(&state.missing).or_else(among_ignored).map_err(|_| error)
    })?;
    Ok((found.owner, found.endpoint.clone()))
}

pub(super) fn row_of(
    context: &Context,
    member: &MemberHandle,
    attachment: &Attachment,
) -> Result<EndpointRow, ApiError> {
    row(context, member, member.node, attachment.endpoint.clone())
}

pub(crate) fn row(
    context: &Context,
    member: &MemberHandle,
    node: NodeId,
    endpoint: Endpoint,
) -> Result<EndpointRow, ApiError> {
    let intent = member.intent();
    let Some(network) = intent.networks.get(&endpoint.network) else {
        return Err(ApiError::new(
            ErrorCode::NotFound,
            format!("the network of endpoint {} was removed", endpoint.name),
        ));
    };
    let hostname = intent.hostname(node);
    let state = context.state();
    let missing = state.missing.get(&endpoint.id);
    let local = missing.or_else(|| state.attachments.get(&endpoint.id)).map(|attachment| EndpointLocal {
        netns: attachment.netns.path.display().to_string(),
        ifname: attachment.ifname.clone(),
        host_ifname: attachment.host_ifname(&context.config.veth_prefix),
        handover_ifname: attachment.handover_ifname(&context.config.veth_prefix),
        addresses: network.interface_addresses(&endpoint),
        gateways: network.default_gateways(&endpoint),
        ports: attachment.ports.clone(),
        resolvers: network.subnets.iter().map(|subnet| subnet.gateway).collect(),
        dns_zone: context.config.dns_zone.clone(),
        dns_search: resolv_conf::of_host(&context.config.resolv_conf).search,
        host_addresses: if network.options.internal {
            Vec::new()
        } else {
            host_access::addresses(&endpoint, &attachment.host_ifname(&context.config.veth_prefix))
        },
        missing: missing.map(|attachment| netns::display_name(&attachment.netns.path)),
    });
    let ignored = intent.why_ignored(node, &endpoint).map(|unmet| unmet.to_string());
    Ok(EndpointRow { endpoint, network_name: network.name.clone(), node, hostname, local, ignored })
}
