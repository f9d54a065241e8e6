//! `compose exec`.

use std::io::{self, IsTerminal as _};
use std::num::NonZeroUsize;
use std::process::ExitStatus;

use clap::Args;

use super::hosts::{Host, Logins, containers};
use super::{Invocation, count};
use crate::error::{Error, failure};

#[derive(Debug, Args)]
pub(super) struct ExecArgs {
    /// Use a container on this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Which of the running containers to use, in the order of "compose ps"
    #[arg(long, value_name = "NUMBER", default_value = "1")]
    index: NonZeroUsize,
    #[command(flatten)]
    process: ProcessArgs,
    /// Service of the Compose file, and the command with its arguments
    #[arg(value_names = ["NAME", "COMMAND"], num_args = 2.., required = true, trailing_var_arg = true)]
    words: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct ProcessArgs {
    /// Give the command no terminal
    #[arg(short = 'T', long, visible_alias = "no-TTY")]
    no_tty: bool,
    /// Has no effect, since the command always gets the standard input
    #[arg(short, long, hide = true)]
    interactive: bool,
    /// Has no effect, since the command gets a terminal if this one has one
    #[arg(short, long, hide = true)]
    tty: bool,
    /// Set a variable; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    env: Vec<String>,
    /// Run the command as this user
    #[arg(short, long)]
    user: Option<String>,
    /// Run the command in this directory
    #[arg(short, long, value_name = "DIR")]
    workdir: Option<String>,
}

impl ProcessArgs {
    pub(super) fn has_terminal(&self) -> bool {
        !self.no_tty && io::stdin().is_terminal() && io::stdout().is_terminal()
    }

    /// The options that `docker exec` and `docker compose run` have alike.
    pub(super) fn options(&self) -> impl Iterator<Item = String> {
        flags([("env", &self.env), ("user", self.user.as_slice()), ("workdir", self.workdir.as_slice())])
    }
}

/// Returns `--KEY=VALUE` for each value.
pub(super) fn flags<const N: usize>(options: [(&str, &[String]); N]) -> impl Iterator<Item = String> {
    options.into_iter().flat_map(|(key, values)| values.iter().map(move |it| format!("--{key}={it}")))
}

pub(super) fn run(invocation: Invocation<'_>, args: &ExecArgs) -> Result<(), Error> {
    let Invocation { client, source, progress, .. } = invocation;
    let project = &source.project_name()?;
    let (service, words) = args.words.split_at(1);
    let logins = Logins::new(client)?;
    let mut placed = containers(&logins, &logins.find(project)?, service, progress)?;
    placed.retain(|(host, container)| {
        container.runs() && args.node.as_ref().is_none_or(|node| *node == host.name)
    });
    let (host, container) = placed.get(args.index.get() - 1).ok_or_else(|| {
        let place = args.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let cause = format!("{} has {}{place}", service[0], count(placed.len(), "running container"));
        failure(cause, "`overlayctl compose ps` lists them")
    })?;
    let mut command = host.docker(&["exec", "--interactive"])?;
    command.args(args.process.has_terminal().then_some("--tty")).args(args.process.options());
    let status =
        command.arg(&container.id).args(words.strip_prefix(&["--".to_owned()]).unwrap_or(words)).status();
    exit_as(host, status.map_err(|error| host.error("run docker on this machine", &error.to_string()))?)
}

/// Passes on the exit code of the user's command, unless that was cut short. Docker reports 0 for a command that still runs.
pub(super) fn exit_as(host: &Host, status: ExitStatus) -> Result<(), Error> {
    let ended_login = host.agent().session().filter(|session| session.has_ended());
    match (host.silence().or_else(|| ended_login?.loss()), status.code()) {
        (Some(error), _) => Err(error),
        (None, Some(0)) => Ok(()),
        (None, code) => Err(Error::Exit(code.and_then(|code| code.try_into().ok()).unwrap_or(1))),
    }
}
