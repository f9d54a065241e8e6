//! Shows and changes the options of the whole cluster.

use overlay_api::http::Extended;
use overlay_api::model::{ClusterOptions, Level};
use overlay_api::{ApiError, ClusterLevel, ClusterSettings, ClusterUpdate, ErrorCode};
use overlay_core::cluster::intent::Command;

use crate::datapath::firewall;
use crate::localapi::{Context, consistency};

pub(crate) async fn options(context: Context) -> Result<ClusterOptions, ApiError> {
    Ok(context.member()?.intent().options())
}

/// Both parts of the request are read from the whole body, so the options also have the field of [`ClusterUpdate`].
pub(crate) async fn update(
    context: Context,
    Extended { more: wanted, .. }: Extended<ClusterUpdate, ClusterOptions>,
) -> Result<ClusterSettings, ApiError> {
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    let intent = member.intent();
    if let Some(command) = intent.command_for(wanted.clone()) {
        if command.level() > intent.level().max(Level::SEVENTH) {
            firewall::check_rise(&member, None).await?;
        }
        member.log.propose(command).await?;
    }
    Ok(ClusterSettings { worker_ports: wanted.or(intent.options()).worker_ports().into_limit() })
}

pub(crate) async fn raise_level(
    context: Context,
    ClusterLevel { level, firewall: decision }: ClusterLevel,
) -> Result<ClusterLevel, ApiError> {
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    let (current, highest) = (member.intent().level(), Level::SUPPORTED);
    if !(current..=highest).contains(&level) {
        let cause = format!("the cluster cannot go from level {current} to level {level}");
        let hint = format!("a level never falls, and the highest one of this agent is {highest}");
        return Err(ApiError::new(ErrorCode::Invalid, cause).hint(hint));
    }
    if level > current {
        let exemptions =
            if level < Level::EIGHTH { Vec::new() } else { firewall::check_rise(&member, decision).await? };
        for command in [Command::RaiseLevel(level)].into_iter().chain(exemptions) {
            member.log.propose(command).await?;
        }
    }
    Ok(ClusterLevel { level, firewall: None })
}
