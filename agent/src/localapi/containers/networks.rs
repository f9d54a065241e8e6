//! Lists, creates, changes and removes networks. Networks are intent, so every change is proposed to the managers.

use overlay_api::former::{NetworkBody, NetworkCreateBody};
use overlay_api::model::NetworkId;
use overlay_api::{
    ApiError, EndpointRow, ErrorCode, NetworkCreate, NetworkDetail, NetworkService, NetworkUpdate,
};
use overlay_core::cluster::intent::{Command, CreateNetwork, Intent, IntentError, Reply};
use overlay_core::cluster::model::{Network, Node};
use overlay_core::containers::removal::{self, Keep, Need};
use overlay_core::datapath::reconcile::desired;
use overlayd_cluster::follower::ProposeError;
use overlayd_cluster::peers::table::NEED;
use overlayd_cluster::peers::wire::NeedRequest;

use crate::containers::network_users;
use crate::error::internal;
use crate::localapi::{Context, consistency};
use crate::node::state::MemberHandle;

pub(crate) async fn list(context: Context) -> Result<Vec<NetworkBody>, ApiError> {
    let mut networks: Vec<_> = context.member()?.intent().networks.values().cloned().collect();
    networks.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(networks.into_iter().map(view).collect())
}

pub(crate) async fn list_local(context: Context) -> Result<Vec<NetworkBody>, ApiError> {
    let networks = context.state().member.as_ref().map(|member| member.intent().networks.clone());
    Ok(networks.unwrap_or_default().into_values().map(view).collect())
}

pub(crate) async fn create(context: Context, request: NetworkCreateBody) -> Result<NetworkBody, ApiError> {
    let request = NetworkCreate::try_from(request)?;
    let member = context.member()?;
    let asked = CreateNetwork {
        id: NetworkId::from_bytes(rand::random()),
        name: request.name,
        subnets: request.subnets,
        gateways: request.gateways,
        options: request.options,
        labels: request.labels,
    };
    let network = network_in(propose_with_subnet(&member, &asked).await?)?;
    wait_until_usable(&member, network.id).await;
    Ok(view(network))
}

/// Waits until a container of this host can start in a new network, or until a timeout.
pub(crate) async fn wait_until_usable(member: &MemberHandle, network: NetworkId) {
    consistency::wait_for_intent(member, |intent| intent.networks.contains_key(&network)).await;
    overlayd_docker::update_networks().await;
}

fn view(network: Network) -> NetworkBody {
    overlay_api::model::Network::from(network).into()
}

fn network_in(reply: Reply) -> Result<Network, ApiError> {
    match reply {
        Reply::Network(network) => Ok(network),
        _ => Err(internal(anyhow::anyhow!("the manager's answer is not a network"))),
    }
}

/// Chooses again if another network has taken the default subnet meanwhile.
async fn propose_with_subnet(member: &MemberHandle, asked: &CreateNetwork) -> Result<Reply, ApiError> {
    let choose = || {
        let mut network = asked.clone();
        member.intent().choose_subnets(std::slice::from_mut(&mut network)).map(|()| network)
    };
    loop {
        let network = choose()?;
        let outcome = member.log.propose(Command::CreateNetwork(network.clone())).await;
        let overlaps = matches!(
            outcome,
            Err(ProposeError::Refused(
                IntentError::NetworkOverlap { .. } | IntentError::UnderlayOverlap { .. }
            ))
        );
        if overlaps && network != *asked {
            // If this fails, that is the cause to name: the user has not chosen the subnet.
            consistency::sync_replica(member).await?;
        }
        if !overlaps || choose()? == network {
            return Ok(outcome?);
        }
    }
}

pub(crate) async fn inspect(context: Context, reference: String) -> Result<NetworkDetail, ApiError> {
    let shared = context.state();
    let member = context.member()?;
    let network =
        consistency::find_local_first(&member, |intent| intent.network(&reference).cloned()).await?;
    let endpoints = rows_of(&context, &member, &network);
    let effective_mtu =
        desired::effective_mtu(&network, &member.snapshot().view, shared.local.underlay.as_ref());
    let services = services_in(&member.intent(), &network);
    Ok(NetworkDetail { network: network.into(), effective_mtu, endpoints, services })
}

