//! Backups, as `docs/operations.md` describes them.

use anyhow::{Result, ensure};
use overlay::api::Backup;
use overlay_harness::Machine;

use crate::progress;
use crate::stage::Stage;

pub(super) fn on_each_manager(stage: &mut Stage) -> Result<()> {
    stage.hosts.iter().try_for_each(make)
}

/// Makes a backup, and checks that it has each node, network and service.
pub(super) fn make(host: &Machine) -> Result<()> {
    let command = "overlayctl cluster backup /root/overlay.json";
    progress(&format!("  {}# {command}", host.name()));
    host.run(&format!("rm -f /root/overlay.json; {command}"))?;
    let backup: Backup = serde_json::from_str(&host.run("cat /root/overlay.json")?)?;
    for kind in ["node", "network", "service"] {
        let ids = host.run(&format!("overlayctl {kind} ls -q"))?;
        let is_whole = !ids.is_empty() && ids.lines().all(|id| backup.state.contains(id));
        ensure!(is_whole, "the backup of {} lacks a {kind} of these:\n{ids}", host.name());
    }
    Ok(())
}
