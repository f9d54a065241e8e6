//! What the archive has. Nothing here reads the agent's state directory, a backup, the keys of IPsec or WireGuard, or
//! the command line or environment of a process; and all of it passes [`redact`].

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::sync::mpsc;
use std::thread;

use overlay_core::config::SizeLimit;
use overlay_core::diagnosis::redact;

use crate::shell::RunError;
use crate::shell::process::{self, TIMEOUT};
use crate::system;
use crate::{VERSION, files};

/// The files with the JSON of a command of `overlayctl`. Each is a process, which can be ended if the agent hangs.
const OVERLAYCTL: &[(&str, &str)] = &[
    ("doctor.json", "doctor"),
    ("status.json", "status"),
    ("nodes.json", "node ls"),
    ("networks.json", "network ls"),
    ("endpoints.json", "endpoint ls"),
    ("services.json", "service ls"),
    ("addresses.json", "address ls"),
    ("policies.json", "policy ls"),
    ("service-stats.json", "service stats"),
];

/// The command that shows the recent changes.
const CHANGES: &str = "monitor --since 24h";

/// The files with the output of the host's programs.
const PROGRAMS: &[(&str, &str)] = &[
    ("host/kernel.txt", "uname -a"),
    ("host/time.txt", "date --rfc-3339=ns"),
    ("host/disks.txt", "df --local --human-readable"),
    ("host/links.txt", "ip -details -stats link"),
    ("host/addresses.txt", "ip address"),
    ("host/routes.txt", "ip route show table all"),
    ("host/rules.txt", "ip -4 rule"),
    ("host/rules6.txt", "ip -6 rule"),
    ("host/neighbours.txt", "ip neighbour"),
    ("host/ipsec-policies.txt", "ip xfrm policy"),
    ("host/listeners.txt", "ss --listening --numeric --tcp --udp --processes"),
    ("host/nftables.txt", "nft list ruleset"),
    ("host/threads.txt", "ps -L -C overlayd -o pid,tid,stat,pcpu,rss,etimes,wchan:32,comm"),
    (
        "host/units.txt",
        "systemctl show overlayd overlayd-docker -p Id,ActiveState,SubState,Result,NRestarts,ActiveEnterTimestamp",
    ),
    (
        "host/kernel.log",
        "journalctl --no-pager --dmesg --priority warning --lines 1000 --output short-iso-precise",
    ),
    ("version/overlayd.txt", "overlayd --version"),
];

/// The host's files.
const FILES: &[(&str, &str)] = &[
    ("host/os-release.txt", "/etc/os-release"),
    ("host/memory.txt", "/proc/meminfo"),
    ("host/load.txt", "/proc/loadavg"),
    ("host/resolv.conf", "/etc/resolv.conf"),
];

const JOURNAL: &str =
    "journalctl --no-pager --unit overlayd --unit overlayd-docker --lines 20000 --output short-iso-precise";

/// How many bytes of a file are read at most. They are the last ones.
const MAX_FILE: u64 = 8 << 20;

/// A file of the archive.
pub(super) struct Part {
    pub(super) name: &'static str,
    /// The command or the path that it comes from.
    pub(super) origin: String,
    pub(super) content: String,
    /// Why it is missing or incomplete.
    pub(super) problem: Option<String>,
}

impl Part {
    fn new(name: &'static str, origin: &str, (content, problem): (String, Option<String>)) -> Self {
        let problem = problem.map(|problem| redact::log(&problem));
        Self { name, origin: redact::text(origin), content, problem }
    }

    /// Whether the archive has the file. An empty one says that there was nothing to show.
    pub(super) const fn is_included(&self) -> bool {
        !self.content.is_empty() || self.problem.is_none()
    }
}

/// Collects all parts at the same time.
pub(super) fn collect(socket: &Path, config: &Path, log: Option<&Path>) -> Vec<Part> {
    thread::scope(|scope| {
        let mut threads = Vec::new();
        for (name, line) in OVERLAYCTL {
            threads.push(scope.spawn(move || json(name, line, socket, config)));
        }
        threads.push(scope.spawn(|| {
            let (output, problem) = run(&mut overlayctl(socket, CHANGES));
            Part::new("changes.txt", &format!("overlayctl {CHANGES}"), (redact::text(&output), problem))
        }));
        threads.push(scope.spawn(|| settings(config)));
        threads.push(scope.spawn(|| match log {
            Some(path) if files::is_stdin(path) => piped_log(),
            Some(path) => file("overlayd.log", path, |log| Ok(redact::log(log))),
            None => program("overlayd.log", JOURNAL, redact::log),
        }));
        for (name, line) in PROGRAMS {
            threads.push(scope.spawn(move || program(name, line, redact::text)));
        }
        let version = (format!("overlayctl {}\n", *VERSION), None);
        let mut others = vec![Part::new("version/overlayctl.txt", "overlayctl --version", version)];
        others
            .extend(FILES.iter().map(|(name, path)| file(name, Path::new(path), |it| Ok(redact::text(it)))));
        threads.into_iter().filter_map(|thread| thread.join().ok()).chain(others).collect()
    })
}

