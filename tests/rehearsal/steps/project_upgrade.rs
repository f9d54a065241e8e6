//! An encrypted cluster of the former release goes to this build, and one host goes back. It has a project with a spare and moved
//! data, policies, a floating IP and multicast. The operator works only on the laptop, as `docs/how-to/upgrade.md` describes it.

use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Machine, eventually};

use super::encryption::without_payload;
use super::{compose_up, outage};
use crate::application::STORE;
use crate::package::Build::{self, Current, Former};
use crate::stage::{MOVED_TO, OWN_SETTING, Stage, TIMEOUT};
use crate::{doctor, progress};

/// No container may notice any of the commands.
pub(super) fn all(stage: &mut Stage) -> Result<()> {
    watched(stage, |stage| {
        let before = containers(stage)?;
        run(stage, "overlayctl cluster backup /root/overlay.json; test -s /root/overlay.json")?;
        Current.install_client(laptop(stage)?)?;
        install(stage, Current, "--all", &stage.hosts)?;
        doctor::expect_quiet(&stage.hosts)?;
        compose_up::again(stage)?;
        ensure!(containers(stage)? == before, "a container of these has changed:\n{before}");
        Ok(())
    })
}

/// The spare that the former release has created stands in for a drained host, which also has the floating IP.
pub(super) fn drain(stage: &mut Stage) -> Result<()> {
    upgraded(stage, |stage| {
        let place = web_host(stage)?;
        let host = stage.hosts[place].name();
        if stage.holder()? != place {
            run(stage, &format!("overlayctl address move front {host}"))?;
        }
        run(stage, &format!("overlayctl node update {host} --availability drain --wait"))?;
        stage.load.wait_until_served_by(&wait_for_spares(&stage.hosts, 1)?)?;
        run(stage, &format!("overlayctl node update {host} --availability active"))?;
        wait_for_spares(&stage.hosts, 0).map(drop)
    })
}

/// A colleague still has the former `overlayctl`. What it stops is no fault, but after the next `up` of this build, a container
/// that exits is one again.
pub(super) fn former_client(stage: &mut Stage) -> Result<()> {
    upgraded(stage, |stage| {
        Former.install_client(laptop(stage)?)?;
        for command in ["status", "node ls", "service ls", "policy ls", "address ls", "compose ps"] {
            run(stage, &format!("overlayctl {command}"))?;
        }
        run(stage, "overlayctl compose stop writer")?;
        doctor::expect_quiet(&stage.hosts)?;
        run(stage, "overlayctl doctor; overlayctl compose start writer")?;

        Current.install_client(laptop(stage)?)?;
        compose_up::again(stage)?;
        let host = &stage.hosts[STORE.writers[0]];
        host.run("docker stop $(docker ps --quiet --filter name=store-writer)")?;
        doctor::expect_finding(host, "service_down", &[host.name()])?;

        Former.install_client(laptop(stage)?)?;
        run(stage, "overlayctl compose start writer")?;
        compose_up::again(stage)?;
        compose_up::slow_image(stage)?;
        Current.install_client(laptop(stage)?)
    })
}

/// The host that goes back is the one that has the floating IP.
pub(super) fn roll_back(stage: &mut Stage) -> Result<()> {
    upgraded(stage, |stage| {
        let host = &stage.hosts[stage.holder()?];
        install(stage, Former, &format!("--allow-downgrade {}", host.name()), std::slice::from_ref(host))
    })
}

pub(super) fn redeploy(stage: &mut Stage) -> Result<()> {
    upgraded(stage, |stage| {
        compose_up::again(stage)?;
        compose_up::slow_image(stage)
    })
}

