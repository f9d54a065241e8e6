//! Planned work on hosts. The operator drains nothing.

use std::time::Duration;

use anyhow::Result;

use crate::progress;
use crate::stage::Stage;

/// Reboots each host in turn, and so the leader, too. The client follows the host's health check.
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
    std::thread::sleep(ABSENCE);
    host.run("systemctl start overlayd")?;
    stage.wait_until_whole()
}
