//! Planned work on hosts. The operator drains nothing.

use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_harness::eventually;

use crate::stage::{Stage, TIMEOUT};
use crate::{doctor, progress};

/// Reboots each host in turn, and so the leader, too. A client without a floating address follows the host's health check.
pub(super) fn reboot_each(stage: &mut Stage) -> Result<()> {
    for index in 0..stage.hosts.len() {
        let (host, node) = (&mut stage.hosts[index], &stage.lab.all_nodes()[index]);
        let _balancer = stage.load.follow_health_check(stage.outside.client(), host)?;
        progress(&format!("  {}# reboot", host.name()));
        host.shut_down_for_reboot()?;
        // The kernel of a host that is off answers nothing.
        stage.lab.disconnect(node)?;
        std::thread::sleep(FIRMWARE);
        stage.lab.reconnect(node)?;
        host.switch_on()?;
        stage.load.wait_for_host(host)?;
        stage.wait_until_whole()?;
    }
    Ok(())
}

/// The time between a shutdown and the next boot.
const FIRMWARE: Duration = Duration::from_secs(3);

/// Kills the agent on the database's host, and keeps it away. The host goes on getting clients.
pub(super) fn agent_away(stage: &mut Stage) -> Result<()> {
    const ABSENCE: Duration = Duration::from_secs(60);
    let host = &stage.hosts[0];
    progress(&format!("  killing the agent of {} for {ABSENCE:?}", host.name()));
    host.run("systemctl kill --signal KILL overlayd; systemctl stop overlayd")?;
    doctor::expect_finding(&stage.hosts[1], "agent_away", &[host.name()])?;
    std::thread::sleep(ABSENCE);
    host.run("systemctl start overlayd")?;
    stage.wait_until_whole()
}

/// Starts a clone of a manager, with its containers, and lets it leave the cluster.
pub(super) fn clone(stage: &mut Stage) -> Result<()> {
    let original = &stage.hosts[1];
    progress(&format!("  starting a clone of {}", original.name()));
    let members = || original.run("overlayctl node ls --quiet");
    let before = members()?;
    let clone = original.clone_to(&stage.lab.all_nodes()[stage.hosts.len()])?;
    eventually("the clone knows what it is", TIMEOUT, || {
        let status = clone.run("overlayctl status")?;
        ensure!(status.contains("clone"), "{status}");
        Ok(())
    })?;
    progress("  clone# overlayctl cluster leave --force");
    clone.run("overlayctl cluster leave --force")?;
    ensure!(members()? == before, "the members have changed");
    stage.wait_until_whole()
}
