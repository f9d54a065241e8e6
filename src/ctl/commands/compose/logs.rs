//! `compose logs`.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read as _, Write};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use overlay_api::model::Seconds;
use parking_lot::Mutex;

use super::Invocation;
use super::hosts::{Logins, Placed, containers};
use crate::error::Error;

/// How often `--follow` looks for containers that have started since.
const LOOK_INTERVAL: Duration = Duration::from_secs(3);

/// How often in a row a log is asked for that brings nothing but an error, as with a driver that cannot be read.
const MAX_FAILURES: u8 = 3;

/// The length in bytes above which a line is printed in parts.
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
struct Reader {
    child: Child,
    options: Vec<String>,
    /// When its last two lines have come. If it fails, the last one is its own error.
    latest_lines: Arc<Mutex<[Option<Instant>; 2]>>,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}

/// The log of a container that `--follow` has seen.
struct Followed {
    /// The start of the container's run.
    started: Option<i64>,
    reader: Reader,
    /// How many readers before this one have failed without a line.
    failures: u8,
}

/// Reads logs, and sends their lines.
struct Readers<'a> {
    args: &'a LogsArgs,
    /// The width of the prefixes.
    width: usize,
    lines: SyncSender<Vec<u8>>,
}

pub(super) fn run(invocation: Invocation<'_>, args: &LogsArgs) -> Result<(), Error> {
    let Invocation { client, source, out, progress } = invocation;
    let project = &source.project_name()?;
    let logins = Logins::new(client)?;
    let hosts = logins.find(project)?;
    logins.warn_if_unknown(project, &hosts, progress)?;
    let placed = containers(&logins, &hosts, &args.services, progress)?;
    let width = placed.iter().map(|it| title(it).len()).max().unwrap_or_default();
    if !args.follow {
        let mut errors = Vec::new();
        for one in &placed {
            let (sender, lines) = mpsc::sync_channel(1024);
            let reader = Readers { args, width, lines: sender }.read(one, args.for_first_look());
            match reader.and_then(|reader| print(one, reader, &lines, out)) {
                Err(error @ Error::Output(_)) => return Err(error),
                result => errors.extend(result.err()),
            }
        }
        return if errors.is_empty() { Ok(()) } else { Err(Error::Several(errors)) };
    }
    // A host that hangs delays a look, which must not delay the lines of the others.
    thread::scope(|scope| {
        let (sender, lines) = mpsc::sync_channel(1024);
        let (_going_on, end) = mpsc::channel();
        scope.spawn(move || Readers { args, width, lines: sender }.follow(logins, project, placed, &end));
        Ok(lines.iter().try_for_each(|line: Vec<u8>| out.write_all(&line))?)
    })
}

fn print(
    (host, container): &Placed,
    mut reader: Reader,
    lines: &Receiver<Vec<u8>>,
    out: &mut dyn Write,
) -> Result<(), Error> {
    lines.iter().try_for_each(|line| out.write_all(&line))?;
    match reader.child.wait()?.success() {
        true => Ok(()),
        false => Err(host.error(&format!("read the log of {}", container.name()), "Docker has said why")),
    }
}

impl LogsArgs {
    /// The options for the containers that are there when the command begins.
    fn for_first_look(&self) -> Vec<String> {
        let since = self.since.clone().unwrap_or_default();
        // Docker knows neither `2min` nor `1d`, and takes a number alone for a date.
        let ago = since.parse::<Seconds>().ok().filter(|_| since.ends_with(char::is_alphabetic));
        vec![format!("--tail={}", self.tail), format!("--since={}", ago.map_or(since, |ago| ago.to_string()))]
    }
}

