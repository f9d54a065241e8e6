//! An encrypted cluster goes from the former release to this build and back. Its tunnels carry translated TCP after each step.

use std::process::Command;

use anyhow::{Result, ensure};
use overlay_harness::{Machine, eventually};

use super::encryption::without_payload;
use super::upgrade;
use crate::package::Build::{self, Current, Former};
use crate::stage::{Stage, TIMEOUT};

/// How many packets of a tunnel show its formats. The load sends so many in about a second.
const SAMPLE: &str = "1000";

/// The first host is the first leader, and has the database.
pub(super) fn two(stage: &mut Stage) -> Result<()> {
    install(stage, [Current, Current, Former])
}

pub(super) fn roll_back(stage: &mut Stage) -> Result<()> {
    // Alone, this step needs an upgrade to take back.
    if Former.expect_on(&stage.hosts[0]).is_ok() {
        two(stage)?;
    }
    install(stage, [Former, Current, Former])
}

pub(super) fn all(stage: &mut Stage) -> Result<()> {
    install(stage, [Current; 3])
}

fn install(stage: &mut Stage, builds: [Build; 3]) -> Result<()> {
    without_payload(stage, |stage| upgrade::install(stage, builds))?;
    eventually("all hosts translate TCP", TIMEOUT, || {
        for host in &stage.hosts {
            ensure!(translates(host)?, "{} does not", host.name());
        }
        Ok(())
    })
}

/// The hosts advertise IPv4 addresses, so only translated packets are TCP over IPv6 in the tunnel.
fn translates(host: &Machine) -> Result<bool> {
    let mut tcpdump = Command::new("timeout");
    tcpdump.args(["30", "tcpdump", "-nqt", "-i", "overlay-wg", "-c", SAMPLE, "udp or ip6 proto \\tcp"]);
    let packets = host.netns().output(&mut tcpdump)?;
    Ok(packets.lines().any(|packet| packet.starts_with("IP6 ")))
}
