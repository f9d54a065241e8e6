//! Encryption, as `docs/how-to/encrypt.md` describes it. The switch between the hosts is searched for the applications' payload.

use std::process::Command;

use anyhow::{Result, ensure};
use overlay_harness::{Capture, Home, Machine, System, eventually};

use super::{maintenance, redeploy};
use crate::application::SHOP;
use crate::package::Build;
use crate::progress;
use crate::stage::{self, Stage, TIMEOUT};

/// What the requests, the pages and the writers' rows contain.
const PAYLOADS: [&str; 2] = ["HTTP/1.", "INSERT"];

/// Everything but the client outside, and the agents' own ports.
const BETWEEN_HOSTS: &str = "not net 192.0.2.0/24 and not tcp port 2377 and not port 7946";

/// Holds some seconds of the traffic, for which tcpdump may wait for the disk or a core.
const BUFFER_MIB: u32 = 512;

pub(super) fn turn_on(stage: &mut Stage) -> Result<()> {
    let serve = |stage: &mut Stage| {
        let containers =
            stage.hosts.iter().map(|host| SHOP.web_containers(host)).collect::<Result<Vec<_>>>()?;
        stage.load.wait_until_served_by(&containers.concat())
    };
    eventually("the search finds the payload in clear", TIMEOUT, || {
        ensure!(count_payloads(stage, serve)? > 0, "it finds nothing");
        Ok(())
    })?;
    stage.hosts.iter().try_for_each(Machine::provide_wireguard)?;
    progress(&format!("  {}# overlayctl cluster encryption on", stage.hosts[0].name()));
    stage.hosts[0].run("timeout 120 overlayctl cluster encryption on")?;
    stage.hosts.iter().try_for_each(|host| {
        eventually("status says so", TIMEOUT, || host.run("overlayctl status | grep '^Traffic: *encrypted'"))
            .map(drop)
    })
}

pub(super) fn new_image(stage: &mut Stage) -> Result<()> {
    without_payload(stage, |stage| redeploy::new_image(stage, &SHOP))
}

pub(super) fn reboot_each(stage: &mut Stage) -> Result<()> {
    without_payload(stage, maintenance::reboot_each)
}

/// A fourth host joins from behind a home router, and its web server gets the others' clients.
pub(super) fn add_worker_behind_nat(stage: &mut Stage) -> Result<()> {
    without_payload(stage, |stage| {
        let node = &stage.lab.all_nodes()[stage.hosts.len()];
        progress(&format!("  starting {} behind a router", node.name()));
        Home::new(stage.lab, 100, true)?.take_in(stage.lab, node.name(), node.netns(), 10)?;
        let worker = stage.home_worker.insert(Machine::boot(node, System::Sid)?);
        stage::prepare(worker, Build::Current)?;
        worker.provide_wireguard()?;
        let token = stage.hosts[0].run("overlayctl cluster join-token -q worker")?;
        let manager = stage.hosts[0].address();
        progress(&format!("  {}# overlayctl cluster join --token … {manager}", worker.name()));
        worker.run(&format!("overlayctl cluster join --token {} {manager}", token.trim()))?;
        worker.wait_ready()?;
        SHOP.copy_to(worker)?;
        eventually("Docker has the network", TIMEOUT, || worker.run("docker network inspect shop"))?;
        SHOP.compose(worker, "up --detach web")?;
        stage.load.wait_until_served_by(&SHOP.web_containers(worker)?)
    })
}

/// Runs a step, and fails if the payload crosses the switch meanwhile.
pub(super) fn without_payload(stage: &mut Stage, step: impl FnOnce(&mut Stage) -> Result<()>) -> Result<()> {
    // Alone, the step needs the one before it.
    if !stage.hosts[0].run("overlayctl status")?.contains("encrypted") {
        turn_on(stage)?;
    }
    let found = count_payloads(stage, step)?;
    ensure!(found == 0, "the payload has passed between the hosts in clear, {found} times");
    Ok(())
}

fn count_payloads(stage: &mut Stage, step: impl FnOnce(&mut Stage) -> Result<()>) -> Result<usize> {
    let file = stage.lab.folder().join("wire.pcap");
    let capture = Capture::with_buffer(stage.lab.switch()?, "br0", BETWEEN_HOSTS, &file, BUFFER_MIB)?;
    step(stage)?;
    let frames = capture.stop()?.len();
    // A search in this unoptimized program would take a core from the clients for a minute.
    let mut grep = Command::new("grep");
    let output = grep.env("LC_ALL", "C").args(["-aoF", &PAYLOADS.join("\n")]).arg(file).output()?;
    ensure!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
    let found = String::from_utf8(output.stdout)?.lines().count();
    progress(&format!("  the payload is {found} times in {frames} frames between the hosts"));
    Ok(found)
}