impl Readers<'_> {
    /// Keeps a reader for each container, until the sender of `end` is dropped.
    fn follow(&self, mut logins: Logins<'_>, project: &str, mut placed: Vec<Placed>, end: &Receiver<()>) {
        let mut all = BTreeMap::<String, Followed>::new();
        let mut options = self.args.for_first_look();
        let mut warnings = None;
        loop {
            for one @ (_, container) in &placed {
                let next = match all.get_mut(&container.id) {
                    Some(followed) => followed.successor(one),
                    None => Some((options.clone(), 0)),
                };
                // The next look tries again.
                if let Some((options, failures)) = next
                    && let Ok(reader) = self.read(one, options)
                {
                    all.insert(
                        container.id.clone(),
                        Followed { started: container.started(), reader, failures },
                    );
                }
            }
            if end.recv_timeout(LOOK_INTERVAL) != Err(RecvTimeoutError::Timeout) {
                return;
            }
            // The agent may be restarting, and the logs go on without it.
            let mut news = Vec::new();
            let found =
                logins.refresh().and_then(|()| containers(&logins, &logins.find(project)?, &[], &mut news));
            if warnings.replace(news.clone()).is_some_and(|former| former != news) {
                io::stderr().write_all(&news).ok();
            }
            let services = &self.args.services;
            placed = found.unwrap_or_default();
            options = Vec::new();
            placed.retain(|(_, it)| services.is_empty() || services.iter().any(|name| name == it.service()));
        }
    }

    /// Sends the lines of a container's log, each with its prefix.
    fn read(&self, placed: &Placed, options: Vec<String>) -> Result<Reader, Error> {
        let (host, container) = placed;
        let (output, input) = io::pipe()?;
        let Self { args, width, .. } = self;
        let lines = self.lines.clone();
        let mut command = host.docker(&["logs"])?;
        command.args(&options).args(args.follow.then_some("--follow"));
        command.args(args.timestamps.then_some("--timestamps")).arg(&container.id);
        let child = command.stdin(Stdio::null()).stdout(input.try_clone()?).stderr(input).spawn();
        let child = child.map_err(|error| host.error("run docker on this machine", &error.to_string()))?;
        let reader = Reader { child, options, latest_lines: Arc::default() };
        let prefix = if args.no_log_prefix { String::new() } else { format!("{:width$} | ", title(placed)) };
        let latest = Arc::clone(&reader.latest_lines);
        thread::spawn(move || {
            let mut output = BufReader::new(output);
            loop {
                let mut line = prefix.clone().into_bytes();
                (&mut output)
                    .take(MAX_LINE)
                    .read_until(b'\n', &mut line)
                    .ok()
                    .filter(|length| *length > 0)?;
                line.extend((line.last() != Some(&b'\n')).then_some(b'\n'));
                let [_, last] = *latest.lock();
                *latest.lock() = [last, Some(Instant::now())];
                if lines.send(line).is_err() {
                    return Some(());
                }
            }
        });
        Ok(reader)
    }
}

impl Followed {
    /// The options and the `failures` of the next reader, if the container needs one.
    fn successor(&mut self, (host, container): &Placed) -> Option<(Vec<String>, u8)> {
        let since = |millis: i64| vec![format!("--since={}.{:03}", millis / 1000, millis % 1000)];
        let has_failed = self.reader.child.try_wait().is_ok_and(|end| end.is_some_and(|it| !it.success()));
        let [last_line, _] = *self.reader.latest_lines.lock();
        match last_line {
            // The connection was lost. The host's clock tells whole seconds, so the lines of up to two may come twice.
            Some(last_line) if has_failed => {
                let (container, age) = host.inspect(&container.id).ok()?;
                let into_run = age.as_secs_f64() - last_line.elapsed().as_secs_f64() - 1.0;
                Some((since(container.started()? + (into_run * 1000.0) as i64), 0))
            }
            None if has_failed && self.failures < MAX_FAILURES => {
                Some((self.reader.options.clone(), self.failures + 1))
            }
            // `docker logs` has ended with the container's former run.
            _ => {
                container.started().filter(|it| Some(*it) != self.started).map(|started| (since(started), 0))
            }
        }
    }
}

fn title((host, container): &Placed) -> String {
    format!("{} on {}", container.name(), crate::output::printable(&host.name))
}

#[cfg(test)]
mod tests {
    use clap::FromArgMatches as _;

    use super::*;

    #[test]
    fn docker_gets_days_as_hours_and_a_date_as_it_is() {
        for (typed, passed) in [("1d", "24h"), ("2026-01-02T13:23:37Z", "2026-01-02T13:23:37Z")] {
            let matches =
                LogsArgs::augment_args(clap::Command::default()).get_matches_from(["logs", "--since", typed]);
            let args = LogsArgs::from_arg_matches(&matches).unwrap();
            assert_eq!(args.for_first_look()[1], format!("--since={passed}"));
        }
    }
}
