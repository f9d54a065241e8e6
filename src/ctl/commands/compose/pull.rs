//! `compose pull`: lets the hosts of the services pull their images. No container changes.

use std::io;

use clap::Args;
use overlay_api::text::list;
use overlay_deploy::compose::{Access, ClusterSurvey, PullPolicy, Renewal, UpOptions};

use super::source::Source;
use super::up::Deployer;
use super::{Invocation, count};
use crate::error::{Error, failure};
use crate::output::warn;
use crate::steps::Reporter;

#[derive(Debug, Args)]
pub(super) struct PullArgs {
    /// Pull only the images of these services
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// Also pull those of the services that the named ones depend on
    #[arg(long)]
    include_deps: bool,
    /// Leave out the images that can be built
    #[arg(long)]
    ignore_buildable: bool,
    /// Only warn of an image that cannot be pulled
    #[arg(long)]
    ignore_pull_failures: bool,
    /// When to pull, in place of the file's pull_policy
    #[arg(long, value_name = "WHEN", value_parser = ["missing", "always"])]
    policy: Option<String>,
    /// Print only warnings and errors
    #[arg(short, long)]
    quiet: bool,
}

pub(super) fn run(invocation: Invocation<'_>, args: &PullArgs) -> Result<(), Error> {
    let Invocation { client, source, out, progress } = invocation;
    let source = Source::find(source)?;
    let project = &source.read_for(&args.services, progress)?;
    let services = project.select(&args.services, args.include_deps).map_err(|error| source.blame(&error))?;
    let options = UpOptions { services, ..UpOptions::default() };
    // No name may move while another command starts containers by it.
    let deployer = Deployer::open(client, &project.name, true, progress)?;
    let mut cluster = ClusterSurvey::default();
    Reporter::show(progress, |_| deployer.ask(project, &options, &mut cluster))?;
    for host in cluster.hosts.iter().filter(|host| !host.footprint.services.is_empty()) {
        if let Access::Absent { cause, .. } = &host.access {
            warn(&[format!("{} is left out: {cause}", host.name())], progress)?;
        }
    }
    if cluster.hosts.iter().all(|host| host.survey().is_none()) {
        return Err(failure("no host answers", "`overlayctl compose ps` shows why"));
    }
    let policy = args.policy.as_deref().map(PullPolicy::read);
    let mut pulls = Renewal::new(project, &cluster, &options).pulls_of_pull(&cluster, policy);
    pulls.retain(|pull| !(args.ignore_buildable && pull.image.is_built));

    let mut sink = io::sink();
    let outcomes = Reporter::show(if args.quiet { &mut sink } else { &mut *progress }, |reporter| {
        deployer.pull_all(&cluster, &pulls, reporter)
    });
    let mut errors = Vec::new();
    let mut unbuilt = Vec::new();
    for (pull, (pulled, error)) in pulls.iter().zip(outcomes) {
        pulled.iter().for_each(|(host, image)| cluster.add_digest(*host, pull.image.name, image));
        unbuilt.extend((error.is_some() && pull.image.is_built).then_some(pull.image.name));
        errors.extend(error);
    }
    if let Some(lock) = &deployer.lock {
        lock.record(|record| record.images = cluster.digests)?;
    }
    if !unbuilt.is_empty() {
        warn(
            &[format!("`overlayctl compose build` makes {} from the sources", list(&unbuilt, 10))],
            progress,
        )?;
    }
    if !errors.is_empty() && !args.ignore_pull_failures {
        return Err(Error::Several(errors));
    }
    warn(&Vec::from_iter(errors.iter().map(ToString::to_string)), progress)?;
    match pulls.len() - errors.len() {
        _ if args.quiet => {}
        0 => writeln!(out, "No image of {} was pulled.", project.name)?,
        pulled => {
            writeln!(out, "Pulled {}. `overlayctl compose up` deploys what is new.", count(pulled, "image"))?;
        }
    }
    Ok(())
}