/// The spare stands in for a host without power. That is the end of the host's bystanders, so no step can follow.
pub(super) fn power_off(stage: &mut Stage) -> Result<()> {
    upgrade_if_alone(stage)?;
    let off = web_host(stage)?;
    outage::without_power(stage, off, |stage| {
        let others = [1, 2].map(|next| &stage.hosts[(off + next) % 3]);
        stage.load.wait_until_served_by(&wait_for_spares(others, 1)?)
    })?;
    wait_for_spares(&stage.hosts, 0).map(drop)
}

pub(super) fn install(stage: &Stage, build: Build, nodes: &str, hosts: &[Machine]) -> Result<()> {
    let package = build.copy_to(laptop(stage)?)?;
    run(stage, &format!("overlayctl node upgrade --yes --package {package} {nodes}"))?;
    let version = laptop(stage)?.run(&format!("dpkg-deb --field {package} Version"))?;
    for host in hosts {
        let installed = host.run("dpkg-query --show --showformat '${Version}' overlayd")?;
        ensure!(installed == version.trim(), "{} has {installed}", host.name());
        for unit in ["overlayd", "overlayd-docker", "overlayd-dns"] {
            let program = format!("/proc/$(systemctl show --value --property MainPID {unit})/exe");
            host.run(&format!("test {program} -ef /usr/bin/overlayd"))
                .with_context(|| format!("{unit} on {} is not the installed program", host.name()))?;
        }
        host.run(&format!("grep -Fx '{OWN_SETTING}' /etc/overlay/overlayd.toml"))?;
    }
    Ok(())
}

/// The place of a host that has a web server, and not the database.
fn web_host(stage: &Stage) -> Result<usize> {
    for (place, host) in stage.hosts.iter().enumerate() {
        if host.name() != MOVED_TO && !STORE.web_containers(host)?.is_empty() {
            return Ok(place);
        }
    }
    anyhow::bail!("only {MOVED_TO} has web servers")
}

/// Waits until this many spares run, and returns their ids.
fn wait_for_spares<'a>(
    hosts: impl IntoIterator<Item = &'a Machine> + Copy,
    count: usize,
) -> Result<Vec<String>> {
    eventually(&format!("{count} spares run"), TIMEOUT, || {
        let list = "docker ps --quiet --filter label=overlay.compose.spare";
        let ids = hosts.into_iter().map(|host| host.run(list)).collect::<Result<String>>()?;
        ensure!(ids.lines().count() == count, "these do: {ids}");
        Ok(ids.lines().map(str::to_owned).collect())
    })
}

fn containers(stage: &Stage) -> Result<String> {
    let list = "docker inspect --format '{{.Name}} {{.Id}} {{.State.StartedAt}}' $(docker ps --all --quiet)";
    stage.hosts.iter().map(|host| host.run(list)).collect()
}

pub(super) fn laptop<'a>(stage: &'a Stage) -> Result<&'a Machine> {
    stage.laptop.as_ref().context("no laptop")
}

pub(super) fn run(stage: &Stage, command: &str) -> Result<()> {
    STORE.on_laptop(laptop(stage)?, command)?.lines().for_each(|line| progress(&format!("    {line}")));
    Ok(())
}

fn upgrade_if_alone(stage: &mut Stage) -> Result<()> {
    if laptop(stage)?.path("/root/overlay.json")?.exists() { Ok(()) } else { all(stage) }
}

fn upgraded(stage: &mut Stage, step: impl FnOnce(&mut Stage) -> Result<()>) -> Result<()> {
    upgrade_if_alone(stage)?;
    watched(stage, step)
}

/// Encryption, policies and multicast must hold during the step, and the database must not return to its old copy.
pub(super) fn watched(stage: &mut Stage, step: impl FnOnce(&mut Stage) -> Result<()>) -> Result<()> {
    let bystanders = Arc::clone(stage.bystanders.as_ref().context("there are no bystanders")?);
    without_payload(stage, |stage| bystanders.watch(|| step(stage)))?;
    let host = STORE.database(&stage.hosts)?.0.name();
    ensure!(host == MOVED_TO, "the database runs on {host}");
    Ok(())
}
