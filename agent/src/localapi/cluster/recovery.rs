//! Restores a backup, and recovers a cluster from its last manager.

use std::time::Duration;

use overlay_api::model::{NodeId, Role};
use overlay_api::{ApiError, ClusterInitialized, ClusterRestore, ErrorCode};
use overlay_core::cluster::intent::{FORK_HINT, Intent};
use overlay_core::cluster::model::Node;
use overlay_core::diagnosis::doctor::NO_AGREEMENT_HINT;
use overlayd_cluster::managers::{Inquiry, Restoration};
use overlayd_kernel::netlink::Netlink;

use super::entering::{choose_addresses, describe_this_node, start_membership, store_listen_addr};
use super::managers;
use crate::error::{already_member, internal};
use crate::localapi::Context;
use crate::node::state::MemberHandle;

/// The time that a recovery waits for the new manager to elect itself.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn restore(
    context: Context,
    request: ClusterRestore,
) -> Result<ClusterInitialized, ApiError> {
    let _entering = context.entering.lock().await;
    Ok(match context.member() {
        Ok(member) => restore_on_member(&context, &member, &request).await?,
        Err(_) => restore_on_new_node(&context, &request).await?,
    })
}

async fn restore_on_new_node(
    context: &Context,
    request: &ClusterRestore,
) -> Result<ClusterInitialized, ApiError> {
    let addresses = choose_addresses(context, (request.advertise_addr, request.listen_addr), None).await?;
    let id = NodeId::from_bytes(rand::random());
    let node = describe_this_node(context, id, addresses.advertised, true).await?;
    let restoration = Restoration::new(&request.backup, node.clone())?;
    if restoration.intent().encryption().needs_tunnel() {
        crate::datapath::encryption::check_host(&context.config).await?;
    }
    let inquiry = Inquiry::hold(&restoration.identity, &node, restoration.intent(), None).await?;
    let orphans =
        Netlink::open().map_err(internal)?.observe(&context.config).await.map_err(internal)?.links.veths;
    let (store, join_token) = (context.store.clone(), restoration.token.to_string());
    store_listen_addr(context, addresses)?;
    let stored = tokio::task::spawn_blocking(move || restoration.store(&store, &inquiry));
    let mut report = stored.await.map_err(internal)??;
    if !orphans.is_empty() {
        report.unrecovered.push(format!(
            "{} endpoints of this host, which only its lost state directory described: restart their containers",
            orphans.len()
        ));
    }
    start_membership(context, Vec::new()).await?;
    Ok(ClusterInitialized { node: id, join_token, manager: node.api_addr(), recovery: Some(report) })
}

/// The node keeps its id and its endpoints.
async fn restore_on_member(
    context: &Context,
    member: &MemberHandle,
    request: &ClusterRestore,
) -> Result<ClusterInitialized, ApiError> {
    let (intent, addresses) = (member.intent(), member.check_is_node()?);
    let is_same_cluster = intent.cluster.as_ref().is_some_and(|cluster| cluster.id == request.backup.cluster);
    let conflict = |text: &str, hint: &str| Err(ApiError::new(ErrorCode::Conflict, text).hint(hint));
    if !is_same_cluster {
        return Err(already_member(&intent));
    }
    if let Some(cause) = member.role.describe_fork() {
        return conflict(&cause, FORK_HINT);
    }
    if member.log.read().await.is_ok() {
        return Err(already_member(&intent).hint(
            "its managers answer, so nothing is lost; a restore undoes no change: to undo one, change it back",
        ));
    }
    if member.role.status().borrow().running {
        return conflict(
            "this manager still has the managers' state, and needs no backup",
            NO_AGREEMENT_HINT,
        );
    }
    if request.advertise_addr.is_some_and(|addr| addr != addresses.advertised)
        || request.listen_addr.is_some_and(|addr| addr != addresses.listen)
    {
        return conflict(
            &format!("this node has the address {}", addresses.advertised),
            "restore without an address, and change it afterwards with `overlayctl cluster set-address`",
        );
    }
    let node = own_description(member, &intent)?;
    let restoration = Restoration::new(&request.backup, node.clone())?;
    let clusters = intent.cluster.as_ref().zip(restoration.intent().cluster.as_ref());
    if clusters.is_some_and(|(own, old)| own.ca_generation > old.ca_generation) {
        return conflict(
            "the cluster's CA was rotated after this backup, so no node would trust the restored manager",
            "start a manager, or use a newer backup; only if all of these are lost for good, run \
             `overlayctl cluster leave --force` on every node, restore this backup, and let the others join again",
        );
    }
    let inquiry =
        Inquiry::hold(&restoration.identity, &node, restoration.intent(), Some(&*member.log)).await?;
    let join_token = restoration.token.to_string();
    let report = context.restart_with(Vec::new(), move |store| restoration.store(store, &inquiry)).await?;
    context.member()?.role.started().await;
    Ok(ClusterInitialized { node: node.id, join_token, manager: node.api_addr(), recovery: Some(report) })
}

pub(crate) async fn force_new_cluster(context: &Context) -> Result<ClusterInitialized, ApiError> {
    let member = context.member()?;
    member.check_is_node()?;
    let intent = member.intent();
    if !intent.is_manager(member.node) {
        let error = ApiError::new(ErrorCode::Conflict, "this node is not a manager of its cluster");
        return Err(error
            .hint("run it on a remaining manager; if there is none, restore a backup with `overlayctl cluster restore`, or without one, run `overlayctl cluster recover`"));
    }
    let (identity, node) = (context.identity(&intent)?, own_description(&member, &intent)?);
    // The replica knows more than the log if only the log went back.
    let own = member.log.fork().and(Some(&*member.log));
    let mut inquiry = Inquiry::hold(&identity, &node, &intent, own).await?;
    inquiry.note_forks(&member.role);
    let report = context
        .restart_with(Vec::new(), move |store| overlayd_cluster::managers::force_new_cluster(store, &inquiry))
        .await?;
    let member = context.member()?;
    member.role.started().await;
    wait_for_election(&member).await;
    let token = managers::token(context, &member, Role::Worker).await?;
    let (join_token, manager) = (token.token, token.manager);
    Ok(ClusterInitialized { node: member.node, join_token, manager, recovery: Some(report) })
}

/// The only manager elects itself a moment after its role has started.
pub(super) async fn wait_for_election(member: &MemberHandle) {
    let elected = async {
        while member.log.read().await.is_err() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    };
    drop(tokio::time::timeout(ELECTION_TIMEOUT, elected).await);
}

/// This node as the intent describes it, with the address that it has now.
pub(super) fn own_description(member: &MemberHandle, intent: &Intent) -> Result<Node, ApiError> {
    Ok(Node {
        addr: member.address.borrow().addresses.advertised,
        ..managers::own_node(member, intent)?.clone()
    })
}
