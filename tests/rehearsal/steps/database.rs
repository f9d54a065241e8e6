//! A database and its application are replaced, moved and rolled back with `overlayctl compose`, while clients write rows.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::Machine;

use crate::application::ORDERS;
use crate::load::posts::post;
use crate::progress;
use crate::stage::Stage;

pub(super) fn replace(stage: &mut Stage) -> Result<()> {
    ORDERS.build_release(laptop(stage)?, 2)?;
    run(stage, "overlayctl compose up")?;
    expect_release(stage, 2)
}

/// The old copy stays, and the next `up` does not go back to it.
pub(super) fn move_to_worker(stage: &mut Stage) -> Result<()> {
    let source = ORDERS.database(&stage.hosts)?.0;
    let target = stage.hosts[2].name();
    ensure!(source.name() != target, "the database is on {target} already");
    run(stage, &format!("overlayctl compose move db {target}"))?;
    source.run("docker volume inspect orders_data").context("the old copy is gone")?;
    let said = run(stage, "overlayctl compose up")?;
    ensure!(said.contains("is up to date"), "{said}");
    expect_database_on(stage, target)
}

/// The laptop has neither the files nor the images any more. The database stays where it is.
pub(super) fn roll_back(stage: &mut Stage) -> Result<()> {
    if ORDERS.on_laptop(laptop(stage)?, "cat release")? == "1\n" {
        replace(stage)?;
    }
    let host = ORDERS.database(&stage.hosts)?.0.name();
    ORDERS.on_laptop(laptop(stage)?, "rm ./*; docker image prune --all --force")?;
    run(stage, "overlayctl compose -p orders rollback")?;
    expect_release(stage, 1)?;
    expect_database_on(stage, host)
}

fn laptop<'a>(stage: &'a Stage) -> Result<&'a Machine> {
    stage.laptop.as_ref().context("no laptop")
}

/// The output says which services pause, so it explains the step's figures.
fn run(stage: &Stage, command: &str) -> Result<String> {
    let said = ORDERS.on_laptop(laptop(stage)?, command)?;
    said.lines().for_each(|line| progress(&format!("    {line}")));
    Ok(said)
}

/// The command has ended, so the first answer through each host must be of this release.
fn expect_release(stage: &Stage, release: u8) -> Result<()> {
    let port = ORDERS.app_port.context("no port")?;
    stage.hosts.iter().try_for_each(|host| {
        let address = SocketAddr::new(host.address().parse()?, port);
        let answer = stage.outside.client().run(|| post(address, "/release"))?;
        ensure!(
            answer == format!("{release} {release} {release}"),
            "the application's image, its file and the database's image are of the releases {answer}"
        );
        Ok(())
    })
}

fn expect_database_on(stage: &Stage, expected: &str) -> Result<()> {
    let host = ORDERS.database(&stage.hosts)?.0.name();
    ensure!(host == expected, "the database runs on {host} instead of {expected}");
    Ok(())
}
