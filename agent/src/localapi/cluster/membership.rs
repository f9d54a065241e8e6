//! Creates, joins and leaves a cluster.

use std::net::SocketAddr;
use std::time::Duration;

use overlay_api::http::Extended;
use overlay_api::model::{ClearText, ClusterOptions, Nat, NodeId, Role, Seconds, Tunnel};
use overlay_api::{
    ApiError, ClusterInit, ClusterInitialized, ClusterJoin, ClusterJoined, ClusterLeave, ClusterLeft,
    EphemeralJoin, ErrorCode,
};
use overlay_core::cluster::address::Standing;
use overlay_core::cluster::intent::{Cluster, EncryptionError, IntentError};
use overlay_core::cluster::model::Node;
use overlay_core::cluster::underlay::is_public;
use overlay_core::membership::Transition;
use overlay_core::projects::data_on;
use overlayd_cluster::follower::{self, JoinError, NewMembership, ProposeError};
use overlayd_cluster::identity::Token;
use overlayd_cluster::managers::init_cluster;
use overlayd_cluster::peers::Exclusion;

use super::approach::{self, Approach};
use super::entering::{choose_addresses, describe_this_node, start_membership, store_listen_addr};
use super::recovery;
use crate::datapath::encryption::first_tunnel;
use crate::error::{already_member, internal};
use crate::eventloop::Request;
use crate::localapi::Context;
use crate::node::state::MemberHandle;

/// The time that `join` waits for the first facts from gossip.
const GOSSIP_SYNC_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn init(
    context: Context,
    Extended { base: request, more: options }: Extended<ClusterInit, ClusterOptions>,
) -> Result<ClusterInitialized, ApiError> {
    if request.force_new_cluster {
        return recovery::force_new_cluster(&context).await;
    }
    let _entering = context.entering.lock().await;
    if let Ok(member) = context.member() {
        return Err(not_for_members(&member));
    }
    let lifetime = request.cert_lifetime.unwrap_or(Cluster::CERT_LIFETIME);
    let addresses = choose_addresses(&context, (request.advertise_addr, request.listen_addr), None).await?;
    let tunnel = if request.encrypt {
        Some(first_tunnel(&context.config, &context.store).await?)
    } else if is_public(addresses.advertised) && options.clear_text() == ClearText::Private {
        let why = format!("a cluster on the public address {} encrypts", addresses.advertised);
        let or = "or add --no-encrypt, if others may read the containers' packets";
        Some(first_tunnel(&context.config, &context.store).await.map_err(|error| ApiError {
            error: format!("{why}, but {}", error.error),
            hint: error.hint.map(|hint| format!("{hint}; {or}")),
            ..error
        })?)
    } else {
        None
    };
    let addr = store_listen_addr(&context, addresses)?;
    let node = Node {
        tunnel,
        ..describe_this_node(&context, NodeId::from_bytes(rand::random()), addr, true).await?
    };
    let id = node.id;
    let store = context.store.clone();
    let options = options.or(ClusterOptions::of_new_cluster());
    let created = tokio::task::spawn_blocking(move || init_cluster(&store, node, lifetime, options)).await;
    let token = created.map_err(internal)??.token.to_string();
    start_membership(&context, Vec::new()).await?;
    let manager = SocketAddr::new(addr, context.config.api_port);
    Ok(ClusterInitialized { node: id, join_token: token, manager, recovery: None })
}

/// Why a host that has a node's state cannot create or join a cluster.
fn not_for_members(member: &MemberHandle) -> ApiError {
    member.check_is_node().err().unwrap_or_else(|| already_member(&member.intent()))
}

pub(crate) async fn join(context: Context, request: ClusterJoin) -> Result<ClusterJoined, ApiError> {
    let timeout = context.config.ephemeral.then_some(Seconds(context.config.ephemeral_timeout));
    join_with(&context, request, timeout).await
}

pub(crate) async fn join_ephemeral(
    context: Context,
    request: EphemeralJoin,
) -> Result<ClusterJoined, ApiError> {
    let timeout = request.timeout.unwrap_or(Seconds(context.config.ephemeral_timeout));
    join_with(&context, request.join, Some(timeout)).await
}

