//! From the former release to this build and back, as `docs/how-to/upgrade.md` describes it.

use anyhow::{Result, ensure};
use overlay_harness::{Machine, eventually};

use super::{backup, changes, redeploy};
use crate::application::SHOP;
use crate::package::Build;
use crate::stage::{OWN_SETTING, Stage, TIMEOUT};

/// The stage has installed the former release. This step shows how that does under the same load and changes.
pub(super) fn installed(stage: &mut Stage) -> Result<()> {
    stage.hosts.iter().try_for_each(expect_three_managers)?;
    changes::make(stage)
}

/// The first host has the most to lose: it is the first leader, and has the database.
pub(super) fn one(stage: &mut Stage) -> Result<()> {
    backup::make(&stage.hosts[0])?;
    switch(stage, 0, Build::Current)
}

pub(super) fn roll_back(stage: &mut Stage) -> Result<()> {
    // Alone, this step needs an upgrade to take back.
    if Build::Former.expect_on(&stage.hosts[0]).is_ok() {
        one(stage)?;
    }
    switch(stage, 0, Build::Former)
}

pub(super) fn all(stage: &mut Stage) -> Result<()> {
    backup::make(&stage.hosts[0])?;
    [2, 0, 1].into_iter().try_for_each(|host| switch(stage, host, Build::Current))
}

/// The application that the former release has started gets a new image, and then another port.
pub(super) fn redeploy(stage: &mut Stage) -> Result<()> {
    // Alone, this step needs the upgrade before it.
    if Build::Former.expect_on(&stage.hosts[0]).is_ok() {
        all(stage)?;
    }
    redeploy::new_image(stage, &SHOP)?;
    redeploy::new_port(stage, &SHOP)
}

/// Gives the hosts these builds, one after the other.
pub(super) fn install(stage: &mut Stage, builds: [Build; 3]) -> Result<()> {
    for (host, build) in builds.into_iter().enumerate() {
        if build.expect_on(&stage.hosts[host]).is_err() {
            switch(stage, host, build)?;
        }
    }
    Ok(())
}

/// Gives one host the other build, and then changes the cluster through each host.
fn switch(stage: &mut Stage, host: usize, build: Build) -> Result<()> {
    let host = &stage.hosts[host];
    let before = host.run("cksum /usr/bin/overlayd")?;
    build.install(host)?;
    host.run("overlayctl status --wait")?;
    ensure!(host.run("cksum /usr/bin/overlayd")? != before, "{} had this build already", host.name());
    host.run(&format!("grep -Fx '{OWN_SETTING}' /etc/overlay/overlayd.toml"))?;
    expect_three_managers(host)?;
    changes::make(stage)
}

fn expect_three_managers(host: &Machine) -> Result<()> {
    eventually("three managers work", TIMEOUT, || {
        let nodes = host.run("overlayctl node ls")?;
        ensure!(
            ["Ready", "Leader", "Reachable"].map(|word| nodes.matches(word).count()) == [3, 1, 2],
            "{nodes}"
        );
        Ok(())
    })
}
