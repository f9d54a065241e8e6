//! `compose up`: makes a plan, prints it, and carries it out.
//!
//! | module | does |
//! |---|---|
//! | `text` | prints the plan |
//! | `images` | builds images, and brings them to the hosts |
//! | `copies` | brings the project's files to the hosts |
//! | `deployment` | holds what the steps below share |
//! | `project` | carries out the plan of the project |
//! | `rollout` | carries out the plan of one service |
//! | `front` | keeps the cluster's service for a service of the file |

mod copies;
mod deployment;
mod front;
mod images;
mod project;
mod rollout;
mod text;

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use clap::Args;
use overlay_api::routes;
use overlay_deploy::compose::{Access, ClusterSurvey, ComposeError, Project, ProjectPlan, UpOptions, plan};

use self::deployment::Deployment;
use self::images::Workshop;
use super::clients::Clients;
use super::hosts::{Host, Logins, foreign_note};
use super::lock::ProjectLock;
use super::policies;
use super::source::Source;
use super::steps::Reporter;
use crate::client::Client;
use crate::error::Error;
use crate::parse;

#[derive(Debug, Args)]
pub(super) struct UpArgs {
    /// Deploy only these services of the file, and those that they depend on
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// Print the plan, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Build images also if this machine has them
    #[arg(long)]
    build: bool,
    /// When to pull images
    #[arg(long, value_name = "WHEN", value_parser = ["missing", "always"], default_value = "missing")]
    pull: String,
    /// Number of containers of a service, in place of the file's; may be repeated
    #[arg(long, value_name = "NAME=NUMBER", value_parser = scale)]
    scale: Vec<(String, usize)>,
    /// Replace also the containers that are up to date
    #[arg(long)]
    force_recreate: bool,
    /// Leave out the services that the named ones depend on
    #[arg(long)]
    no_deps: bool,
    /// Remove the containers of services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    /// How long a container may take until it serves [default: 60, or until its health check fails]
    #[arg(long, value_name = "TIME", value_parser = parse::seconds)]
    wait_timeout: Option<Duration>,
    /// Has no effect, since the containers always run in the background
    #[arg(short, long, hide = true)]
    detach: bool,
    /// Has no effect, since the command always waits
    #[arg(long, hide = true)]
    wait: bool,
}

fn scale(text: &str) -> Result<(String, usize), String> {
    let parsed =
        text.split_once('=').and_then(|(service, count)| Some((service.to_owned(), count.parse().ok()?)));
    parsed.ok_or_else(|| parse::with_hint("it is not a service with a number", "write it as in web=3"))
}

pub(super) fn run(
    client: &Client,
    source: &Source<'_>,
    args: &UpArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let blame = |error: ComposeError| source.blame(&error);
    let mut project = source.read(progress)?;
    args.scale.iter().try_for_each(|(service, count)| project.scale(service, *count)).map_err(blame)?;
    let (project, services) = (&project, project.select(&args.services, !args.no_deps).map_err(blame)?);
    let mut cluster = ClusterSurvey {
        copies: copies::fingerprints(project, &services).map_err(blame)?,
        ..Default::default()
    };

    let mut logins = Logins::new(client)?;
    let (manager, workshop) = (logins.manager()?, Workshop::find(logins.host(0)?));
    let lock = (!args.dry_run).then(|| ProjectLock::take(&manager, &project.name, progress)).transpose()?;
    let unknown_images = workshop.prepare(source, project, &services, args, progress)?;
    let mut options =
        UpOptions { services, force_recreate: args.force_recreate, unknown_images, ..UpOptions::default() };
    logins.refresh()?;
    let logins = &logins;
    cluster.images = workshop.images(project)?;
    Reporter::show(progress, |_| survey(logins, &manager, project, &options, &mut cluster))?;

    let orphans = orphans(source, project, &cluster)?;
    options.removed.extend(orphans.iter().filter(|_| args.remove_orphans).cloned());
    let mut first_plan = plan(project, &cluster, &options).map_err(blame)?;
    first_plan.notes.extend(cluster.hosts.iter().filter_map(foreign_note));
    check_ports(&manager, source, &mut first_plan)?;
    policies::check(&manager, &first_plan.policies)?;
    out.write_all(text::plan(project, &cluster, &first_plan, &orphans, args.remove_orphans).as_bytes())?;
    out.flush()?;
    let Some(lock) = &lock else { return Ok(()) };

    let summary = Reporter::show(progress, |reporter| {
        // Only an image itself tells whether it has volumes, so the plan is made again with those that were missing.
        let cluster = &images::distribute(logins, &workshop, &cluster, &first_plan, reporter)?;
        let plan = plan(project, cluster, &options).map_err(blame)?;
        text::news(&first_plan, &plan).iter().for_each(|line| reporter.warn(line));
        let clients = Clients { manager: &manager, reporter };
        let deployment = Deployment::new(source, project, cluster, logins, clients, lock, args.wait_timeout);
        deployment.run(&plan, &options.removed).map(|()| text::summary(project, &plan))
    })?;
    Ok(out.write_all(summary.as_bytes())?)
}

/// Asks the cluster, and further hosts until a plan needs no more.
fn survey(
    logins: &Logins<'_>,
    manager: &Host,
    project: &Project,
    options: &UpOptions,
    cluster: &mut ClusterSurvey,
) -> Result<(), Error> {
    cluster.networks = manager.call(routes::LIST_NETWORKS.request())?;
    cluster.services =
        manager.call(routes::LIST_SERVICES.request())?.into_iter().map(|row| row.service).collect();
    cluster.policies = policies::all(manager)?.into_iter().map(|row| row.policy).collect();
    cluster.hosts = logins.survey(&project.name, Some(project))?;
    loop {
        let unasked =
            (0..cluster.hosts.len()).filter(|host| matches!(cluster.hosts[*host].access, Access::Unasked));
        let needed: Vec<usize> =
            plan(project, cluster, options).map_or(unasked.collect(), |it| it.unasked.into_iter().collect());
        if needed.is_empty() {
            return Ok(());
        }
        logins.ask(&project.name, Some(project), &mut cluster.hosts, &needed);
    }
}

/// Checks that no program of any host has a port that the project is about to open.
fn check_ports(manager: &Host, source: &Source<'_>, plan: &mut ProjectPlan<'_>) -> Result<(), Error> {
    for service in plan.services.iter().filter(|service| !service.new_ports.is_empty()) {
        match manager.call(routes::CHECK_PORTS.request(&service.new_ports)) {
            Ok(warnings) => plan.notes.extend(warnings),
            Err(Error::Api(error)) => {
                let hint =
                    "publish another port, or keep this one on its host with an address or `mode: host`";
                return Err(source.blame(&ComposeError::of_service(
                    &service.service.name,
                    "ports",
                    error,
                    hint,
                )));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The services with containers that the file does not have, in any profile.
fn orphans(source: &Source<'_>, project: &Project, cluster: &ClusterSurvey) -> Result<Vec<String>, Error> {
    let running =
        cluster.hosts.iter().flat_map(|host| host.containers()).map(|container| container.service());
    let mut orphans: BTreeSet<&str> =
        running.filter(|service| !project.services.contains_key(*service)).collect();
    if !orphans.is_empty() {
        let known = source.all_services()?;
        orphans.retain(|service| !known.lines().any(|line| line == *service));
    }
    Ok(orphans.into_iter().map(str::to_owned).collect())
}
