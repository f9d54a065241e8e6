//! `overlayctl support`: one archive for a bug report. What cannot be collected is named in it, and fails nothing.

mod sources;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{Output, Stdio};
use std::time::SystemTime;

use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;

use self::sources::Part;
use crate::client::Client;
use crate::error::Error;
use crate::output::Console;
use crate::shell::process;
use crate::ssh::{Failure, Session};
use crate::{files, parse};

const INTRODUCTION: &str = "\
`overlayctl support` has collected these files on one node. They have names, addresses and firewall rules.
They have no keys and no join tokens. REDACTED stands for the values of labels, the bodies of requests,
the queries of URLs, and settings that the agent refuses.
";

/// The first bytes of an archive (RFC 1952, section 2.3.1).
const GZIP_START: [u8; 2] = [0x1f, 0x8b];

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SupportArgs {
    /// New file to write, or "-" for the standard output [default: overlay-support-HOST-TIME.tar.gz]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// The agent's configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/overlay/overlayd.toml", value_parser = parse::settings_file())]
    config: PathBuf,
    /// File with the agent's log, if it is not in the journal, or "-" for the standard input
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl support
  overlayctl -H ssh://root@node2 support node2.tar.gz
  docker logs overlayd 2>&1 | overlayctl support --log -";

pub(crate) fn run(client: &Client, args: &SupportArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let host = client.hostname().replace(|it: char| !it.is_ascii_alphanumeric(), "-");
    let name = format!("overlay-support-{host}-{now}");
    let file = args.file.clone().unwrap_or_else(|| PathBuf::from(format!("{name}.tar.gz")));
    files::refuse_terminal(&file, files::BINARY)?;
    // A wrong path is refused before the wait, and Ctrl-C during the wait leaves no empty file.
    files::check_new(&file)?;
    if let Some(session) = client.session() {
        let archive = collect_on(&session, client, args)?;
        return files::write_new(&file, console.out, |target| target.write_all(&archive));
    }
    writeln!(console.progress, "Collecting, for at most {} s.", process::TIMEOUT.as_secs())?;
    let parts = sources::collect(client.socket(), &args.config, args.log.as_deref());
    let incomplete: Vec<_> =
        parts.iter().filter(|part| part.problem.is_some()).map(|part| part.name).collect();
    if !incomplete.is_empty() {
        writeln!(
            console.progress,
            "warning: README.txt in the archive says why these are missing or incomplete: {}",
            incomplete.join(", ")
        )?;
    }
    files::write_new(&file, console.out, |target| write_archive(target, &name, now, &parts))
}

/// Lets the `overlayctl` of another host make the archive. Its messages go to the standard error.
fn collect_on(session: &Session, client: &Client, args: &SupportArgs) -> Result<Vec<u8>, Error> {
    let paths = [("config", Some(&args.config)), ("log", args.log.as_ref())];
    let flags = paths.map(|(flag, path)| path.map(|path| format!("--{flag}={}", path.display())));
    let words =
        Vec::from_iter(["support", "-"].into_iter().chain(flags.iter().flatten().map(String::as_str)));
    let stdin =
        if args.log.as_deref().is_some_and(files::is_stdin) { Stdio::inherit() } else { Stdio::null() };
    let failed = |failure: Failure| failure.at(session.destination());
    let output = client.overlayctl_on(session, &words).stdin(stdin).stderr(Stdio::inherit()).output();
    let Output { status, mut stdout, .. } = output.map_err(|error| failed(Failure::Program(error)))?;
    // The host's shell may have printed lines of its own.
    match stdout.windows(GZIP_START.len()).position(|bytes| bytes == GZIP_START) {
        Some(start) if status.success() => Ok(stdout.split_off(start)),
        _ => Err(session
            .loss()
            .unwrap_or_else(|| failed(Failure::Command { line: "overlayctl support", status }))),
    }
}

fn write_archive(out: impl Write, folder: &str, now: u64, parts: &[Part]) -> io::Result<()> {
    let readme = readme(parts);
    let files = parts.iter().filter(|part| part.is_included()).map(|part| (part.name, &part.content));
    let mut archive = tar::Builder::new(GzEncoder::new(out, Compression::default()));
    for (name, content) in std::iter::once(("README.txt", &readme)).chain(files) {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now);
        header.set_uid(0);
        header.set_gid(0);
        archive.append_data(&mut header, format!("{folder}/{name}"), content.as_bytes())?;
    }
    archive.into_inner()?.finish()?.flush()
}

fn readme(parts: &[Part]) -> String {
    let (included, missing): (Vec<_>, Vec<_>) = parts.iter().partition(|part| part.is_included());
    let describe = |Part { name, origin, problem, .. }: &Part| {
        let problems = problem.iter().flat_map(|problem| problem.lines());
        problems.fold(format!("{name:<24}{origin}\n"), |text, line| format!("{text}{:<24}! {line}\n", ""))
    };
    let mut text = format!("{INTRODUCTION}\n");
    text.extend(included.into_iter().map(describe));
    if !missing.is_empty() {
        text += "\nThese could not be collected:\n\n";
        text.extend(missing.into_iter().map(describe));
    }
    text
}
