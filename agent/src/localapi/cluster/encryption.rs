//! Turns encryption on and off, and replaces this node's key. The leader completes a change.

use std::time::Duration;

use overlay_api::model::{NodeId, Tunnel};
use overlay_api::text::Hinted;
use overlay_api::{ApiError, AwaitedNode, EncryptionChange, EncryptionProgress, ErrorCode, TunnelStatus};
use overlay_core::cluster::awaited;
use overlay_core::cluster::intent::{Encryption, EncryptionError, Intent, IntentError};
use overlay_core::datapath::tunnel::without_session;
use overlayd_cluster::peers::wait_until_applied;
use overlayd_kernel::clock;

use crate::datapath::encryption::{laggards, replace_key};
use crate::error::not_member;
use crate::localapi::services::manage::other_nodes;
use crate::localapi::{Context, consistency};
use crate::node::state::{MemberHandle, TunnelState};

/// How long a new key may take to reach this node's device.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn progress(context: Context) -> Result<EncryptionProgress, ApiError> {
    let member = context.member()?;
    let encryption = member.intent().encryption();
    let laggards = match encryption.step {
        Some(_) => laggards(&member, encryption).await,
        None => Vec::new(),
    };
    let waiting_for = laggards.into_iter().map(|(node, answer)| AwaitedNode {
        hostname: node.hostname,
        cause: answer.map_or_else(|_| no_answer(), String::from),
    });
    Ok(EncryptionProgress { waiting_for: waiting_for.collect(), ..without_nodes(encryption) })
}

fn no_answer() -> String {
    Hinted::new("its agent does not answer", awaited::WAY_ON).to_string()
}

fn without_nodes(encryption: Encryption) -> EncryptionProgress {
    EncryptionProgress { state: encryption.into(), stage: encryption.stage, waiting_for: Vec::new() }
}

pub(crate) async fn change(
    context: Context,
    EncryptionChange { on }: EncryptionChange,
) -> Result<EncryptionProgress, ApiError> {
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    let intent = member.intent();
    if on && !intent.encryption().needs_tunnel() && intent.is_manager(member.node) {
        check_hosts(&member).await?;
    }
    for command in intent.commands_for_encryption(on) {
        member.log.propose(command).await?;
    }
    let encryption = member.intent().encryption();
    let down = if encryption.step.is_some() { other_nodes(&member).down } else { Vec::new() };
    let waiting_for = down.into_iter().map(|hostname| AwaitedNode { hostname, cause: no_answer() }).collect();
    Ok(EncryptionProgress { waiting_for, ..without_nodes(encryption) })
}

async fn check_hosts(member: &MemberHandle) -> Result<(), ApiError> {
    let laggards = laggards(member, Encryption { wanted: true, ..Encryption::default() }).await;
    let unfit: Vec<_> =
        laggards.into_iter().filter_map(|(node, answer)| Some((node.hostname, answer.ok()?))).collect();
    let Some((_, first)) = unfit.first() else { return Ok(()) };
    let alike: Vec<&str> =
        unfit.iter().filter(|(_, lack)| lack == first).map(|(hostname, _)| &**hostname).collect();
    let cure = first.cure.as_deref().unwrap_or("see `overlayctl status`");
    let error = ApiError::new(
        ErrorCode::Conflict,
        format!("{} cannot encrypt: {}", awaited::names(&alike), first.cause),
    );
    Err(error.hint(format!(
        "nothing has changed; on {}: {cure}",
        if alike.len() == 1 { alike[0] } else { "each" }
    )))
}

pub(crate) async fn rotate_key(context: Context) -> Result<Tunnel, ApiError> {
    let mut member = context.member()?;
    member.check_is_node()?;
    consistency::sync_replica(&member).await?;
    let own = |intent: &Intent| intent.nodes.get(&member.node).and_then(|own| own.tunnel.clone());
    own(&member.intent()).ok_or(IntentError::from(EncryptionError::NotEncrypted))?;
    replace_key(context.config.tunnel_port, &context.store, &member).await?;
    let intent = member.intent();
    let tunnel = own(&intent).ok_or_else(not_member)?;
    wait_until_applied(&mut member.applied, intent.version, APPLY_TIMEOUT).await;
    Ok(tunnel)
}

/// The tunnel of the node `me`, for `status`.
pub(crate) fn status(intent: &Intent, me: NodeId, tunnel: &TunnelState) -> TunnelStatus {
    TunnelStatus {
        device: tunnel.device.name.clone(),
        in_user_space: tunnel.device.in_user_space,
        announced: intent.nodes.get(&me).and_then(|own| own.tunnel.clone()),
        without_session: without_session(intent, me, &tunnel.wireguard, clock::since_epoch()),
    }
}