/// Joins a cluster, as an ephemeral worker if there is a `timeout`.
async fn join_with(
    context: &Context,
    request: ClusterJoin,
    timeout: Option<Seconds>,
) -> Result<ClusterJoined, ApiError> {
    let _entering = context.entering.lock().await;
    if let Ok(member) = context.member() {
        return Err(not_for_members(&member));
    }
    let token = request.token.parse()?;
    let approach = approach::find(context, &token, &request).await?;
    let Approach { manager, addresses, .. } = approach;
    let addr = store_listen_addr(context, addresses)?;
    let mut node = describe_this_node(context, NodeId::default(), addr, false).await?;
    node.labels.extend(timeout.map(|timeout| (Node::EPHEMERAL_LABEL.to_owned(), timeout.to_string())));
    let joined = match follower::join(&token, manager, node.clone()).await {
        Err(JoinError::Refused(IntentError::Encryption(EncryptionError::NoTunnel { .. }))) => {
            let tunnel = first_tunnel(&context.config, &context.store).await.map_err(|error| ApiError {
                error: format!("the cluster encrypts, but {}", error.error),
                ..error
            })?;
            join_encrypted(&token, &approach, node, tunnel).await?
        }
        joined => joined?,
    };
    let id = joined.identity.node;
    let store = context.store.clone();
    tokio::task::spawn_blocking(move || joined.save(&store)).await.map_err(internal)??;
    start_membership(context, vec![manager]).await?;
    // Waits for gossip, so that a script can usually continue at once. Only `status --wait` guarantees it.
    let mut facts = context.member()?.facts;
    drop(tokio::time::timeout(GOSSIP_SYNC_TIMEOUT, facts.wait_for(|snapshot| snapshot.synced)).await);
    let manager = context.member()?.intent().is_manager(id);
    Ok(ClusterJoined { node: id, role: if manager { Role::Manager } else { Role::Worker } })
}

async fn join_encrypted(
    token: &Token,
    approach: &Approach,
    node: Node,
    tunnel: Tunnel,
) -> Result<NewMembership, JoinError> {
    let join = |nat| {
        let tunnel = Some(Tunnel { nat, ..tunnel.clone() });
        follower::join(token, approach.manager, Node { tunnel, ..node.clone() })
    };
    if approach.is_behind_router(token, &node).await {
        match join(Some(Nat { private: Some(node.addr), public: None })).await {
            // The token is a manager's. Such a host has its own address, and `doctor` names the ports to open.
            Err(JoinError::Refused(IntentError::Encryption(EncryptionError::ManagerBehindNat {
                ..
            }))) => {}
            joined => return joined,
        }
    }
    join(approach.nat.clone()).await
}

pub(crate) async fn leave(
    context: Context,
    ClusterLeave { force }: ClusterLeave,
) -> Result<ClusterLeft, ApiError> {
    let member = context.member()?;
    let node = member.node;
    if let Err(doubt) = member.check_is_node() {
        // The managers are not told: they would remove the original.
        let standing = member.address.borrow().standing;
        let loses_nothing = match standing {
            Standing::Clone(_) => true,
            Standing::OtherMachine => context.state().attachments.is_empty(),
            Standing::Itself | Standing::Waiting | Standing::NewAddress(_) => false,
        };
        if !force && !loses_nothing {
            return Err(doubt);
        }
        context.ask(Request::Leave).await?;
        return Ok(ClusterLeft { node, still_listed: None, only_locally: true });
    }
    if !force {
        check_can_leave(&context, &member)?;
    }
    let outcome = remove_this_node(&member).await;
    if !force {
        outcome.clone()?;
    }
    context.ask(Request::Leave).await?;
    // The next step of a script may stop the driver.
    overlayd_docker::update_networks().await;
    let still_listed = outcome.err().map(|error| error.to_string());
    Ok(ClusterLeft { node, still_listed, only_locally: false })
}

/// Refuses if this node has data or endpoints, or is a manager, because they would be lost.
fn check_can_leave(context: &Context, member: &MemberHandle) -> Result<(), ApiError> {
    let conflict = |text: String, hint: &str| Err(ApiError::new(ErrorCode::Conflict, text).hint(hint));
    // This comes first, because the other hints offer --force.
    if let Some(data) = data_on(&member.intent().projects(), member.node) {
        return conflict(data.cause, &format!("first {}. If the data is not needed, use --force", data.hint));
    }
    if member.intent().is_manager(member.node) {
        return conflict(
            "this node is a manager".to_owned(),
            "demote it first with `overlayctl node demote self`; the last manager leaves only with --force, which ends the cluster",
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
    let id = member.node;
    let intent = member.intent();
    if intent.managers().all(|node| node.id == id) {
        return Ok(());
    }
    let remove = async || match member.log.propose(Transition::Leave(id).into()).await {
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
