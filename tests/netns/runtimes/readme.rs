//! README's commands, for the labs that follow it from a laptop.

use anyhow::{Context as _, Result, bail, ensure};
use overlay_harness::{ExternalNetwork, Machine, eventually};

use super::quick_start::{PAGE, QuickStart, expect_page_on, wait_for_network};
use crate::hints::command_in;
use crate::steps::TIMEOUT;

/// The part that creates the cluster, and the part that connects containers.
fn setup() -> Result<(QuickStart, QuickStart)> {
    QuickStart::read("README.md", "## Set up three servers")?.split("Create a network")
}

/// The part that deploys the project `shop`, and the part that adds and upgrades servers.
pub(crate) fn deployment() -> Result<(QuickStart, QuickStart)> {
    QuickStart::read("README.md", "## Deploy a Compose file")?.split("Later, add")
}

/// The command that installs `overlayctl`, once the user has downloaded `install.sh`.
pub(crate) fn install_command() -> Result<String> {
    Ok(setup()?.0.blocks("sh").first().context("README has no such command")?.trim().to_owned())
}

/// The command that makes a cluster of the servers with these users and addresses.
pub(crate) fn create_command(logins: &[(&str, String)]) -> Result<String> {
    Ok(setup()?.0.laptop_commands(logins).join("\n"))
}

/// Creates `mynet`, starts `web1` and `web2`, and fetches their page by name and by the published port. It opens that port where
/// `service create` says so.
pub(crate) fn connect_containers(laptop: &Machine, servers: [&Machine; 3]) -> Result<()> {
    let (_, part) = setup()?;
    let logins = servers.map(|server| ("root", server.address().to_owned()));
    let [create, publish, fetch] = &part.laptop_commands(&logins)[..] else {
        bail!("README has other commands than this test knows");
    };
    laptop.run(create)?;
    let warnings = laptop.run(&format!("{publish} 2>&1"))?;
    for server in servers {
        for warning in warnings.lines().filter(|line| line.contains(&format!("on {}, ", server.name()))) {
            server.run(command_in(warning)?)?;
        }
        wait_for_network(std::slice::from_ref(server), "mynet")?;
    }
    let [n1, n2, n3] = servers;
    n1.run(&part.script_of(n1))?;
    n2.run(&part.script_of(n2))?;
    for (machine, command) in [(n3, &part.script_of(n3)), (laptop, fetch)] {
        // People do not type as fast as a test does.
        let page = eventually(command, 3 * TIMEOUT, || machine.run(command))?;
        ensure!(page == PAGE, "{command}: {page}");
    }
    eventually("both containers are backends", TIMEOUT, || {
        let backends = n3.run("overlayctl service ps web")?;
        ensure!(backends.matches("Active").count() == 2, "{backends}");
        Ok(())
    })
}

/// Saves the Compose file on the laptop, and deploys it. `enter` types a command there.
pub(crate) fn deploy_shop(laptop: &Machine, enter: impl Fn(&str) -> Result<String>) -> Result<()> {
    let (part, _) = deployment()?;
    part.save_files(laptop)?;
    let shown = enter(&part.laptop_commands(&[]).join("\n"))?;
    ensure!(shown.contains("shop is deployed: 3 containers on 3 hosts."), "{shown}");
    Ok(())
}

/// A client outside gets the page of `shop` from the server.
pub(crate) fn expect_shop(external: &ExternalNetwork, server: &Machine) -> Result<()> {
    expect_page_on(external, server, 8000)
}
