//! `compose up`: makes a plan, prints it, and carries it out.
//!
//! | module | does |
//! |---|---|
//! | `deployer` | surveys the cluster and plans, for all commands that start containers |
//! | `text` | prints the plan |
//! | `image_builder` | builds images |
//! | `images` | pulls images, brings them to the hosts, and keeps those that lose their names |
//! | `saved` | copies an image to hosts, without the layers that they have |
//! | `copies` | brings the project's files to the hosts |
//! | `edits` | brings the user's edits to the files that containers can write to |
//! | `listing` | lists the files at a path that a container mounts |
//! | `deployment` | holds what the operations share |
//! | `rollout` | runs the operations of the rollout, many at once |
//! | `project` | carries out those for the cluster, a host or a service |
//! | `containers` | carries out those for containers |
//! | `watch` | looks again at the containers that have served |
//! | `spares` | creates and removes spares |
//! | `hooks` | runs the hooks that come before a container's start |
//! | `cluster_service` | keeps the cluster's service for a service of the file |

mod cluster_service;
mod containers;
pub(super) mod copies;
mod deployer;
mod deployment;
pub(super) mod edits;
pub(super) mod hooks;
mod image_builder;
mod images;
mod listing;
mod project;
mod rollout;
mod saved;
mod spares;
pub(super) mod text;
mod watch;

use std::collections::BTreeSet;
use std::io::Write;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::model::NodeId;
use overlay_deploy::compose::{ClusterSurvey, ComposeError, ImageRequest, Project, UpOptions, plan};
use overlay_deploy::quoted;

pub(super) use self::copies::Folder;
pub(super) use self::deployer::Deployer;
pub(super) use self::deployment::Deployment;
use self::rollout::Ending;
use super::history::{self, Archive, attempt};
use super::source::{Source, SourceArgs};
use super::{Invocation, policies, rollback};
use crate::client::Client;
use crate::error::Error;
use crate::parse;
use crate::steps::Reporter;

#[derive(Debug, Args)]
pub(super) struct UpArgs {
    /// Deploy only these services of the file, and those that they depend on
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// Print the plan, and change nothing
    #[arg(long)]
    pub(super) dry_run: bool,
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
    /// Replace the containers of the named services, or of all, that have anonymous volumes, and give them new ones; the old volumes stay
    #[arg(short = 'V', long)]
    renew_anon_volumes: bool,
    /// Leave out the services that the named ones depend on
    #[arg(long)]
    no_deps: bool,
    /// Remove the containers of services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    /// Start this service, or without a name all, also if its data may be elsewhere; data that its host has is used, and none is deleted; may be repeated
    #[arg(long, value_name = "NAME", num_args = 0..=1, default_missing_value = "*", value_parser = NonEmptyStringValueParser::new())]
    start_empty: Vec<String>,
    /// How long a container may take to exit before it is killed [default: its stop_grace_period]
    #[arg(short, long, value_name = "TIME", value_parser = parse::seconds)]
    timeout: Option<Duration>,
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

impl UpArgs {
    /// The options without which the `up` of a hint would deploy something else. The hint chooses the services.
    fn repeated(&self) -> String {
        let switches = [
            (self.build, " --build"),
            (self.pull == "always", " --pull always"),
            (self.force_recreate, " --force-recreate"),
            (self.remove_orphans, " --remove-orphans"),
        ];
        let switches = switches.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag.to_owned());
        let scales = self.scale.iter().map(|(name, count)| format!(" --scale {}={count}", quoted(name)));
        let timeout = self.wait_timeout.map(|time| format!(" --wait-timeout {}", time.as_secs()));
        let stop_timeout = self.timeout.map(|time| format!(" --timeout {}", time.as_secs()));
        switches.chain(scales).chain(stop_timeout).chain(timeout).collect()
    }
}

fn scale(text: &str) -> Result<(String, usize), String> {
    let parsed =
        text.split_once('=').and_then(|(service, count)| Some((service.to_owned(), count.parse().ok()?)));
    parsed.ok_or_else(|| parse::with_hint("it is not a service with a number", "write it as in web=3"))
}

/// What `up` reads on this machine.
struct Input<'a> {
    source: Source<'a>,
    project: Project,
    options: UpOptions,
    /// The survey, which has only the user's files so far.
    cluster: ClusterSurvey,
}

pub(super) fn run(invocation: Invocation<'_>, args: &UpArgs) -> Result<(), Error> {
    let Invocation { client, source, out, progress } = invocation;
    let node = if args.dry_run { None } else { attempt::narrow_note(client, source.project_name.as_deref()) };
    let input = read(source, args, progress).inspect_err(|_| {
        // A rollback may follow on another machine. The user needs the file's error, and not one of this.
        if !args.dry_run
            && let Ok(project) = source.project_name()
        {
            begin(client, node, &project, progress).ok();
        }
    })?;
    let deployer = match args.dry_run {
        true => Deployer::open(client, &input.project.name, false, progress)?,
        false => begin(client, node, &input.project.name, progress)?,
    };
    let Ending::NeedsRollback(mut errors) = deploy(&deployer, input, args, out, progress)? else {
        return Ok(());
    };
    let invocation = Invocation { client, source, out, progress };
    errors.extend(rollback::after_failure(deployer, invocation, args.wait_timeout).err());
    Err(Error::Several(errors))
}

