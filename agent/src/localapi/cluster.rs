//! Creates, joins, restores and leaves a cluster.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use axum::extract::State;
use overlay::api::{
    ApiError, ClusterInit, ClusterInitialized, ClusterJoin, ClusterJoined, ClusterLeave, ClusterLeft,
    ClusterRestore, ErrorCode,
};
use overlay::intent::{Cluster, Command};
use overlay::model::{Node, NodeId, Role};

use super::{ApiResult, Body, Context, Json, addresses, managers, parse};
use crate::cluster_api::Exclusion;
use crate::error::{already_member, internal};
use crate::eventloop::Request;
use crate::gossip::Signer;
use crate::identity::TokenError;
use crate::intent_follower::{self, ProposeError};
use crate::kernel::netlink::Netlink;
use crate::managers::{ClusterError, NewCluster, delete_membership, init_cluster};
use crate::member::description::describe_node;
use crate::state::MemberHandle;
use crate::store::{Key, Store};

/// The time that `join` waits for the first facts from gossip.
const GOSSIP_SYNC_TIMEOUT: Duration = Duration::from_secs(2);

/// The time that `init --force-new-cluster` waits for the manager role to start.
const ROLE_START_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn init(State(context): State<Context>, body: Body) -> ApiResult<ClusterInitialized> {
    let request: ClusterInit = parse(&body)?;
    if request.force_new_cluster {
        return force_new_cluster(&context).await;
    }
    let lifetime = request.cert_lifetime.unwrap_or(Cluster::CERT_LIFETIME);
    let create = move |store: &Store, node| init_cluster(store, node, lifetime);
    create_cluster(&context, (request.advertise_addr, request.listen_addr), create).await
}

pub(super) async fn restore(State(context): State<Context>, body: Body) -> ApiResult<ClusterInitialized> {
    let ClusterRestore { backup, advertise_addr, listen_addr } = parse(&body)?;
    create_cluster(&context, (advertise_addr, listen_addr), move |store, node| {
        crate::managers::restore(store, &backup, node)
    })
    .await
}

/// Makes this node the only manager of a new cluster. `create` stores the cluster's state.
async fn create_cluster(
    context: &Context,
    addresses: (Option<IpAddr>, Option<IpAddr>),
    create: impl FnOnce(&Store, Node) -> Result<NewCluster, ClusterError> + Send + 'static,
) -> ApiResult<ClusterInitialized> {
    let _entering = context.entering.lock().await;
    if let Ok(member) = context.member() {
        return Err(already_member(&member.intent()).into());
    }
    let addr = choose_addresses(context, addresses, None).await?;
    let node = describe_this_node(context, NodeId::from_bytes(rand::random()), addr, true).await?;
    let id = node.id;
    let store = context.store.clone();
    let created = tokio::task::spawn_blocking(move || create(&store, node)).await;
    let token = created.map_err(internal)??.token.to_string();
    start_membership(context, Vec::new()).await?;
    let manager = SocketAddr::new(addr, context.config.api_port);
    Ok(Json(ClusterInitialized { node: id, join_token: token, manager }))
}

async fn force_new_cluster(context: &Context) -> ApiResult<ClusterInitialized> {
    let member = context.member()?;
    if !member.intent().is_manager(member.node) {
        let error = ApiError::new(ErrorCode::Conflict, "this node is not a manager of its cluster");
        return Err(error
            .hint("run it on a remaining manager; if there is none, restore a backup with `overlayctl cluster restore`")
            .into());
    }
    context.ask(Request::ForceNewCluster).await?;
    let member = context.member()?;
    // The manager role starts a moment after the membership. An error that prevents it is reported below.
    let mut role = member.role.status();
    let started = role.wait_for(|role| role.running || role.last_error.is_some());
    drop(tokio::time::timeout(ROLE_START_TIMEOUT, started).await);
    let token = managers::token(context, &member, Role::Worker).await?;
    Ok(Json(ClusterInitialized { node: member.node, join_token: token.token, manager: token.manager }))
}

pub(super) async fn join(State(context): State<Context>, body: Body) -> ApiResult<ClusterJoined> {
    let request: ClusterJoin = parse(&body)?;
    Ok(Json(join_with(&context, request).await?))
}

pub(super) async fn join_with(context: &Context, request: ClusterJoin) -> Result<ClusterJoined, ApiError> {
    let _entering = context.entering.lock().await;
    if let Ok(member) = context.member() {
        return Err(already_member(&member.intent()));
    }
    let token = request.token.parse().map_err(|error: TokenError| {
        ApiError::new(ErrorCode::Invalid, error.to_string()).hint(error.hint())
    })?;
    let addr =
        choose_addresses(context, (request.advertise_addr, request.listen_addr), Some(request.manager.ip()))
            .await?;
    let node = describe_this_node(context, NodeId::from_bytes(rand::random()), addr, false).await?;
    let id = node.id;
    let joined = intent_follower::join(&token, request.manager, node).await?;
    let store = context.store.clone();
    tokio::task::spawn_blocking(move || joined.save(&store)).await.map_err(internal)??;
    start_membership(context, vec![request.manager]).await?;
    // Waits for gossip, so that a script can usually continue at once. Only `status --wait` guarantees it.
    let mut facts = context.member()?.facts;
    drop(tokio::time::timeout(GOSSIP_SYNC_TIMEOUT, facts.wait_for(|snapshot| snapshot.synced)).await);
    let manager = context.member()?.intent().is_manager(id);
    Ok(ClusterJoined { node: id, role: if manager { Role::Manager } else { Role::Worker } })
}

