//! Gives this node another address.

use std::time::Duration;

use overlay_api::{ApiError, ClusterAddressSet, ClusterSetAddress, ErrorCode};
use overlay_core::cluster::intent::{Command, State as ManagersState, apply};
use overlay_core::cluster::model::Node;
use overlayd_cluster::follower::Home;
use overlayd_cluster::managers::Recall;
use overlayd_kernel::netlink::Netlink;
use tokio::time::timeout;

use super::entering::choose_addresses;
use super::managers::own_node;
use crate::error::internal;
use crate::localapi::Context;
use crate::node::member::address::{find_original, is_displaced};

/// How long the command waits for the managers to accept the address. That may take an election.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) async fn set(
    context: Context,
    ClusterSetAddress { advertise_addr, listen_addr, manager }: ClusterSetAddress,
) -> Result<ClusterAddressSet, ApiError> {
    let member = context.member()?;
    let (me, intent, state) = (member.node, member.intent(), member.address.borrow().clone());
    let known = own_node(&member, &intent)?;
    let other = intent.nodes.values().filter(|node| node.id != me).max_by_key(|node| node.manager);
    let peer = manager.map(|manager| manager.ip()).or(other.map(|node| node.addr));
    let addresses = choose_addresses(&context, (advertise_addr, listen_addr), peer).await?;
    let addr = addresses.advertised;
    // The managers would refuse it too, but by then this node would have given up its address.
    let moved = Node { addr, ..known.clone() };
    let mut expected = (*intent).clone();
    // A worker may have swapped addresses with another one, which the managers still list at the new address.
    let has_replaced_own = !known.manager && state.problem().is_some() && addr == addresses.listen;
    if let Some(holder) =
        intent.nodes.values().find(|node| node.addr == addr && node.id != me && !node.manager)
        && (has_replaced_own || is_displaced(&context.identity(&intent)?, known).await)
    {
        expected.nodes.remove(&holder.id);
    }
    expected.check_description(&moved)?;
    // A node that has lost its address would not hear of the operator's choice. It moves, and the managers decide.
    if state.problem().is_none() {
        expected.check_clear_text_of_move(known, addr)?;
    }
    apply(&mut ManagersState::without_secrets(expected), &Command::PutNode(moved))?;

    // With its present address, this host would answer itself.
    let own = Netlink::open().map_err(internal)?.interfaces().await.map_err(internal)?.addresses();
    let is_here = |place: &_| *place == state.addresses.advertised && own.contains(&state.addresses.listen);
    let places: Vec<_> =
        [known.addr, state.addresses.advertised].into_iter().filter(|it| !is_here(it)).collect();
    if let Some(original) = find_original(&context.identity(&intent)?, &intent, places).await
        && let Some((cause, hint)) =
            overlay_core::cluster::address::Standing::Clone(original).explain(addresses.listen)
    {
        return Err(ApiError::new(ErrorCode::Conflict, cause).hint(hint));
    }

    context
        .restart_with(manager.into_iter().collect(), move |store| {
            if intent.is_manager(me) {
                let mut recall = Recall::load(store)?;
                recall.add_members(me, &intent);
                recall.save(store)?;
            }
            Ok(Home::new(me, addr).save(store, addresses.listen)?)
        })
        .await?;
    let member = context.member()?;
    let mut intents = member.log.watch();
    let accepted = intents.wait_for(|intent| intent.nodes.get(&me).is_some_and(|node| node.addr == addr));
    if !matches!(timeout(ACCEPT_TIMEOUT, accepted).await, Ok(Ok(_))) {
        let cause =
            member.address.borrow().refusal.clone().unwrap_or_else(|| "they do not answer".to_owned());
        let text = format!("this node uses {addr} now, but the managers have not accepted it yet: {cause}");
        let mut hint = "the node goes on trying; if it has swapped addresses with another one, run this command there too; \
                        let the new address through the other nodes' firewalls; if the managers have \
                        new addresses too, name one with --manager".to_owned();
        if member.is_majority_lost() {
            hint += "; only if most of them have, run on one of them `overlayctl cluster init --force-new-cluster`";
        }
        return Err(ApiError::new(ErrorCode::Unavailable, text).hint(hint));
    }
    Ok(ClusterAddressSet { node: me, addr })
}