fn read<'a>(source: &'a SourceArgs, args: &UpArgs, progress: &mut dyn Write) -> Result<Input<'a>, Error> {
    let mut source = Source::find(source)?;
    source.up_flags = args.repeated();
    let blame = |error: ComposeError| source.blame(&error);
    let mut project = source.read_for(&args.services, progress)?;
    args.scale.iter().try_for_each(|(service, count)| project.scale(service, *count)).map_err(blame)?;
    let options = UpOptions {
        services: project.select(&args.services, !args.no_deps).map_err(blame)?,
        renew_volumes: match args.renew_anon_volumes {
            true if args.services.is_empty() => project.services.keys().cloned().collect(),
            true => args.services.iter().cloned().collect(),
            false => BTreeSet::new(),
        },
        force_recreate: args.force_recreate,
        start_empty: project.named_or_all(&args.start_empty).map_err(blame)?,
        ..UpOptions::default()
    };
    let copies = copies::fingerprints(&project, &options.services).map_err(blame)?;
    Ok(Input { source, project, options, cluster: ClusterSurvey { copies, ..ClusterSurvey::default() } })
}

/// Takes the project's lock, and records the attempt before anything else can fail.
fn begin<'a>(
    client: &'a Client,
    node: Option<NodeId>,
    project: &str,
    progress: &mut dyn Write,
) -> Result<Deployer<'a>, Error> {
    Deployer::open(client, project, true, progress)
        .and_then(|deployer| attempt::record(deployer.held_lock()).map(|()| deployer))
        .inspect(|deployer| attempt::remove_notes(&deployer.manager, project))
        .inspect_err(|_| attempt::note(Some(project), node))
}

fn deploy(
    deployer: &Deployer<'_>,
    input: Input<'_>,
    args: &UpArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<Ending, Error> {
    let Input { ref source, project, mut options, mut cluster } = input;
    let blame = |error: ComposeError| source.blame(&error);
    let may_change = project.depends_on_hosts();
    let project = &deployer.settle(source, project, progress)?;
    if may_change {
        cluster.copies = copies::fingerprints(project, &options.services).map_err(blame)?;
    }
    let logins = &deployer.logins;
    deployer.look(project, &options, &mut cluster, progress)?;
    let request = ImageRequest { build: args.build, pull: args.pull == "always", is_dry_run: args.dry_run };
    deployer.renew(source, project, &mut options, &mut cluster, request, progress)?;
    Reporter::show(progress, |_| {
        cluster.seeds = edits::seeds(project);
        edits::ask_hosts(logins, project, &mut cluster)
    })?;

    if !project.variables.is_empty() {
        let archive = Reporter::show(progress, |_| Archive::read(logins, &project.name, &cluster.hosts))?;
        let current = archive.history.releases().next();
        options.recreated =
            current.map(|it| it.with_former_secrets(project, &cluster.hosts)).unwrap_or_default();
    }

    let orphans = orphans(source, project, &cluster)?;
    options.removed.extend(orphans.iter().filter(|_| args.remove_orphans).cloned());
    let first_plan = deployer.plan(source, project, &cluster, &options)?;
    out.write_all(text::plan(project, &cluster, &first_plan, &orphans, args.remove_orphans).as_bytes())?;
    out.flush()?;
    policies::preview(&deployer.manager, [&first_plan.policies], args.dry_run, progress)?;
    let Some(lock) = &deployer.lock else { return Ok(Ending::Deployed) };

    let (ending, summary) = Reporter::show(progress, |reporter| {
        // Only an image itself tells whether it has volumes, so the plan is made again with those that were missing.
        let mut cluster = deployer.distribute(project, &cluster, &options, &first_plan, reporter)?;
        let archive = Archive::read(logins, &project.name, &cluster.hosts)?;
        let planned = plan(project, &cluster, &options).map_err(blame)?;
        let part = history::part(project, &cluster, &planned);
        let histories = archive.history.around_up(&cluster.hosts, &planned, &options.removed, part);
        let entry = archive.entry(lock, histories, &cluster.hosts, &[&planned]);
        entry.begin(&mut cluster.hosts, reporter)?;
        attempt::record(lock)?;

        let plan = plan(project, &cluster, &options).map_err(blame)?;
        text::news(&first_plan, &plan).iter().for_each(|line| reporter.warn(line));
        let mut deployment =
            Deployment::new(deployer, source, project, &cluster, reporter, args.wait_timeout);
        deployment.clients.stop_timeout = args.timeout;
        deployment.former = archive.history.releases().next();
        let ending = deployment.run_release(&plan, &options.removed, archive.history.has_release())?;
        let mut summary = String::new();
        if matches!(ending, Ending::Deployed) {
            entry.finish(&cluster.hosts, reporter)?;
            summary = text::summary(project, &cluster, &plan);
        }
        Ok::<_, Error>((ending, summary))
    })?;
    out.write_all(summary.as_bytes())?;
    Ok(ending)
}

/// The services with containers that the file does not have, in any profile.
fn orphans(source: &Source<'_>, project: &Project, cluster: &ClusterSurvey) -> Result<Vec<String>, Error> {
    let spares = cluster.hosts.iter().flat_map(|host| host.spares()).map(|spare| spare.service());
    let running = cluster.hosts.iter().flat_map(|host| host.services()).chain(spares);
    let mut orphans: BTreeSet<&str> =
        running.filter(|service| !project.services.contains_key(*service)).collect();
    if !orphans.is_empty() {
        let known = source.all_services()?;
        orphans.retain(|service| !known.lines().any(|line| line == *service));
    }
    Ok(orphans.into_iter().map(str::to_owned).collect())
}
