//! Names what has failed when a request takes too long, although the agent answers other requests.

use std::time::Duration;

use overlay_api::text::Hinted;
use overlay_api::{Majority, ManagerStatus};

/// Explains why a request has not ended after `waited`. `manager` is from the status that the agent has given meanwhile.
pub fn explain(waited: Duration, manager: Option<&ManagerStatus>) -> Hinted {
    let late = format!("the request has not ended within {} s", waited.as_secs());
    match manager {
        Some(ManagerStatus { addr, reachable: false, .. }) => Hinted::new(
            format!("the manager at {addr} does not answer, so {late}"),
            format!(
                "check that overlayd runs on the manager, and that TCP port {} is open to this node",
                addr.port()
            ),
        ),
        Some(ManagerStatus { majority: Majority::Lost { .. }, .. }) => Hinted::new(
            format!("the managers have no majority, so {late}"),
            "start overlayd on the managers that `overlayctl node ls` shows as unreachable",
        ),
        _ => {
            let manager =
                manager.map(|manager| format!("the manager at {}, ", manager.addr)).unwrap_or_default();
            Hinted::new(
                format!("{late}; the agent runs, so it waits for {manager}Docker or the kernel"),
                "`overlayctl doctor` names the part that does not answer",
            )
        }
    }
}
