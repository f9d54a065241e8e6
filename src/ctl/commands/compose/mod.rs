//! `overlayctl compose`: runs a Compose file on all hosts. It acts only while it runs. `overlay-deploy` makes the plan, Compose
//! reads the file and runs the containers, and the agents tell when a container gets clients.
//!
//! | module | does |
//! |---|---|
//! | `source` | finds the user's files, and has Compose read them |
//! | `hosts` | reaches the hosts, and finds out what they have |
//! | `lock` | keeps a second run away |
//! | `record` | tells the nodes what should run, which containers are current, and what their spares are for |
//! | `clients` | waits until a container gets clients, or has none left |
//! | `hold` | lets new connections wait while a service has no container |
//! | `interrupt` | handles Ctrl-C while a service is stopped |
//! | `outdated` | tells whether a container is of an earlier release |
//! | `history` | keeps the releases, for `rollback` |
//! | `policies` | puts the project's policies into the cluster, and takes them out |
//! | `lifecycle` | runs the hooks `post_start` and `pre_stop` |
//! | `switch` | stops and starts containers, for `stop`, `start` and `restart` |
//! | `moving` | the command `move` |
//! | the others | one command each |

mod build;
mod clients;
mod cp;
mod down;
mod exec;
mod history;
mod hold;
mod hosts;
mod interrupt;
mod lifecycle;
mod lock;
mod logs;
mod ls;
mod moving;
mod outdated;
mod policies;
mod ps;
mod pull;
mod record;
mod restart;
mod rollback;
mod run;
mod source;
mod start;
mod stop;
mod switch;
mod up;

use std::ffi::OsString;
use std::io::Write;

use clap::builder::Resettable;
use clap::{ArgMatches, Args, Command, FromArgMatches, Subcommand};
use overlay_api::model::NodeId;

use self::source::SourceArgs;
use crate::client::Client;
use crate::error::Error;

/// The command line of `compose`. The options that name the project may stand before the subcommand, and after it.
#[derive(Debug)]
pub(crate) struct ComposeArgs(Words);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
struct Words {
    #[command(flatten)]
    source: SourceArgs,
    #[command(subcommand)]
    command: ComposeCommand,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl -H ssh://root@n1 compose up
  overlayctl compose up -f compose.yaml -f production.yaml --dry-run
  overlayctl compose -p shop logs --follow web
  overlayctl compose run --rm web ./manage.py migrate";

#[derive(Debug, Subcommand)]
enum ComposeCommand {
    /// Deploy the project, or bring it up to date
    ///
    /// Prints its plan, and carries it out. A container that has changed is replaced: the new one starts first, and the
    /// old one stops when all nodes send their clients to the new one. A service with data stops first instead, and new
    /// connections to it wait meanwhile. The command ends when all containers serve. If it is interrupted, run it again.
    Up(up::UpArgs),
    /// Remove the project's containers and networks, and keep its data
    ///
    /// Prints its plan, and carries it out without asking. It removes all containers that "up" has deployed, also those of
    /// other profiles and of services that the file no longer has. Of the volumes and networks, only those go that Docker
    /// Compose would remove too. The plan names what stays, with the reason.
    Down(down::DownArgs),
    /// Deploy the release before, with its settings, files and images
    ///
    /// The hosts keep that release, so with --project-name the command needs no file. Data does not go back. After an "up"
    /// that has failed or was interrupted, it deploys the last release that has succeeded. A second rollback undoes the first.
    Rollback(rollback::RollbackArgs),
    /// Move a service to another host, with its data
    ///
    /// Prints its plan, stops the service, copies its volumes and directories, compares both sides, and starts it on the new
    /// host. New connections wait meanwhile. Services that share data with it move too. The old copy stays, and is never
    /// used again by itself. If the command is interrupted, run it again.
    Move(moving::MoveArgs),
    /// List the cluster's projects
    Ls(ls::ProjectLsArgs),
    /// List the project's containers on all hosts
    Ps(ps::PsArgs),
    /// Show the output of the project's containers on all hosts
    Logs(logs::LogsArgs),
    /// Run a command in a container of a service, on whichever host it is
    Exec(exec::ExecArgs),
    /// Run a command in a new container of a service
    ///
    /// The container runs on the service's host, with its data, files and networks. It gets none of the service's
    /// clients, names and ports. Services that it depends on are started if they do not run. No container that runs is
    /// changed.
    Run(run::RunArgs),
    /// Copy files between this machine and the containers of a service
    ///
    /// A copy to a service reaches all its containers, on all hosts. A copy from a service comes from its first container.
    Cp(cp::CpArgs),
    /// Restart containers, one at a time
    ///
    /// Services that depend on a named one with "restart: true" follow it. While other containers of the service run, each
    /// one is drained first. Otherwise new connections wait.
    Restart(restart::RestartArgs),
    /// Stop containers, and keep them
    ///
    /// A service stops before those that it depends on. While other containers of the service run, each one is drained first.
    Stop(stop::StopArgs),
    /// Start stopped containers again
    ///
    /// A service starts after those that it depends on, and with them. The command ends when all containers serve. It creates
    /// no container; "up" does.
    Start(start::StartArgs),
    /// Pull the services' images on their hosts
    ///
    /// No container changes. The next "up" deploys the images.
    Pull(pull::PullArgs),
    /// Build the services' images
    ///
    /// No container changes. The next "up" copies the images to the hosts, and deploys them.
    Build(build::BuildArgs),
}

impl ComposeArgs {
    /// Does what must be done even if the login fails. `node` is any node of the cluster.
    pub(crate) fn before_login(&self, node: Option<NodeId>) {
        if matches!(&self.0.command, ComposeCommand::Up(args) if !args.dry_run) {
            history::attempt::note(self.0.source.project_name.as_deref(), node);
        }
    }
}

/// Notes an `up` with a wrong option as failed, for a `rollback` after it.
pub(crate) fn after_usage_error(words: &[OsString]) {
    let has = |word: &str| words.iter().any(|it| it == word);
    if has("compose") && has("up") && !has("--dry-run") {
        history::attempt::note(None, None);
    }
}

impl Args for ComposeArgs {
    fn augment_args(command: Command) -> Command {
        Words::augment_args(command).mut_subcommands(with_source_args)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ComposeArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut words = Words::from_arg_matches(matches)?;
        if let Some((_, later)) = matches.subcommand() {
            words.source.merge(SourceArgs::from_arg_matches(later)?);
        }
        if let ComposeCommand::Run(run) = &mut words.command {
            run.publish.extend(run.port_or_project.extract_if(.., |it| it.contains(':')));
            if let Some(name) = run.port_or_project.pop() {
                let invalid = |cause| clap::Error::raw(clap::error::ErrorKind::InvalidValue, cause);
                words.source.project_name = Some(source::project_name(&name).map_err(invalid)?);
            }
        }
        Ok(Self(words))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|args| *self = args)
    }
}

