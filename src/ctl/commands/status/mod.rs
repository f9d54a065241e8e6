//! `overlayctl status`

pub(super) mod text;

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use overlay_api::{StatusReport, routes};

use super::cluster::options;
use crate::client::Client;
use crate::error::Error;
use crate::output::{Console, StatusFormat, json};
use crate::parse;

/// The time between two requests of `--wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The last request of `--wait` gets this long, so that an agent that responds is not blamed.
const MIN_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct StatusArgs {
    /// Wait until the node is ready, and print on stderr what is missing
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait; after that, the command prints what is missing and exits with 1
    #[arg(long, value_name = "TIME", default_value = "60", value_parser = parse::seconds, requires = "wait")]
    timeout: Duration,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const EXAMPLES: &str = "\
The exit code is 0 if the agent answers, even if the node is not ready. With --wait,
it is 0 only if the node is ready.

Examples:
  overlayctl status
  overlayctl status --wait --timeout 30 && echo ready
  overlayctl status -o json | jq .drops";

pub(crate) fn run(client: &Client, args: &StatusArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let report = if args.wait {
        wait(client, args.timeout, console.progress)?
    } else {
        client.watchful().call(routes::STATUS.request().in_full())?
    };
    let text = match args.format {
        StatusFormat::Text => text::status(&report, &options::changed(client, &report.status)?),
        StatusFormat::Json => json(&report)?,
    };
    console.print(&text)
}

/// Waits until the node is ready, and prints what the node waits for whenever that changes. If the agent does not
/// respond yet, this waits for it, too.
fn wait(client: &Client, timeout: Duration, progress: &mut dyn Write) -> Result<StatusReport, Error> {
    let start = Instant::now();
    let mut reported = Vec::new();
    loop {
        let left = timeout.saturating_sub(start.elapsed()).max(MIN_REQUEST_TIMEOUT);
        let missing = match client.with_timeout(left).call(routes::STATUS.request().in_full()) {
            Ok(report) if report.status.ready => return Ok(report),
            Ok(report) if report.status.waiting_for.is_empty() => vec!["the node to be ready".to_owned()],
            Ok(report) => report.status.waiting_for,
            Err(error) if error.is_transient() => vec![format!("overlayd to respond ({error})")],
            Err(error) => return Err(error),
        };
        if start.elapsed() >= timeout {
            return Err(Error::NotReady { waited: timeout, missing });
        }
        if missing != reported {
            writeln!(progress, "waiting for {}", missing.join("; "))?;
            reported = missing;
        }
        thread::sleep(POLL_INTERVAL.min(timeout.saturating_sub(start.elapsed())));
    }
}
