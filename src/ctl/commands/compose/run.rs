//! `compose run`. The project's lock is held until the container exists. From then on, `up` sees which files it mounts.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path;
use std::process::{Child, ExitStatus};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use clap::Args;
use overlay_api::text::list;
use overlay_deploy::compose::{
    ClusterAction, ClusterSurvey, ComposeError, ImageRequest, OneOff, OneOffInput, Project, RUN_LABEL,
    UpOptions,
};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use tempfile::TempPath;

use super::Invocation;
use super::exec::{ProcessArgs, exit_as, flags};
use super::hosts::{DOCKER, Host};
use super::source::Source;
use super::up::{Deployer, Deployment};
use crate::error::{Error, failure};
use crate::output::warn;
use crate::shell::kill_tree;
use crate::ssh;
use crate::steps::Reporter;

/// How often the host is asked for a container, and how often Compose is checked for its end.
const ASK_INTERVAL: Duration = Duration::from_millis(300);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The number of signals that are passed to the container. The next one ends the command, and leaves the container running.
const MAX_SIGNALS: usize = 2;

#[derive(Debug, Args)]
pub(super) struct RunArgs {
    /// Remove the container when it exits
    #[arg(long)]
    rm: bool,
    /// Run the container in the background
    #[arg(short, long)]
    detach: bool,
    /// Name of the container
    #[arg(long, value_name = "CONTAINER")]
    name: Option<String>,
    /// Run it on this node; a service with data runs only where that is
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Do not start the services that it depends on
    #[arg(long)]
    no_deps: bool,
    /// Build images also if this machine has them
    #[arg(long)]
    build: bool,
    #[command(flatten)]
    process: ProcessArgs,
    /// Set a label; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Run this program in place of the image's entrypoint
    #[arg(long, value_name = "COMMAND")]
    entrypoint: Option<String>,
    /// Also mount a volume or a path that the container's host has; may be repeated
    #[arg(short, long, value_name = "SOURCE:TARGET")]
    volume: Vec<String>,
    /// Publish a port on the container's host, as in 8080:80; may be repeated
    #[arg(long, value_name = "PORT")]
    pub(super) publish: Vec<String>,
    /// The same as --publish if the value has a colon, and otherwise as --project-name
    #[arg(short, value_name = "PORT|NAME")]
    pub(super) port_or_project: Vec<String>,
    /// Give the container a capability; may be repeated
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Take a capability from the container; may be repeated
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<String>,
    /// Service of the Compose file, and a command with its arguments in place of the service's own
    #[arg(value_names = ["NAME", "COMMAND"], num_args = 1.., required = true, trailing_var_arg = true)]
    words: Vec<String>,
}

/// A host that is ready for the container.
struct PreparedHost {
    host: Arc<Host>,
    /// The file for Compose, and the values for its `--volume`.
    file: String,
    mounts: Vec<String>,
}