pub(crate) async fn update(
    context: Context,
    reference: String,
    update: NetworkUpdate,
) -> Result<NetworkBody, ApiError> {
    let member = context.member()?;
    let before = consistency::find_latest(&member, |intent| intent.network(&reference).cloned()).await?;
    let Some(command) = Command::of_update(&before, update)? else { return Ok(view(before)) };
    let network = network_in(member.log.propose(command).await?)?;
    consistency::wait_for_intent(&member, |intent| intent.networks.get(&network.id) == Some(&network)).await;
    Ok(view(network))
}

pub(crate) async fn remove(context: Context, reference: String) -> Result<NetworkBody, ApiError> {
    remove_unless(Keep::ForContainers, &context, &reference).await
}

pub(crate) async fn remove_unused(context: Context, reference: String) -> Result<NetworkBody, ApiError> {
    remove_unless(Keep::InDoubt, &context, &reference).await
}

async fn remove_unless(keep: Keep, context: &Context, reference: &str) -> Result<NetworkBody, ApiError> {
    let member = context.member()?;
    let network = consistency::find_latest(&member, |intent| intent.network(reference).cloned()).await?;
    check_unused(keep, context, &member, &network).await?;
    let intent = member.intent();
    // The managers refuse a worker's removal, and its services must not be gone by then.
    let commands = match intent.is_manager(member.node) {
        true => removal::commands(&intent, &network)?,
        false => vec![Command::RemoveNetwork { id: network.id }],
    };
    for command in commands {
        member.log.propose(command).await?;
    }
    consistency::wait_for_intent(&member, |intent| !intent.networks.contains_key(&network.id)).await;
    Ok(view(network))
}

/// Checks that a network has no endpoints, and that no node needs it.
pub(crate) async fn check_unused(
    keep: Keep,
    context: &Context,
    member: &MemberHandle,
    network: &Network,
) -> Result<(), ApiError> {
    let mut rows = rows_of(context, member, network);
    // These go with their network.
    rows.retain(|row| !row.endpoint.is_of_host());
    // A reservation outlives its container for a moment. As on the other nodes, Docker is asked whether the container is there.
    rows.retain(|row| !(row.is_reserved() && row.endpoint.is_joined_by_docker()));
    if let Some(first) = rows.first() {
        return Err(in_use(network, first, rows.len()));
    }
    removal::check(&network.name, needs_of_nodes(context, member, network).await, keep)
}

/// Asks all nodes whether they need the network. Returns the needs with the nodes' host names.
async fn needs_of_nodes(
    context: &Context,
    member: &MemberHandle,
    network: &Network,
) -> impl Iterator<Item = (Need, String)> + use<> {
    let request = NeedRequest { id: network.id, name: network.name.clone() };
    let intent = member.intent();
    let snapshot = member.snapshot();
    let others = intent.nodes.values().filter(|node| node.id != member.node).cloned();
    let (asked, down): (Vec<Node>, Vec<Node>) = others.partition(|node| snapshot.alive.contains(&node.id));
    let (own, answers) = tokio::join!(
        network_users::of_this_node(context.store.clone(), request.clone()),
        member.peers.ask_each(asked, NEED, &request)
    );
    let answers = answers.into_iter().map(|(node, answer)| (node, answer.map_err(|error| error.to_string())));
    let down = down.into_iter().map(|node| (node, Err(removal::DOWN.to_owned())));
    let of_others = answers.chain(down).filter_map(|(node, answer)| {
        Some((answer.unwrap_or_else(|cause| Some(Need::Unknown(cause)))?, node.hostname))
    });
    of_others.chain(own.map(|need| (need, intent.hostname(member.node))))
}

fn services_in(intent: &Intent, network: &Network) -> Vec<NetworkService> {
    let attached = intent.services_in(network.id);
    let mut services: Vec<_> = attached
        .map(|service| NetworkService {
            name: service.name.clone(),
            vips: service.vips_in(network.id).collect(),
        })
        .collect();
    services.sort_by(|one, other| one.name.cmp(&other.name));
    services
}

fn rows_of(context: &Context, member: &MemberHandle, network: &Network) -> Vec<EndpointRow> {
    let mut rows = super::endpoints::rows(context, member);
    rows.retain(|row| row.endpoint.network == network.id);
    rows
}

fn in_use(network: &Network, first: &EndpointRow, count: usize) -> ApiError {
    let others = if count == 1 { String::new() } else { format!(" and {} more", count - 1) };
    let error = format!(
        "network {} is in use by endpoint {} on node {}{others}",
        network.name, first.endpoint.name, first.hostname
    );
    ApiError::new(ErrorCode::Conflict, error)
        .hint(format!("detach them first; `overlayctl endpoint ls --network {}` lists them", network.name))
}
