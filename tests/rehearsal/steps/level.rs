//! The cluster of [`super::project_upgrade`] goes all the way to the new level, while an ephemeral worker of the former release is away.

use anyhow::{Result, ensure};
use overlay_harness::{Machine, System, eventually};

use super::compose_up;
use super::project_upgrade::{install, laptop, run, watched};
use crate::package::Build::{Current, Former};
use crate::progress;
use crate::stage::{Stage, TIMEOUT};

const RAISE: &str = "overlayctl cluster update --level 8";

pub(super) fn raise(stage: &mut Stage) -> Result<()> {
    watched(stage, |stage| {
        let mut worker = add_worker(stage)?;
        let name = worker.name().to_owned();
        progress(&format!("  switching {name} off"));
        worker.switch_off();
        let row = |stage: &Stage, filter: &str| {
            let list = stage.hosts[0].run(&format!("overlayctl node ls {filter}"))?;
            anyhow::Ok(
                list.lines().find(|row| row.split_whitespace().any(|word| word == name)).map(str::to_owned),
            )
        };
        eventually("the worker is down", TIMEOUT, || {
            ensure!(row(stage, "")?.is_some_and(|row| row.contains("Down")), "it is not");
            Ok(())
        })?;

        Current.install_client(laptop(stage)?)?;
        install(stage, Current, "--all", &stage.hosts)?;
        let holder = std::slice::from_ref(&stage.hosts[stage.holder()?]);
        install(stage, Former, &format!("--allow-downgrade {}", holder[0].name()), holder)?;
        install(stage, Current, holder[0].name(), holder)?;

        let refusal = stage.hosts[0].run(&format!("! {RAISE} 2>&1"))?;
        ensure!(refusal.contains(&name), "{refusal}");
        run(stage, &format!("overlayctl node update {name} --label-add overlay.ephemeral=10s"))?;
        eventually("the worker expires", TIMEOUT, || {
            ensure!(row(stage, "")?.is_none(), "it is a member");
            Ok(())
        })?;
        run(stage, RAISE)?;
        Former.install_client(laptop(stage)?)?;
        compose_up::slow_image(stage)?;

        progress(&format!("  switching {name} on"));
        worker.switch_on()?;
        eventually("the worker says why it stays out", TIMEOUT, || {
            worker.run("journalctl --boot --unit overlayd | grep 'cannot join again yet.*level'")
        })?;
        Current.install(&worker)?;
        worker.wait_ready()?;
        ensure!(row(stage, "--filter label=zone=dmz")?.is_some(), "{name} has lost its label");
        worker.run("overlayctl cluster leave").map(drop)
    })
}

/// The worker stays a member for longer than the upgrade takes.
fn add_worker(stage: &Stage) -> Result<Machine> {
    let worker = Machine::boot(&stage.lab.all_nodes()[4], System::Sid)?;
    Former.install(&worker)?;
    worker.provide_wireguard()?;
    let token = stage.hosts[0].run("overlayctl cluster join-token -q worker")?;
    let flags = format!("--ephemeral --ephemeral-timeout 1h --token {}", token.trim());
    worker.run(&format!("overlayctl cluster join {flags} {}", stage.hosts[0].address()))?;
    worker.wait_ready()?;
    run(stage, &format!("overlayctl node update {} --label-add zone=dmz", worker.name()))?;
    Ok(worker)
}