pub(super) fn run(invocation: Invocation<'_>, args: &RunArgs) -> Result<(), Error> {
    let Invocation { client, source, progress, .. } = invocation;
    let source = &Source::find(source)?;
    let blame = |error: ComposeError| source.blame(&error);
    let (names, words) = args.words.split_at(1);
    let one_off = OneOff { service: &names[0], node: args.node.as_deref() };
    let project = &source.read_for(names, progress)?;
    let services = project.select(names, !args.no_deps).map_err(blame)?;
    args.name.iter().try_for_each(|name| OneOff::check_name(project, name)).map_err(Error::Step)?;

    let mut deployer = Deployer::open(client, &project.name, true, progress)?;
    let project = &deployer.settle(source, project.clone(), progress)?;
    let mut options = UpOptions { services, ..UpOptions::default() };
    let mut cluster = deployer.survey(source, project, &options, progress)?;
    let mut missing = if args.no_deps { BTreeSet::new() } else { one_off.missing(project, &cluster) };
    let readers = one_off.readers(project, &cluster);
    missing.extend(readers.iter().cloned());
    options.services = missing.iter().chain(names).cloned().collect();
    if !readers.is_empty() {
        let readers = list(&Vec::from_iter(readers), 10);
        warn(
            &[format!(
                "{readers} must see what {} writes, and so runs only on the host of that data from now on",
                names[0]
            )],
            progress,
        )?;
        cluster = deployer.survey(source, project, &options, progress)?;
    }
    let request = ImageRequest { build: args.build, ..ImageRequest::default() };
    deployer.renew(source, project, &mut options, &mut cluster, request, progress)?;
    // A refusal comes before any change.
    one_off.input(project, &cluster).and_then(|input| input.plan().map(drop)).map_err(blame)?;
    if !missing.is_empty() {
        let options = UpOptions { services: missing.clone(), ..UpOptions::default() };
        Reporter::show(progress, |reporter| {
            start_missing(&deployer, source, project, &cluster, &options, reporter)
        })?;
        deployer.logins.refresh()?;
        Reporter::show(progress, |_| deployer.ask(project, &options, &mut cluster))?;
    }

    let path = ssh::private_socket().map_err(|error| failure(error.to_string(), "check that directory"))?;
    // Compose's standard input is the user's, so it reads this file. That may have secrets, and goes when it is dropped.
    let file = TempPath::try_from_path(path)?;
    let id = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let input = one_off.input(project, &cluster).map_err(blame)?;
    let PreparedHost { host, file: text, mounts } = Reporter::show(progress, |reporter| {
        if !args.no_deps {
            await_dependencies(&deployer, &input, one_off.service, &missing, reporter)?;
        }
        prepare(&deployer, source, &input, args, &id, reporter)
    })?;
    let written = File::options().write(true).create_new(true).mode(0o600).open(&file);
    (written.and_then(|mut it| it.write_all(text.as_bytes())))
        .map_err(|source| Error::File { file: file.display().to_string(), source })?;

    let mut command = source.for_rendered_at(&project.name, &file)?;
    host.lend_docker(&mut command)?
        .args(["--progress=quiet", "run", "--no-deps"])
        .args(args.for_compose(&mounts));
    command.args(names).args(words.strip_prefix(&["--".to_owned()]).unwrap_or(words));
    deployer.held_lock().check()?;
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    let mut compose =
        command.spawn().map_err(|error| host.error("run Compose on this machine", &error.to_string()))?;
    let status = attend(&host, &id, &mut compose, &mut signals, (deployer, file));
    if status.is_err() {
        kill_tree(&mut compose);
    }
    exit_as(&host, status?)
}

impl RunArgs {
    fn for_compose(&self, mounts: &[String]) -> Vec<String> {
        let switches = [("--rm", self.rm), ("--detach", self.detach), ("-T", !self.process.has_terminal())];
        let switches = switches.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag.to_owned());
        let options = flags([
            ("name", self.name.as_slice()),
            ("entrypoint", self.entrypoint.as_slice()),
            ("label", &self.label),
            ("cap-add", &self.cap_add),
            ("cap-drop", &self.cap_drop),
            ("publish", &self.publish),
            ("volume", mounts),
        ]);
        switches.chain(self.process.options()).chain(options).collect()
    }
}

/// Deploys the services that have no running container, as `up` does.
fn start_missing(
    deployer: &Deployer<'_>,
    source: &Source<'_>,
    project: &Project,
    cluster: &ClusterSurvey,
    options: &UpOptions,
    reporter: &Reporter,
) -> Result<(), Error> {
    let first_plan = deployer.plan(source, project, cluster, options)?;
    if !first_plan.services.iter().any(|service| service.has_changes()) {
        return Ok(());
    }
    let cluster = &deployer.distribute(project, cluster, options, &first_plan, reporter)?;
    let mut plan = deployer.plan(source, project, cluster, options)?;
    plan.spare_what_runs(cluster);
    // The user waits for the command, and no release is at stake.
    plan.services.iter_mut().for_each(|service| service.monitor = Some(Duration::ZERO));
    Deployment::new(deployer, source, project, cluster, reporter, None).run(&plan, &BTreeSet::new())
}

/// Waits until the dependencies that were already running meet their conditions.
fn await_dependencies(
    deployer: &Deployer<'_>,
    input: &OneOffInput<'_>,
    service: &str,
    deployed: &BTreeSet<String>,
    reporter: &Reporter,
) -> Result<(), Error> {
    let dependencies = &input.project.services[service].dependencies;
    for (index, surveyed) in input.cluster.hosts.iter().enumerate() {
        for container in
            surveyed.containers().iter().filter(|it| it.runs() && !deployed.contains(it.service()))
        {
            let Some(condition) = dependencies.get(container.service()) else { continue };
            let mut is_met = condition.is_met_by(container);
            let name = container.name();
            if is_met == Ok(false) {
                reporter.say(surveyed.name(), format!("waiting for {name}"));
            }
            while is_met == Ok(false) {
                thread::sleep(ASK_INTERVAL);
                is_met = condition.is_met_by(&deployer.logins.host(index)?.inspect(&container.id)?.0);
            }
            if let (Err(fault), true) = (is_met, condition.is_required) {
                let cause = format!("{service} depends on {name}, which {fault}");
                return Err(failure(cause, "to run the command all the same, add --no-deps"));
            }
        }
    }
    Ok(())
}

