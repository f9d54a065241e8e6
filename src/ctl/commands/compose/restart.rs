//! `compose restart`.

use std::io::Write;
use std::time::Duration;

use clap::Args;
use overlay_core::services::stand_in::Awaited;
use overlay_deploy::compose::{Patience, Progress};

use super::clients::Clients;
use super::count;
use super::hosts::{Logins, containers};
use super::lock::ProjectLock;
use super::steps::Reporter;
use crate::client::Client;
use crate::error::Error;
use crate::parse;

#[derive(Debug, Args)]
pub(super) struct RestartArgs {
    /// Services of the Compose file [default: all but those that have done their work]
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// How long a container may take until it serves [default: 60, or until its health check fails]
    #[arg(long, value_name = "TIME", value_parser = parse::seconds)]
    wait_timeout: Option<Duration>,
}

pub(super) fn run(
    client: &Client,
    project: &str,
    args: &RestartArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let logins = Logins::new(client)?;
    let manager = logins.manager()?;
    let lock = ProjectLock::take(&manager, project, progress)?;
    let hosts = logins.find(project)?;
    logins.warn_if_unknown(project, &hosts, progress)?;
    let mut placed = containers(&logins, &hosts, &args.services, progress)?;
    let is_done = |service: &str| hosts.iter().any(|host| host.footprint.completed.contains(service));
    placed.retain(|(_, container)| !args.services.is_empty() || !is_done(container.service()));
    // A container that has joined another one would lose its network with that one's restart.
    placed.sort_by_key(|(_, container)| (container.joined().next().is_some(), container.runs()));
    Reporter::show(progress, |reporter| {
        let clients = Clients { manager: &manager, reporter };
        for (host, container) in &placed {
            lock.check()?;
            let listened = Clients::listened([(&**host, container)].into_iter())?;
            let patience = Patience {
                awaited: Awaited::after(&listened, &[].into(), &container.exposed()),
                udp_ports: [].into(),
                must_complete: is_done(container.service()),
                replaces: false,
                is_backend: container.is_backend(),
                timeout: args.wait_timeout,
            };
            if placed
                .iter()
                .any(|(_, other)| other.service() == container.service() && other.id != container.id)
            {
                clients.drain(host, &[container])?;
            }
            reporter.say(&host.name, format!("restarting {}", container.name()));
            host.run(&format!("restart {}", container.name()), &["docker", "restart", &container.id])?;
            match clients.await_start(host, &container.id, &patience)? {
                Progress::Failed(why) | Progress::TimedOut(why) => {
                    return Err(Clients::failed(
                        host,
                        container,
                        &why,
                        "the containers after it were not restarted",
                    ));
                }
                _ => clients.await_known(host, container, true)?,
            }
        }
        Ok(())
    })?;
    Ok(writeln!(out, "Restarted {} of {project}.", count(placed.len(), "container"))?)
}