pub(super) async fn leave(State(context): State<Context>, body: Body) -> ApiResult<ClusterLeft> {
    let ClusterLeave { force } = parse(&body)?;
    let member = context.member()?;
    let node = member.node;
    if !force {
        check_can_leave(&context, &member)?;
    }
    let outcome = remove_this_node(&member).await;
    if !force {
        outcome.clone()?;
    }
    context.ask(Request::Leave).await?;
    Ok(Json(ClusterLeft { node, still_listed: outcome.err().map(|error| error.to_string()) }))
}

/// Refuses if this node is a manager or has endpoints, because they would be lost.
fn check_can_leave(context: &Context, member: &MemberHandle) -> Result<(), ApiError> {
    let conflict = |text: String, hint: &str| Err(ApiError::new(ErrorCode::Conflict, text).hint(hint));
    if member.intent().is_manager(member.node) {
        return conflict(
            "this node is a manager".to_owned(),
            "demote it first with `overlayctl node demote`, or use --force",
        );
    }
    match context.state().attachments.len() {
        0 => Ok(()),
        count => conflict(
            format!("this node has {count} endpoints"),
            "detach them first with `overlayctl endpoint detach $(overlayctl endpoint ls --local -q)`, or use --force",
        ),
    }
}

/// Asks the managers to remove this node. The last manager has nobody to ask.
async fn remove_this_node(member: &MemberHandle) -> Result<(), ProposeError> {
    let (id, intent) = (member.node, member.intent());
    if intent.managers().all(|node| node.id == id) {
        return Ok(());
    }
    let remove = async || match member.log.propose(Command::RemoveNode { id, force: true }).await {
        Ok(_) | Err(ProposeError::Excluded(Exclusion::Removed | Exclusion::Unknown)) => Ok(()),
        Err(error) => Err(error),
    };
    // A manager that removes this node closes the connection, perhaps before its answer arrives. A second request is
    // then told that the node was removed.
    match remove().await {
        Err(error) => remove().await.map_err(|_| error),
        done => done,
    }
}

/// Starts the stored membership, or deletes it if it cannot start.
async fn start_membership(context: &Context, seeds: Vec<SocketAddr>) -> Result<(), ApiError> {
    let Err(error) = context.ask(|reply| Request::Join(seeds, reply)).await else { return Ok(()) };
    let store = context.store.clone();
    tokio::task::spawn_blocking(move || delete_membership(&store)).await.map_err(internal)??;
    Err(error)
}

/// Chooses the address to advertise: the requested one, the configured one, or the source address of packets to `peer`.
/// If another address is given to listen on, it is stored.
async fn choose_addresses(
    context: &Context,
    (requested, listen): (Option<IpAddr>, Option<IpAddr>),
    peer: Option<IpAddr>,
) -> Result<IpAddr, ApiError> {
    let netlink = Netlink::open().map_err(internal)?;
    let configured = context.config.advertise_addr.as_ref().filter(|_| requested.is_none());
    let addr = match requested.or(addresses::of_setting(context, configured, peer).await?) {
        Some(addr) => addr,
        None => netlink.source_towards(peer).await.map_err(|error| {
            ApiError::new(ErrorCode::Invalid, format!("no address to advertise: {error:#}"))
                .hint("set --advertise-addr to an address of this node that the other nodes can reach")
        })?,
    };
    let own = listen.unwrap_or(addr);
    if own.is_ipv4() != addr.is_ipv4() {
        let text = format!("{addr} cannot be translated to {own}, which is of another address family");
        return Err(ApiError::new(ErrorCode::Invalid, text)
            .hint("use two IPv4 addresses or two IPv6 addresses for --advertise-addr and --listen-addr"));
    }
    if let Err(error) = netlink.underlay(own, addr).await {
        let error = ApiError::new(ErrorCode::Invalid, format!("{addr} cannot be advertised: {error:#}"));
        let hint = match netlink.source_towards(peer).await {
            Ok(source) if listen.is_none() && source != addr && source.is_ipv4() == addr.is_ipv4() => {
                format!(
                    "use an address of one of this node's interfaces; if a router or your cloud translates {addr} to \
                     {source}, add `--listen-addr {source}`"
                )
            }
            _ => "use an address of one of this node's interfaces; `ip address` lists them".to_owned(),
        };
        return Err(error.hint(hint));
    }
    match listen.filter(|listen| *listen != addr) {
        Some(listen) => context.store.put(Key::ListenAddr, &listen)?,
        None => context.store.remove(Key::ListenAddr)?,
    }
    Ok(addr)
}

async fn describe_this_node(
    context: &Context,
    id: NodeId,
    addr: IpAddr,
    manager: bool,
) -> Result<Node, ApiError> {
    let key = Signer::load_or_create(&context.store)?.public_key();
    describe_node(&context.config, id, addr, manager, &key).await.map_err(internal)
}