/// Gives the container's host its image, files and networks, and records its data.
fn prepare(
    deployer: &Deployer<'_>,
    source: &Source<'_>,
    input: &OneOffInput<'_>,
    args: &RunArgs,
    id: &str,
    reporter: &Reporter,
) -> Result<PreparedHost, Error> {
    let OneOffInput { project, cluster, options, .. } = input;
    let (index, plan) = input.plan().map_err(|error| source.blame(&error))?;
    let host = deployer.logins.host(index)?;
    let surveyed = &cluster.hosts[index];
    let survey =
        surveyed.survey().ok_or_else(|| host.error("run the container", "the host has not been asked"))?;
    let mounts = args.volume.iter().map(|it| mount(&host, input, index, it)).collect::<Result<_, _>>()?;
    let cluster = &deployer.distribute(project, cluster, options, &plan, reporter)?;
    deployer.held_lock().check()?;
    for store in plan.services.iter().flat_map(|it| it.hosts.values()).flat_map(|it| &it.new_data) {
        reporter.say(&host.name, format!("the data of {} begins here", project.describe(store)));
    }
    let footprint = input.footprint(&plan, index);
    if footprint != surveyed.footprint {
        deployer.held_lock().record_footprint(&deployer.logins, surveyed, &footprint, reporter)?;
    }
    let deployment = Deployment::new(deployer, source, project, cluster, reporter, None);
    deployment.in_cluster(&plan, ClusterAction::CreateNetworks)?;
    deployment.in_cluster(&plan, ClusterAction::BeginPolicies)?;
    deployment.prepare(index, &plan)?;
    let file = input.file(&deployment.file(&plan.services[0], index)?, survey, id);
    Ok(PreparedHost { host, file, mounts })
}

/// Checks a value of `--volume`, and returns the one for Compose.
fn mount(host: &Host, input: &OneOffInput<'_>, index: usize, mount: &str) -> Result<String, Error> {
    if host.is_local() && mount.starts_with('.') {
        return Ok(path::absolute(mount)?.to_string_lossy().into_owned());
    }
    let (mount, path) = input.mount(mount, index).map_err(Error::Step)?;
    match path {
        Some(path)
            if host.ask_as_root("look for a path", r#"[ ! -e "$1" ] || echo yes"#, &[path])?.is_empty() =>
        {
            Err(failure(
                format!("the container runs on {}, which has no {path}", host.name),
                "create it there, or pass files through the standard input and output",
            ))
        }
        _ => Ok(mount),
    }
}

/// Waits for the end of Compose. `until_created` is dropped when the container exists.
///
/// Signals are passed on here, because Ctrl-C also ends the login through which Compose would do that.
fn attend(
    host: &Host,
    id: &str,
    compose: &mut Child,
    signals: &mut Signals,
    until_created: impl Sized,
) -> Result<ExitStatus, Error> {
    let label = format!("label={RUN_LABEL}={id}");
    let mut until_created = Some(until_created);
    let find =
        || host.ask("look for the container", r#"docker ps -aq -f "$1""#, &[&label]).unwrap_or_default();
    let mut passed = 0;
    let mut code_of_signal = None;
    loop {
        let end = compose.try_wait()?;
        if let Some(signal) = signals.pending().next() {
            let interrupted = Error::Exit(*code_of_signal.insert(u8::try_from(128 + signal).unwrap_or(1)));
            // The first question may end with the login.
            let container = (0..2).map(|_| find()).find(|id| !id.is_empty()).unwrap_or_default();
            let flag = format!("--signal={signal}");
            passed += 1;
            let has_got_it = passed <= MAX_SIGNALS
                && !container.is_empty()
                && host.run("signal the container", &[DOCKER, "kill", &flag, container.trim()]).is_ok();
            if !has_got_it || host.agent().session().is_some_and(|session| session.has_ended()) {
                return Err(interrupted);
            }
        }
        if let Some(status) = end {
            // Compose ends with 255 if the signal has cut its connection, and does not know the container's code then.
            let is_cut = matches!(status.code(), None | Some(255));
            return code_of_signal.filter(|_| is_cut).map_or(Ok(status), |code| Err(Error::Exit(code)));
        }
        until_created.take_if(|_| !find().is_empty());
        thread::sleep(if until_created.is_some() { ASK_INTERVAL } else { CHECK_INTERVAL });
    }
}