fn overlayctl(socket: &Path, line: &str) -> Command {
    let mut command = Command::new(system::own_program());
    command.arg0("overlayctl").arg("--socket").arg(socket).args(line.split(' '));
    command
}

fn json(name: &'static str, line: &str, socket: &Path, config: &Path) -> Part {
    let mut command = overlayctl(socket, line);
    if line == "doctor" && config.is_file() {
        command.arg("--config").arg(config);
    }
    let (output, problem) = run(command.args(["-o", "json"]));
    // Output that cannot be parsed cannot be redacted. With whole output, an exit code is a verdict, as that of `doctor`.
    let outcome = match serde_json::from_str(&output) {
        Ok(mut value) => {
            redact::json(&mut value);
            (format!("{value:#}\n"), None)
        }
        Err(error) => (String::new(), problem.or_else(|| Some(error.to_string()))),
    };
    Part::new(name, &format!("overlayctl {line} -o json"), outcome)
}

fn program(name: &'static str, line: &str, redact: fn(&str) -> String) -> Part {
    let mut words = line.split(' ');
    let (output, problem) = run(Command::new(words.next().unwrap_or_default()).args(words));
    Part::new(name, line, (redact(&output), problem))
}

/// The content and the problem of a part. What a program has printed before it failed is kept.
fn run(command: &mut Command) -> (String, Option<String>) {
    match process::ask(command) {
        Ok(output) => (output, None),
        Err(RunError::Failed { output, cause, .. }) => (output, Some(cause)),
        Err(error) => (String::new(), Some(error.to_string())),
    }
}

fn file(name: &'static str, path: &Path, redact: fn(&str) -> Result<String, String>) -> Part {
    let outcome = match tail(path).map_err(|error| error.to_string()).and_then(|text| redact(&text)) {
        Ok(content) => (content, None),
        Err(problem) => (String::new(), Some(problem)),
    };
    Part::new(name, &path.display().to_string(), outcome)
}

/// The end of a larger file would be no settings.
fn settings(path: &Path) -> Part {
    let name = "overlayd.toml";
    match SizeLimit::SETTINGS.check(path.metadata().map_or(0, |metadata| metadata.len())) {
        Ok(()) => file(name, path, redact::settings),
        Err(error) => Part::new(name, &path.display().to_string(), (String::new(), Some(error.to_string()))),
    }
}

/// The agent's log from the standard input, which might never end.
fn piped_log() -> Part {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(tail_of_pipe(io::stdin())).ok());
    let outcome = match receiver.recv_timeout(TIMEOUT) {
        Ok(Ok(log)) => (redact::log(&log), None),
        Ok(Err(error)) => (String::new(), Some(error.to_string())),
        Err(_) => (String::new(), Some(format!("did not end within {} s", TIMEOUT.as_secs()))),
    };
    Part::new("overlayd.log", "standard input", outcome)
}

/// Reads the last whole lines of a file.
fn tail(path: &Path) -> io::Result<String> {
    let metadata = path.metadata()?;
    // A pipe or a device might never end.
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut file = File::open(path)?;
    let mut bytes = Vec::new();
    let start = file.seek(SeekFrom::Start(metadata.len().saturating_sub(MAX_FILE)))?;
    file.take(MAX_FILE).read_to_end(&mut bytes)?;
    Ok(whole_lines(&bytes, start > 0))
}

/// Reads the last whole lines of a pipe, up to its end.
fn tail_of_pipe(mut pipe: impl Read) -> io::Result<String> {
    let mut kept = VecDeque::new();
    let mut is_cut = false;
    while io::copy(&mut (&mut pipe).take(MAX_FILE), &mut kept)? > 0 {
        let excess = kept.len().saturating_sub(MAX_FILE as usize);
        kept.drain(..excess);
        is_cut |= excess > 0;
    }
    Ok(whole_lines(kept.make_contiguous(), is_cut))
}

/// The end of a line alone would not show what has to be redacted in it.
fn whole_lines(bytes: &[u8], is_cut: bool) -> String {
    let text = String::from_utf8_lossy(bytes);
    if is_cut { text.split_once('\n').map_or("", |(_, rest)| rest) } else { &text }.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_long_pipe_only_the_last_whole_lines_stay() {
        assert_eq!(tail_of_pipe(&b"one\ntwo\n"[..]).unwrap(), "one\ntwo\n");
        let long = io::repeat(b'x').take(2 * MAX_FILE).chain(&b" secret\nlast\n"[..]);
        assert_eq!(tail_of_pipe(long).unwrap(), "last\n");
    }
}
