//! Failures that nobody has announced.

use std::time::Duration;

use anyhow::Result;
use overlay_harness::Machine;

use crate::progress;
use crate::stage::Stage;

/// Longer than clients wait.
const OUTAGE: Duration = Duration::from_secs(10);

/// Cuts the database's host off for a while.
pub(super) fn pull_cable(stage: &mut Stage) -> Result<()> {
    let (host, node) = (&stage.hosts[0], &stage.lab.all_nodes()[0]);
    progress(&format!("  pulling the cable of {} for {OUTAGE:?}", host.name()));
    stage.load.set_host_up(host, false)?;
    stage.lab.disconnect(node)?;
    std::thread::sleep(OUTAGE);
    stage.lab.reconnect(node)?;
    stage.hosts.iter().try_for_each(Machine::wait_ready)?;
    stage.load.set_host_up(host, true)
}