/// Adds the project's options to a subcommand, whose own short flags win, as in `logs -f`. Clap's global options would allow no
/// such flag, and would forget the values before the subcommand.
fn with_source_args(subcommand: Command) -> Command {
    let taken = Vec::from_iter(subcommand.get_arguments().filter_map(clap::Arg::get_short));
    let source = SourceArgs::augment_args(Command::default());
    subcommand.args(source.get_arguments().map(|option| {
        let short = option.get_short().filter(|short| !taken.contains(short));
        option.clone().short(Resettable::from(short)).help_heading("Project options")
    }))
}

/// What each subcommand gets besides its own options.
struct Invocation<'a> {
    /// The agent that the user has named.
    client: &'a Client,
    source: &'a SourceArgs,
    out: &'a mut dyn Write,
    progress: &'a mut dyn Write,
}

pub(crate) fn run(
    client: &Client,
    ComposeArgs(Words { source, command }): &ComposeArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let invocation = Invocation { client, source, out, progress };
    match command {
        ComposeCommand::Up(args) => interrupt::guard(|| up::run(invocation, args)),
        ComposeCommand::Down(args) => down::run(invocation, args),
        ComposeCommand::Rollback(args) => interrupt::guard(|| rollback::run(invocation, args)),
        ComposeCommand::Move(args) => interrupt::guard(|| moving::run(invocation, args)),
        ComposeCommand::Ls(args) => ls::run(invocation, args),
        ComposeCommand::Ps(args) => ps::run(invocation, args),
        ComposeCommand::Logs(args) => logs::run(invocation, args),
        ComposeCommand::Exec(args) => exec::run(invocation, args),
        ComposeCommand::Run(args) => run::run(invocation, args),
        ComposeCommand::Cp(args) => cp::run(invocation, args),
        ComposeCommand::Restart(args) => restart::run(invocation, args),
        ComposeCommand::Stop(args) => stop::run(invocation, args),
        ComposeCommand::Start(args) => start::run(invocation, args),
        ComposeCommand::Pull(args) => pull::run(invocation, args),
        ComposeCommand::Build(args) => build::run(invocation, args),
    }
}

/// A number with its noun, such as "1 host" or "2 hosts".
fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use crate::cli::Cli;

    fn parse(line: &str) -> String {
        format!(
            "{:?}",
            Cli::try_parse_from(["overlayctl", "compose"].into_iter().chain(line.split(' '))).unwrap()
        )
    }

    #[test]
    fn the_options_of_the_project_may_follow_the_subcommand() {
        for (after, before) in [
            (
                "-f a --profile x up -f b web --profile y -p shop",
                "-f a -f b --profile x --profile y -p shop up web",
            ),
            (
                "-p old down -p new --env-file e --project-directory d",
                "-p new --env-file e --project-directory d down",
            ),
            ("logs -f --file a web", "-f a logs --follow web"),
            ("ps -f node=n1 --file a", "-f a ps --filter node=n1"),
            ("run -f a --rm web", "-f a run --rm web"),
            ("run -p 8080:80 -p shop web", "-p shop run --publish 8080:80 web"),
        ] {
            assert_eq!(parse(after), parse(before));
        }
        for command in ["exec", "run"] {
            let parsed = parse(&format!("{command} web psql -f a -p 1"));
            assert!(parsed.contains(r#"["web", "psql", "-f", "a", "-p", "1"]"#), "{parsed}");
        }
    }
}
