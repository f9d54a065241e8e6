//! The applications get the policies that were learned from their traffic, unedited. An intruder then tries all the time.

use anyhow::{Context as _, Result, ensure};
use overlay_harness::eventually;

use super::{maintenance, redeploy};
use crate::application::{BLOG, CHAT};
use crate::intruder::Intruder;
use crate::progress;
use crate::stage::{Stage, TIMEOUT};

/// The projects, and the ports that their suggestions must have before the operator takes them.
const PROJECTS: [(&str, &[&str]); 2] = [("blog", &["80", "5432"]), ("chat", &["80", "5432", "7/udp"])];

/// The applications are watched during this step, and its aftermath.
pub(super) fn learn(stage: &mut Stage) -> Result<()> {
    stage.intruder = Some(Intruder::prepare(&stage.hosts, &stage.outside)?);
    for (project, _) in PROJECTS {
        operator(stage, &format!("overlayctl policy learn project={project} --wait"))?;
    }
    PROJECTS.into_iter().try_for_each(|(project, ports)| {
        eventually("the connections are recorded", TIMEOUT, || {
            let seen = stage.hosts[0].run(&format!("overlayctl policy suggest project={project}"))?;
            let words = Vec::from_iter(seen.split(['[', ']', ',', ' ']));
            ensure!(ports.iter().all(|port| words.contains(port)), "{seen}");
            Ok(())
        })
    })
}

pub(super) fn apply(stage: &mut Stage) -> Result<()> {
    if stage.intruder.is_none() {
        learn(stage)?;
    }
    for (project, _) in PROJECTS {
        let file = format!("{project}-policy.yaml");
        operator(stage, &format!("overlayctl policy suggest project={project} >{file}"))?;
        stage.hosts[0].run(&format!("cat {file}"))?.lines().for_each(|line| progress(&format!("    {line}")));
        operator(stage, &format!("overlayctl apply -f {file}"))?;
    }
    for host in &stage.hosts {
        eventually("the host has the policies", TIMEOUT, || {
            host.run("overlayctl policy ls --filter mode=enforce --quiet | grep -x chat")
        })?;
    }
    Intruder::start(&stage.hosts)?;
    expect_shut_out(stage)
}

/// Replaces the web servers of both applications, and the intruder.
pub(super) fn new_images(stage: &mut Stage) -> Result<()> {
    protected(stage, |stage| {
        Intruder::start(&stage.hosts)?;
        [&BLOG, &CHAT].into_iter().try_for_each(|application| redeploy::new_image(stage, application))
    })
}

pub(super) fn reboot_each(stage: &mut Stage) -> Result<()> {
    protected(stage, maintenance::reboot_each)
}

/// A step that runs alone first gives the applications their policies.
fn protected(stage: &mut Stage, step: impl FnOnce(&mut Stage) -> Result<()>) -> Result<()> {
    if stage.intruder.is_none() {
        apply(stage)?;
    }
    step(stage)?;
    expect_shut_out(stage)
}

fn expect_shut_out(stage: &Stage) -> Result<()> {
    stage.intruder.as_ref().context("there is no intruder")?.expect_shut_out(&stage.hosts)
}

fn operator(stage: &Stage, command: &str) -> Result<()> {
    progress(&format!("  {}# {command}", stage.hosts[0].name()));
    stage.hosts[0].run(command).map(drop)
}
