//! An unchanged Compose file is deployed again and again with `overlayctl compose up`, from a laptop.

use anyhow::{Context as _, Result, ensure};

use super::redeploy::wait_for_webs;
use crate::application::{NGINX, STORE};
use crate::stage::Stage;

const UP: &str = "overlayctl compose up";

pub(super) fn again(stage: &mut Stage) -> Result<()> {
    let before = webs(stage)?;
    let said = run(stage, UP)?;
    ensure!(said.contains("is up to date") && webs(stage)? == before, "{said}");
    expect_whole(stage, 2)
}

pub(super) fn scale(stage: &mut Stage) -> Result<()> {
    run(stage, &format!("{UP} --scale web=10"))?;
    expect_whole(stage, 10)?;
    run(stage, UP)?;
    expect_whole(stage, 2)
}

/// The new image needs five seconds to start, and has no health check.
pub(super) fn slow_image(stage: &mut Stage) -> Result<()> {
    // An image with the same content would replace nothing.
    replace(stage, &format!("echo after {}; sleep 5; {NGINX}", webs(stage)?.concat()), UP)
}

/// The new container depends on the database, so it may be writing data, and goes on running until the rollback.
pub(super) fn bad_image(stage: &mut Stage) -> Result<()> {
    let before = webs(stage)?;
    STORE.build_web(stage.laptop.as_ref().context("no laptop")?, "echo no licence; exec sleep 1000")?;
    let said = run(stage, &format!("! {UP} --wait-timeout 15"))?;
    let after = webs(stage)?;
    let has_kept_all = after.len() == before.len() + 1 && before.iter().all(|old| after.contains(old));
    ensure!(said.contains("  no licence") && has_kept_all, "{said}");
    let said = run(stage, "overlayctl compose rollback")?;
    ensure!(webs(stage)? == before, "{said}");
    expect_whole(stage, 2)
}

/// The command is killed twice: while the first new container starts, and while the old one is drained.
pub(super) fn killed(stage: &mut Stage) -> Result<()> {
    let kill_at = |words: &str| {
        format!(
            "{UP} >log 2>&1 &\nuntil grep -q '{words}' log; do kill -0 $!; sleep 0.1; done; kill -9 $!; rm log\n"
        )
    };
    let commands = [kill_at("waiting for store-web"), kill_at("gets no new clients"), UP.to_owned()];
    replace(stage, &format!("sleep 6; {NGINX}"), &commands.concat())
}

fn replace(stage: &Stage, image_command: &str, commands: &str) -> Result<()> {
    let before = webs(stage)?;
    STORE.build_web(stage.laptop.as_ref().context("no laptop")?, image_command)?;
    let said = run(stage, commands)?;
    ensure!(
        webs(stage)?.iter().all(|container| !before.contains(container)),
        "an old container is left: {said}"
    );
    expect_whole(stage, 2)
}

fn run(stage: &Stage, command: &str) -> Result<String> {
    STORE.on_laptop(stage.laptop.as_ref().context("no laptop")?, command)
}

fn webs(stage: &Stage) -> Result<Vec<String>> {
    Ok(stage.hosts.iter().map(|host| STORE.web_containers(host)).collect::<Result<Vec<_>>>()?.concat())
}

/// So many web servers get clients, and there is one database with one current volume.
fn expect_whole(stage: &Stage, webs: usize) -> Result<()> {
    wait_for_webs(stage, &STORE, webs)?;
    let list = "docker ps --all --quiet --filter name=store-db; docker volume ls --quiet";
    let found = stage.hosts.iter().map(|host| host.run(list)).collect::<Result<String>>()?;
    ensure!(found.lines().count() == 2 + stage.old_copies, "these databases and volumes exist: {found}");
    Ok(())
}
