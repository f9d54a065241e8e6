//! Changes the settings of the whole cluster.

use axum::extract::State;
use overlay_api::model::PortRange;
use overlay_api::{ClusterSettings, ClusterUpdate};
use overlay_core::cluster::intent::Command;

use crate::localapi::{ApiResult, Body, Context, Json, consistency, parse};

/// Changes settings of the cluster, and returns all of them.
pub(crate) async fn update(State(context): State<Context>, body: Body) -> ApiResult<ClusterSettings> {
    let ClusterUpdate { worker_ports } = parse(&body)?;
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
    Ok(Json(ClusterSettings { worker_ports }))
}
