//! Manages floating addresses.

use std::time::Duration;

use overlay_api::model::FloatingAddress;
use overlay_api::{ApiError, FloatingMove, FloatingRow, FloatingUpdate};
use overlay_core::cluster::intent::{Batch, Command, FloatingCommand};
use tokio::time::timeout;

use super::{Context, consistency};
use crate::addresses::inspection;
use crate::addresses::moving::{self, look};
use crate::node::state::MemberHandle;

/// How long the creation or the change of an address waits for a node to announce it.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn list(context: Context) -> Result<Vec<FloatingRow>, ApiError> {
    let member = context.member()?;
    Ok(member.intent().floating.values().map(|address| row(&member, address)).collect())
}

pub(crate) async fn inspect(context: Context, reference: String) -> Result<FloatingRow, ApiError> {
    let member = context.member()?;
    Ok(row(&member, member.intent().floating_address(&reference)?))
}

pub(crate) async fn create(context: Context, address: FloatingAddress) -> Result<FloatingRow, ApiError> {
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    if member.intent().is_manager(member.node) {
        member.intent().check_new_floating(&address)?;
        inspection::check(&member, &address).await?;
    }
    member.log.propose(Command::Floating(FloatingCommand::Create(address.clone()))).await?;
    Ok(row_once_in_place(context, &member, &address).await)
}

pub(crate) async fn update(
    context: Context,
    reference: String,
    update: FloatingUpdate,
) -> Result<FloatingRow, ApiError> {
    let member = context.member()?;
    let before =
        consistency::find_latest(&member, |intent| intent.floating_address(&reference).cloned()).await?;
    let address = member.intent().updated_floating(&before, update)?;
    if member.intent().is_manager(member.node) {
        if address.constraints != before.constraints {
            inspection::check_constraints(&member.intent(), &address)?;
        }
        inspection::check(&member, &address).await?;
    }
    member
        .log
        .propose(Command::Batch(Batch { put_floating: vec![address.clone()], ..Batch::default() }))
        .await?;
    Ok(row_once_in_place(context, &member, &address).await)
}

pub(crate) async fn move_to(
    context: Context,
    reference: String,
    request: FloatingMove,
) -> Result<FloatingRow, ApiError> {
    let member = context.member()?;
    let address =
        consistency::find_local_first(&member, |intent| intent.floating_address(&reference).cloned()).await?;
    let node = consistency::find_node(&member.intent(), &member, &request.node)?.clone();
    moving::move_to(&member, context.state, &address, &node).await?;
    Ok(row(&member, &address))
}

pub(crate) async fn remove(context: Context, reference: String) -> Result<FloatingRow, ApiError> {
    let member = context.member()?;
    let address =
        consistency::find_latest(&member, |intent| intent.floating_address(&reference).cloned()).await?;
    member.log.propose(Command::Floating(FloatingCommand::Remove(address.name.clone()))).await?;
    consistency::wait_for_intent(&member, |intent| !intent.floating.contains_key(&address.name)).await;
    Ok(address.into())
}

/// Waits until the nodes have tested themselves for an address that has just been stored, so that the row's warnings are true.
async fn row_once_in_place(
    mut context: Context,
    member: &MemberHandle,
    address: &FloatingAddress,
) -> FloatingRow {
    consistency::wait_for_intent(member, |intent| intent.floating.get(&address.name) == Some(address)).await;
    drop(
        timeout(ANNOUNCE_TIMEOUT, context.state.wait_for(|_| look(member, address, |it| it.is_in_place())))
            .await,
    );
    row(member, address)
}

fn row(member: &MemberHandle, address: &FloatingAddress) -> FloatingRow {
    look(member, address, |overview| overview.row())
}
