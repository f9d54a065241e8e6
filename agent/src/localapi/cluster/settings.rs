//! Changes the settings of the whole cluster.

use overlay_api::model::PortRange;
use overlay_api::{ApiError, ClusterSettings, ClusterUpdate};
use overlay_core::cluster::intent::Command;

use crate::localapi::{Context, consistency};

pub(crate) async fn update(
    context: Context,
    ClusterUpdate { worker_ports }: ClusterUpdate,
) -> Result<ClusterSettings, ApiError> {
    let member = context.member()?;
    consistency::sync_replica(&member).await?;
    let before = member.intent().worker_ports().map(<[_]>::to_vec);
    let worker_ports = match worker_ports.map(PortRange::merged) {
        Some(ports) if ports == [PortRange::ALL] => None,
        Some(ports) => Some(ports),
        None => before.clone(),
    };
    // A command that changes nothing would still raise the level.
    if worker_ports != before {
        member.log.propose(Command::SetWorkerPorts(worker_ports.clone())).await?;
    }
    Ok(ClusterSettings { worker_ports })
}
