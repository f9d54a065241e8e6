//! `overlayctl compose`: runs a Compose file on all hosts. It acts only while it runs. `overlay-deploy` makes the plan, Compose
//! reads the file and runs the containers, and the agents tell when a container gets clients.
//!
//! | module | does |
//! |---|---|
//! | `source` | finds the user's files, and has Compose read them |
//! | `hosts` | reaches the hosts, and finds out what they have |
//! | `lock` | keeps a second run away |
//! | `clients` | waits until a container gets clients, or has none left |
//! | `policies` | puts the project's policies into the cluster, and takes them out |
//! | `steps` | runs work on many hosts at once, and shows its progress |
//! | `up`, `down`, `restart`, `ps`, `logs`, `exec` | one command each |

mod clients;
mod down;
mod exec;
mod hosts;
mod lock;
mod logs;
mod policies;
mod ps;
mod restart;
mod source;
mod steps;
mod up;

use std::io::Write;

use clap::{Args, Subcommand};
use overlay_api::text::Hinted;

use self::source::{Source, SourceArgs};
use crate::client::Client;
use crate::error::Error;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct ComposeArgs {
    #[command(flatten)]
    source: SourceArgs,
    #[command(subcommand)]
    command: ComposeCommand,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl -H ssh://root@n1 compose up
  overlayctl compose -f compose.yaml -f production.yaml up --dry-run
  overlayctl compose -p shop logs --follow web

In place of Compose's \"build\", \"pull\" and \"stop\", use \"up --build\", \"up --pull always\" and \"down NAME\".";

#[derive(Debug, Subcommand)]
enum ComposeCommand {
    /// Deploy the project, or bring it up to date
    ///
    /// Prints its plan, and carries it out. A container that has changed is replaced: the new one starts first, and the
    /// old one stops when all nodes send their clients to the new one. A service with data stops first instead, and refuses
    /// clients meanwhile. The command ends when all containers serve. If it is interrupted, run it again.
    Up(up::UpArgs),
    /// Remove the project's containers and networks, and keep its data
    ///
    /// Prints its plan, and carries it out without asking. It removes all containers that "up" has deployed, also those of
    /// other profiles and of services that the file no longer has. Of the volumes and networks, only those go that Docker
    /// Compose would remove too. The plan names what stays, with the reason.
    Down(down::DownArgs),
    /// List the project's containers on all hosts
    Ps(ps::PsArgs),
    /// Show the output of the project's containers on all hosts
    Logs(logs::LogsArgs),
    /// Run a command in a container of a service, on whichever host it is
    Exec(exec::ExecArgs),
    /// Restart containers, one at a time
    ///
    /// While other containers of the service run, each one is drained first.
    Restart(restart::RestartArgs),
}

pub(crate) fn run(
    client: &Client,
    args: &ComposeArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let source = &args.source;
    match &args.command {
        ComposeCommand::Up(args) => up::run(client, &Source::find(source)?, args, out, progress),
        ComposeCommand::Down(args) => down::run(client, source, args, out, progress),
        ComposeCommand::Ps(args) => ps::run(client, &source.project_name()?, args, out, progress),
        ComposeCommand::Logs(args) => logs::run(client, &source.project_name()?, args, out, progress),
        ComposeCommand::Exec(args) => exec::run(client, &source.project_name()?, args, progress),
        ComposeCommand::Restart(args) => restart::run(client, &source.project_name()?, args, out, progress),
    }
}

fn failure(cause: impl Into<String>, hint: impl Into<String>) -> Error {
    Error::Compose(Hinted::new(cause, hint))
}

/// A number with its noun, such as "1 host" or "2 hosts".
fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
