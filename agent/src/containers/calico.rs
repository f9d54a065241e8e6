//! Asks how the host's Calico chooses the node's address.

use overlay_core::containers::calico::{FirstFound, PROCESS};
use overlayd_kernel::process::others;

pub(crate) async fn first_found() -> FirstFound {
    let environments = tokio::task::spawn_blocking(|| others::environments(PROCESS)).await;
    FirstFound::from_environments(&environments.unwrap_or_default())
}
