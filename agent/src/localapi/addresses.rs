//! Manages floating addresses.

use std::time::Duration;

use overlay_api::model::FloatingAddress;
use overlay_api::{ApiError, FloatingRow};
use overlay_core::addresses::overview;
use overlay_core::cluster::intent::{Command, FloatingCommand};
use tokio::time::timeout;

use super::{Context, consistency};
use crate::addresses::inspection;
use crate::node::state::MemberHandle;

/// How long the creation of an address waits for a node to announce it.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn list(context: Context) -> Result<Vec<FloatingRow>, ApiError> {
    let member = context.member()?;
    Ok(member.intent().floating.values().map(|address| row(&member, address)).collect())
}

pub(crate) async fn inspect(context: Context, reference: String) -> Result<FloatingRow, ApiError> {
    let member = context.member()?;
    Ok(row(&member, member.intent().floating_address(&reference)?))
}

pub(crate) async fn create(mut context: Context, address: FloatingAddress) -> Result<FloatingRow, ApiError> {
    let (member, command) = (context.member()?, Command::Floating(FloatingCommand::Create(address.clone())));
    consistency::sync_replica(&member).await?;
    if member.intent().is_manager(member.node) {
        member.intent().check_new_floating(&address)?;
        inspection::check(&member, &address).await?;
    }
    member.log.propose(command).await?;
    consistency::wait_for_intent(&member, |intent| intent.floating.contains_key(&address.name)).await;
    drop(
        timeout(ANNOUNCE_TIMEOUT, context.state.wait_for(|_| !row(&member, &address).nodes.is_empty())).await,
    );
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

fn row(member: &MemberHandle, address: &FloatingAddress) -> FloatingRow {
    overview(address, &member.intent(), &member.snapshot().view)
}
