//! Failures that nobody has announced.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use overlay_harness::Machine;

use crate::stage::Stage;
use crate::{doctor, progress};

/// Longer than clients wait.
const OUTAGE: Duration = Duration::from_secs(10);

/// Takes the power of a host with a web server and a writer, and gives it back.
pub(super) fn power_off(stage: &mut Stage) -> Result<()> {
    let ([other, host, _], node) = (&mut stage.hosts, &stage.lab.all_nodes()[1]);
    progress(&format!("  switching {} off for {OUTAGE:?}", host.name()));
    stage.load.set_host_up(host, false)?;
    stage.load.suffer(OUTAGE, || stage.lab.disconnect(node).map(|()| host.switch_off()))?;
    doctor::expect_finding(other, "node_down", &[host.name()])?;
    stage.lab.reconnect(node)?;
    let _balancer = stage.load.follow_health_check(stage.outside.client(), host)?;
    host.switch_on()?;
    stage.load.wait_for_host(host)?;
    stage.wait_until_whole()
}

/// Lets the switch drop VXLAN from the second host to the third. Both go on getting clients.
pub(super) fn block_data_port(stage: &mut Stage) -> Result<()> {
    let [other, from, to] = &stage.hosts;
    progress(&format!("  blocking UDP 4789 from {} to {} for {OUTAGE:?}", from.name(), to.name()));
    let nft = |rules: &str| stage.lab.switch()?.output(Command::new("nft").arg(rules)).map(drop);
    let rules = format!(
        "table netdev block {{\nchain rules {{\ntype filter hook ingress device {:?} priority 0\n\
         ip daddr {} udp dport 4789 drop\n}}\n}}",
        from.name(),
        to.address()
    );
    stage.load.suffer(OUTAGE, || nft(&rules))?;
    doctor::expect_finding(other, "data_port_blocked", &[from.name(), to.name()])?;
    nft("delete table netdev block")?;
    stage.wait_until_whole()
}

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
