//! Backups, as `docs/how-to/recover.md` describes them.

use anyhow::{Result, ensure};
use overlay_api::Backup;
use overlay_harness::{Machine, eventually};

use crate::progress;
use crate::stage::{Stage, TIMEOUT};

pub(super) fn on_each_manager(stage: &mut Stage) -> Result<()> {
    stage.hosts.iter().try_for_each(make)
}

/// All managers lose their state. The backup is older than a network, whose containers ping each other throughout.
pub(super) fn restore(stage: &mut Stage) -> Result<()> {
    let [first, second, third] = &stage.hosts;
    make(first)?;
    first.run("overlayctl network create late")?;
    for host in [second, third] {
        eventually("Docker has the network", TIMEOUT, || host.run("docker network inspect late"))?;
    }
    second.run("docker run --detach --init --name pinged --network late busybox sleep infinity")?;
    eventually("the containers reach each other", TIMEOUT, || {
        third.run("docker run --rm --network late busybox ping -c 1 pinged")
    })?;
    third.run("docker run --detach --name pinger --network late busybox ping -q -i 0.1 pinged")?;

    for host in &stage.hosts {
        run(host, "systemctl stop overlayd; rm /var/lib/overlay/raft.redb; systemctl start overlayd")?;
    }
    let report = run(first, "overlayctl cluster restore /root/overlay.json")?;
    ensure!(report.contains("network late"), "{report}");
    stage.wait_until_whole()?;
    run(first, &format!("overlayctl node promote {} {}", second.name(), third.name()))?;
    stage.wait_until_whole()?;

    let pings = third.run("docker kill --signal INT pinger; docker wait pinger; docker logs pinger")?;
    let count = |what| pings.split(what).next()?.split_whitespace().last()?.parse::<u32>().ok();
    // The signal may come between a request and its reply.
    let counts = count(" packets transmitted").zip(count(" packets received"));
    ensure!(counts.is_some_and(|(sent, received)| received > 0 && sent - received <= 1), "{pings}");
    second.run("docker rm --force pinged")?;
    third.run("docker rm pinger").map(drop)
}

fn run(host: &Machine, command: &str) -> Result<String> {
    progress(&format!("  {}# {command}", host.name()));
    host.run(command)
}

/// Makes a backup, and checks that it has each node, network and service.
pub(super) fn make(host: &Machine) -> Result<()> {
    host.run("rm -f /root/overlay.json")?;
    run(host, "overlayctl cluster backup /root/overlay.json")?;
    let backup: Backup = serde_json::from_str(&host.run("cat /root/overlay.json")?)?;
    for kind in ["node", "network", "service"] {
        let ids = host.run(&format!("overlayctl {kind} ls -q"))?;
        let is_whole = !ids.is_empty() && ids.lines().all(|id| backup.state.contains(id));
        ensure!(is_whole, "the backup of {} lacks a {kind} of these:\n{ids}", host.name());
    }
    Ok(())
}
