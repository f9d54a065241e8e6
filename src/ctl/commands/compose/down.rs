//! `compose down`.

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use overlay_api::model::Labels;
use overlay_api::routes;
use overlay_core::containers::compose::{Access, ComposeContainer, PROJECT_LABEL, Placing, SurveyedHost};

use super::clients::Clients;
use super::hosts::{Host, Logins, containers, record};
use super::lock::ProjectLock;
use super::steps::{self, Reporter};
use super::up::REVISIONS;
use super::{count, failure, policies};
use crate::client::Client;
use crate::error::Error;
use crate::list::unless_gone;

/// How long the nodes may take to forget the endpoints of removed containers.
const FORGET_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(super) struct DownArgs {
    /// Remove only the containers of these services
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// Also delete the project's volumes with their data; the folders of bind mounts stay
    #[arg(short, long, conflicts_with = "services")]
    volumes: bool,
    /// Has no effect, since all containers of the project are removed
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

pub(super) fn run(
    client: &Client,
    project: &str,
    args: &DownArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let mut logins = Logins::new(client)?;
    let manager = logins.manager()?;
    let _lock = ProjectLock::take(&manager, project, progress)?;
    logins.refresh()?;
    let hosts = logins.survey(project, None)?;
    logins.warn_if_unknown(project, &hosts, progress)?;
    let removed = containers(&logins, &hosts, &args.services, &mut std::io::sink())?.len();
    let is_meant =
        |service: &str| args.services.is_empty() || args.services.iter().any(|name| name == service);
    let answering = Vec::from_iter(hosts.iter().enumerate().filter(|(_, host)| host.survey().is_some()));
    Reporter::show(progress, |reporter| {
        let clients = Clients { manager: &manager, reporter };
        // Databases stop after their clients.
        for has_data in [false, true] {
            steps::try_map(&answering, |(index, surveyed)| {
                let is_due =
                    |it: &&ComposeContainer| is_meant(it.service()) && it.writes_to_mount() == has_data;
                let due = Vec::from_iter(surveyed.containers().iter().filter(is_due));
                clients.remove(&*logins.host(*index)?, &due, if args.volumes { &["--volumes"] } else { &[] })
            })?;
        }
        steps::try_map(&answering, |(index, surveyed)| {
            let mut footprint = surveyed.footprint.clone();
            surveyed
                .footprint
                .services
                .iter()
                .filter(|it| is_meant(it))
                .for_each(|it| footprint.remove_containers(it));
            if args.services.is_empty() {
                let deleted = clean(&*logins.host(*index)?, surveyed, project, args.volumes, reporter)?;
                deleted.lines().for_each(|volume| footprint.remove_volume(volume));
            }
            if footprint == surveyed.footprint {
                Ok(())
            } else {
                record(&manager, project, surveyed, &footprint)
            }
        })?;
        for host in &hosts {
            let has_any = host.footprint.services.iter().any(|it| is_meant(it))
                || args.volumes && !host.footprint.is_empty();
            if let Access::Absent { cause, hint, .. } = &host.access
                && has_any
            {
                let cause =
                    format!("{} still has a part of {project}, and does not answer: {cause}", host.name());
                return Err(failure(cause, format!("{hint}; then run this again")));
            }
        }
        if args.services.is_empty() { remove_from_cluster(&manager, project, reporter) } else { Ok(()) }
    })?;
    let kept = if args.volumes { "" } else { " Its volumes stay." };
    Ok(writeln!(out, "Removed {} of {project}.{kept}", count(removed, "container"))?)
}

/// Removes what only the containers have needed, and with `volumes` those too. Returns the names of the deleted volumes.
fn clean(
    host: &Host,
    surveyed: &SurveyedHost,
    project: &str,
    volumes: bool,
    reporter: &Reporter,
) -> Result<String, Error> {
    let filter = format!("label={PROJECT_LABEL}={project}");
    // Docker would take a network of the cluster from all hosts.
    let script = r#"docker network ls -f "$1" --format '{{.Driver}} {{.ID}}' | while read -r driver id; do
        [ "$driver" = overlayd ] || docker network rm "$id" || true; done"#;
    host.script("remove the project's networks", script, &[&filter])?;
    if let Some(folder) = &surveyed.footprint.folder {
        let script = r#"[ -d "$1" ] || exit 0; cd "$1"; chmod -Rf u+w "$2" || true; rm -rf "$2" "$3" || true; cd /; rmdir "$1" 2>/dev/null || echo kept"#;
        if !host
            .script("remove the project's files", script, &[folder, Placing::COPIES, REVISIONS])?
            .is_empty()
        {
            reporter.say(&host.name, format!("the data in {folder} stays"));
        }
    }
    if !volumes {
        return Ok(String::new());
    }
    let script = r#"names=$(docker volume ls -q -f "$1"); [ -z "$names" ] || docker volume rm $names"#;
    let deleted = host.script("delete the project's volumes", script, &[&filter])?;
    deleted.lines().for_each(|volume| reporter.say(&host.name, format!("deleted the volume {volume}")));
    Ok(deleted)
}

/// Removes the project's policies, services and networks. What an operator has changed, or what others still use, stays.
fn remove_from_cluster(manager: &Host, project: &str, reporter: &Reporter) -> Result<(), Error> {
    let is_own = |labels: &Labels| labels.get(PROJECT_LABEL).is_some_and(|it| it == project);
    policies::remove_all(manager, project, reporter)?;
    let deadline = Instant::now() + FORGET_TIMEOUT;
    loop {
        let mut obstacles = Vec::new();
        let services = manager.call(routes::LIST_SERVICES.request())?;
        for row in services.iter().filter(|row| is_own(&row.service.labels) && row.service.follows_labels()) {
            match row.backends {
                0 => drop(unless_gone(
                    manager.call(routes::REMOVE_SERVICE.request(&row.service.id.to_string())),
                )?),
                _ => obstacles
                    .push(format!("the service {} stays, because it has other backends", row.service.name)),
            }
        }
        for network in manager.call(routes::LIST_NETWORKS.request())?.iter().filter(|it| is_own(&it.labels)) {
            match manager.call(routes::REMOVE_NETWORK.request(&network.id.to_string())) {
                Ok(_) => reporter.say("cluster", format!("removed the network {}", network.name)),
                Err(error) if error.is_conflict() => {
                    obstacles.push(format!("the network {} stays: {error}", network.name));
                }
                Err(error) => return Err(error),
            }
        }
        if obstacles.is_empty() || Instant::now() > deadline {
            obstacles.iter().for_each(|obstacle| reporter.warn(obstacle));
            return Ok(());
        }
        thread::sleep(Duration::from_millis(500));
    }
}
