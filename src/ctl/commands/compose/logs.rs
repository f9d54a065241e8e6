//! `compose logs`.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;

use super::hosts::{DOCKER, Logins, Placed, containers};
use crate::client::Client;
use crate::error::Error;

/// How often `--follow` looks for containers that have started since.
const LOOK_INTERVAL: Duration = Duration::from_secs(3);

/// A longer line is printed in parts.
const MAX_LINE: u64 = 64 << 10;

#[derive(Debug, Args)]
pub(super) struct LogsArgs {
    /// Services of the Compose file [default: all]
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// Go on until Ctrl-C, also with containers that start later
    #[arg(short, long)]
    follow: bool,
    /// Number of last lines to show of each container
    #[arg(short = 'n', long, value_name = "NUMBER", default_value = "all")]
    tail: String,
    /// Show only lines since a time such as 2026-01-02T13:23:37Z, or 10m ago
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show the time of each line
    #[arg(short, long)]
    timestamps: bool,
    /// Do not show the container and the node before each line
    #[arg(long)]
    no_log_prefix: bool,
}

/// A `docker logs` that runs. It ends when this is dropped.
struct Reader(Child);

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

pub(super) fn run(
    client: &Client,
    project: &str,
    args: &LogsArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let mut logins = Logins::new(client)?;
    let hosts = logins.find(project)?;
    logins.warn_if_unknown(project, &hosts, progress)?;
    let mut placed = containers(&logins, &hosts, &args.services, progress)?;
    let width = placed.iter().map(|it| title(it).len()).max().unwrap_or_default();
    let from_start =
        [format!("--tail={}", args.tail), format!("--since={}", args.since.as_deref().unwrap_or_default())];
    if !args.follow {
        return placed.iter().try_for_each(|one| {
            let (sender, lines) = mpsc::sync_channel(1024);
            let mut reader = read(one, args, &from_start, width, sender)?;
            lines.iter().try_for_each(|line| out.write_all(&line))?;
            match reader.0.wait()?.success() {
                true => Ok(()),
                false => {
                    Err(one.0.error(&format!("read the log of {}", one.1.name()), "Docker has said why"))
                }
            }
        });
    }
    let (sender, lines) = mpsc::sync_channel(1024);
    let mut readers: BTreeMap<String, (Option<i64>, Reader)> = BTreeMap::new();
    for round in 0_u64.. {
        for one @ (_, container) in &placed {
            let options = match (readers.get(&container.id), container.started()) {
                (Some((seen, _)), started) if *seen == started => continue,
                // `docker logs` has ended with the container's former run.
                (Some(_), Some(started)) => {
                    &[format!("--since={}.{:03}", started / 1000, started % 1000)][..]
                }
                _ if round == 0 => &from_start,
                _ => &[],
            };
            readers.insert(
                container.id.clone(),
                (container.started(), read(one, args, options, width, sender.clone())?),
            );
        }
        let next_look = Instant::now() + LOOK_INTERVAL;
        while let Some(left) = next_look.checked_duration_since(Instant::now()) {
            match lines.recv_timeout(left) {
                Ok(line) => out.write_all(&line)?,
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => break,
            }
        }
        // The agent may be restarting, and the logs go on without it.
        let found =
            logins.refresh().and_then(|()| containers(&logins, &logins.find(project)?, &[], &mut io::sink()));
        placed = found.unwrap_or_default();
        placed.retain(|(_, it)| {
            args.services.is_empty() || args.services.iter().any(|name| name == it.service())
        });
    }
    Ok(())
}

fn title((host, container): &Placed) -> String {
    format!("{} on {}", container.name(), crate::output::printable(&host.name))
}

/// Sends the lines of a container's log, each with its prefix.
fn read(
    placed: &Placed,
    args: &LogsArgs,
    options: &[String],
    width: usize,
    lines: SyncSender<Vec<u8>>,
) -> Result<Reader, Error> {
    let ((host, container), (output, input)) = (placed, io::pipe()?);
    let mut command = Command::new(DOCKER);
    host.lend_docker(&mut command)?.arg("logs").args(options);
    command
        .args(args.follow.then_some("--follow"))
        .args(args.timestamps.then_some("--timestamps"))
        .arg(&container.id);
    let child = command.stdin(Stdio::null()).stdout(input.try_clone()?).stderr(input).spawn();
    let reader = Reader(child.map_err(|error| host.error("run docker on this machine", &error.to_string()))?);
    let prefix = if args.no_log_prefix { String::new() } else { format!("{:width$} | ", title(placed)) };
    thread::spawn(move || {
        let mut output = BufReader::new(output);
        loop {
            let mut line = prefix.clone().into_bytes();
            (&mut output).take(MAX_LINE).read_until(b'\n', &mut line).ok().filter(|length| *length > 0)?;
            line.extend((line.last() != Some(&b'\n')).then_some(b'\n'));
            if lines.send(line).is_err() {
                return Some(());
            }
        }
    });
    Ok(reader)
}
