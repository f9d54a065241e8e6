//! Failures that nobody has announced.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_harness::{Machine, eventually};

use crate::application::SHOP;
use crate::stage::{Stage, TIMEOUT};
use crate::{doctor, progress};

/// Longer than clients wait.
const OUTAGE: Duration = Duration::from_secs(10);

/// Takes the power of the host that has the floating address, and gives it back.
pub(super) fn power_off(stage: &mut Stage) -> Result<()> {
    let holder = stage.holder()?;
    without_power(stage, holder, |Stage { hosts, .. }| {
        doctor::expect_finding(&hosts[(holder + 1) % 3], "node_down", &[hosts[holder].name()])
    })
}

/// Takes the power of the host in this place, and gives it back after the check.
pub(super) fn without_power(
    stage: &mut Stage,
    place: usize,
    check: impl FnOnce(&Stage) -> Result<()>,
) -> Result<()> {
    let (host, node) = (&mut stage.hosts[place], &stage.lab.all_nodes()[place]);
    progress(&format!("  switching {} off for {OUTAGE:?}", host.name()));
    stage.load.suffer(OUTAGE, || stage.lab.disconnect(node).map(|()| host.switch_off()))?;
    check(stage)?;
    stage.lab.reconnect(node)?;
    stage.hosts[place].switch_on()?;
    stage.wait_until_whole()
}

/// Cuts the host of the only database off, while each other host has a session with it by its virtual address.
pub(super) fn blip(stage: &mut Stage) -> Result<()> {
    const BLIP: Duration = Duration::from_secs(15);
    const SESSION: &str =
        "(until [ -e /tmp/enough ]; do echo 'SELECT 1;'; sleep 0.5; done; echo 'SELECT 2;') |
        psql --host database --no-align --tuples-only --set ON_ERROR_STOP=1 >/tmp/session 2>&1";
    let ([host, others @ ..], node) = (&stage.hosts, &stage.lab.all_nodes()[0]);
    let in_writer = |host: &Machine, flags: &str, script: &str| {
        host.run(&format!("docker exec {flags} {}-writer-1 bash -c \"{script}\"", SHOP.name))
    };
    let expect_answer = |answer: &str| {
        others.iter().try_for_each(|host| {
            eventually("the session gets its answers", TIMEOUT, || {
                let last = in_writer(host, "", "tail -n 1 /tmp/session")?;
                ensure!(last.trim() == answer, "on {}: {last}", host.name());
                Ok(())
            })
        })
    };
    others.iter().try_for_each(|host| in_writer(host, "--detach", SESSION).map(drop))?;
    expect_answer("1")?;
    progress(&format!("  cutting {} off for {BLIP:?}", host.name()));
    stage.load.suffer(BLIP, || stage.lab.disconnect(node))?;
    stage.lab.reconnect(node)?;
    others.iter().try_for_each(|host| in_writer(host, "", "touch /tmp/enough").map(drop))?;
    expect_answer("2")?;
    progress("  the sessions with the database have gone on");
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
