//! An application changes while it serves. The operator uses only Compose, and drains nothing.

use std::io::{self, ErrorKind};

use anyhow::{Context as _, Result, bail, ensure};

use crate::application::Application;
use crate::load::requests::{ask_by_datagram, ask_for_page};
use crate::stage::Stage;

/// Ten web servers, by host.
const SCALED_UP: [usize; 3] = [4, 3, 3];

/// The stage has deployed the applications. This step shows how they do if nothing happens.
pub(super) fn deployed(stage: &mut Stage) -> Result<()> {
    let nodes = stage.hosts[0].run("overlayctl node ls")?;
    ensure!(["Ready", "Leader", "Reachable"].map(|word| nodes.matches(word).count()) == [3, 1, 0], "{nodes}");
    Ok(())
}

/// From two web servers to ten, each of which must get clients, and back.
pub(super) fn scale(stage: &Stage, application: &Application) -> Result<()> {
    let usual = std::array::from_fn(|host| application.webs.contains(&host).into());
    for counts in [SCALED_UP, usual] {
        for (host, count) in stage.hosts.iter().zip(counts) {
            application.compose(host, &format!("up --detach --scale web={count} web"))?;
        }
        wait_for_webs(stage, application, counts.iter().sum())?;
    }
    Ok(())
}

/// Replaces the web server on one host after the other, as soon as the previous one has clients.
pub(super) fn new_image(stage: &Stage, application: &Application) -> Result<()> {
    for host in application.webs.iter().map(|host| &stage.hosts[*host]) {
        let old = application.web_containers(host)?;
        application.renew_image(host)?;
        application.compose(host, "up --detach web")?;
        ensure!(application.web_containers(host)? != old, "Compose has kept the container");
        wait_for_webs(stage, application, application.webs.len())?;
    }
    Ok(())
}

/// Changes the published port in the file, on one host after the other. Both ports are open meanwhile: the clients move to the
/// new one after the first host.
pub(super) fn new_port(stage: &Stage, application: &'static Application) -> Result<()> {
    let old = stage.load.port(application).context("the application is down")?;
    let new = old + 100;
    stage.hosts.iter().try_for_each(|host| application.write_compose_file(host, new))?;
    let (service, hosts) = application.entrance();
    for host in hosts {
        application.compose(&stage.hosts[*host], &format!("up --detach {service}"))?;
        application.wait_for_servers(&stage.hosts, application.webs.len())?;
        open_for_clients(stage, application, new)?;
    }
    wait_for_webs(stage, application, application.webs.len())?;
    stage.wait_for_port(old, |address| expect_refusal(ask_for_page(application, address)))
}

/// Removes all containers of the application, and starts it again with its rows. Meanwhile, its ports must be closed.
pub(super) fn down_and_up(stage: &Stage, application: &'static Application) -> Result<()> {
    let port = stage.load.port(application).context("the application is down")?;
    stage.load.set_port(application, None)?;
    application.down(&stage.hosts)?;
    stage.wait_for_port(port, |address| expect_refusal(ask_for_page(application, address)))?;
    if let Some(port) = application.udp_port {
        stage.wait_for_port(port, |address| expect_refusal(ask_by_datagram(application, address)))?;
    }
    application.up(&stage.hosts)?;
    open_for_clients(stage, application, port)?;
    wait_for_webs(stage, application, application.webs.len())
}

fn open_for_clients(stage: &Stage, application: &'static Application, port: u16) -> Result<()> {
    stage.wait_for_port(port, |address| ask_for_page(application, address))?;
    stage.load.set_port(application, Some(port))
}

/// Waits until this many web servers run, and each has had a client.
pub(super) fn wait_for_webs(stage: &Stage, application: &Application, count: usize) -> Result<()> {
    application.wait_for_servers(&stage.hosts, count)?;
    let containers = stage.hosts.iter().map(|host| application.web_containers(host));
    let containers = containers.collect::<Result<Vec<_>>>()?.concat();
    ensure!(containers.len() == count, "{containers:?} run instead of {count} web servers");
    stage.load.wait_until_served_by(&containers)
}

fn expect_refusal<T>(answer: Result<T>) -> Result<()> {
    match answer {
        Ok(_) => bail!("it is still open"),
        Err(error) if error.downcast_ref().map(io::Error::kind) == Some(ErrorKind::ConnectionRefused) => {
            Ok(())
        }
        Err(error) => Err(error),
    }
}
