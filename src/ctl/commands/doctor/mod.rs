//! `overlayctl doctor`

pub(super) mod findings;

use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError, TryRecvError};
use std::time::Duration;

use clap::Args;
use overlay_api::text::list;
use overlay_api::{Diagnosis, DoctorRequest, Finding, Place, Severity, UnconfirmedNode, routes};
use overlay_core::diagnosis::doctor::FindingKind;
use overlay_core::diagnosis::redact;
use overlay_deploy::compose::without_failover;

use crate::client::Client;
use crate::error::Error;
use crate::output::{StatusFormat, json, printable};
use crate::parse;
use crate::projects::Members;
use crate::shell::process;

#[derive(Debug, Default, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DoctorArgs {
    /// First put back what the kernel lacks, also interfaces, addresses and routes in containers: on all nodes if this one
    /// is a manager, otherwise on this one
    #[arg(long)]
    repair: bool,
    /// The agent's configuration file. While the agent is stopped or frozen, it leads to the credentials with which the
    /// other nodes are asked [default: /etc/overlay/overlayd.toml, if it exists]
    #[arg(long, value_name = "FILE", value_parser = parse::settings_file())]
    config: Option<PathBuf>,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

const EXAMPLES: &str = "\
Exit codes:
  0   all nodes were examined, and nothing was found
  1   the command itself has failed
  3   there are warnings, or some nodes could not be examined
  4   there are errors

Examples:
  overlayctl doctor
  overlayctl doctor -o json | jq -r '.findings[].summary'";

pub(crate) fn run(client: &Client, args: &DoctorArgs, out: &mut dyn Write) -> Result<(), Error> {
    outcome(&print(client, args, out)?)
}

/// Examines the cluster, and prints the findings.
pub(crate) fn print(client: &Client, args: &DoctorArgs, out: &mut dyn Write) -> Result<Diagnosis, Error> {
    let diagnosis = match examine(client, args) {
        Ok(diagnosis) => diagnosis,
        Err(error) => without_agent(client, args, error)?,
    };
    let text = match args.format {
        StatusFormat::Text if diagnosis.findings.is_empty() => {
            findings::diagnosis(&diagnosis) + &single_hosts(client)
        }
        StatusFormat::Text => findings::diagnosis(&diagnosis),
        StatusFormat::Json => json(&diagnosis)?,
    };
    out.write_all(text.as_bytes())?;
    out.flush()?;
    Ok(diagnosis)
}

/// Asks the agent. Meanwhile, a terminal shows how many nodes have answered.
fn examine(client: &Client, args: &DoctorArgs) -> Result<Diagnosis, Error> {
    let (_running, ended) = mpsc::channel::<()>();
    if io::stderr().is_terminal() {
        let client = client.watchful();
        std::thread::spawn(move || {
            while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout)
                && let Ok(progress) = client.call(routes::DOCTOR_PROGRESS.request())
                && progress.answered < progress.nodes
                && ended.try_recv() == Err(TryRecvError::Empty)
            {
                drop(writeln!(
                    io::stderr(),
                    "{} of {} other nodes have answered",
                    progress.answered,
                    progress.nodes
                ));
            }
        });
    }
    client.watchful().call(routes::DOCTOR.request(&DoctorRequest { repair: args.repair }))
}

/// The error that gives the exit code for a diagnosis.
pub(crate) fn outcome(diagnosis: &Diagnosis) -> Result<(), Error> {
    let worst = diagnosis.findings.iter().map(|finding| finding.severity).max();
    match worst.or((!diagnosis.unexamined.is_empty()).then_some(Severity::Warning)) {
        Some(severity) => Err(Error::Unhealthy(severity)),
        None => Ok(()),
    }
}

/// Names the services that depend on one host. That is no fault, so it changes no exit code.
fn single_hosts(client: &Client) -> String {
    let services = Members::ask(client).map(|it| without_failover(&it.projects())).unwrap_or_default();
    if services.is_empty() {
        return String::new();
    }
    format!("These services would not survive their host: {}.\n", printable(&list(&services, 10)))
}

/// An agent that does not answer is a finding.
fn without_agent(client: &Client, args: &DoctorArgs, error: Error) -> Result<Diagnosis, Error> {
    let (kind, state, socket) = match error.on_any_host() {
        Error::NotRunning { socket, .. } => (FindingKind::AgentAway, "does not run", socket),
        Error::Frozen { socket } => (FindingKind::AgentFrozen, "is frozen", socket),
        _ => return Err(error),
    };
    let cause = match ask_other_nodes(client, socket, args, kind == FindingKind::AgentFrozen) {
        Ok(diagnosis) => return Ok(diagnosis),
        Err(cause) => format!("{cause}; run `overlayctl doctor` on one of them"),
    };
    let hostname = client.hostname();
    let finding = Finding {
        summary: format!(
            "On {}, the agent {state}",
            if client.session().is_some() { &hostname } else { "this host" }
        ),
        evidence: vec![error.to_string()],
        affected: "the containers here find no new names and get no checks, and no container can start"
            .to_owned(),
        hint: error.hint().unwrap_or_default(),
        ..kind.finding(Place { nodes: vec![hostname], ..Place::default() })
    };
    let unexamined = vec![UnconfirmedNode { hostname: "all other nodes".to_owned(), cause }];
    Ok(Diagnosis { findings: vec![finding], unexamined, ..Diagnosis::default() })
}

/// Runs the agent's program for that, which can read the node's state and speaks TLS.
fn ask_other_nodes(
    client: &Client,
    socket: &Path,
    args: &DoctorArgs,
    is_frozen: bool,
) -> Result<Diagnosis, String> {
    let socket = socket.to_string_lossy();
    let config = args.config.as_deref().map(Path::to_string_lossy);
    let mut words = vec!["overlayd", "examine", "--for-socket", &socket];
    words
        .extend(config.iter().flat_map(|config| ["--config", config]).chain(is_frozen.then_some("--frozen")));
    let mut command = match client.session() {
        Some(session) => session.command(&words),
        None => {
            let beside = std::env::current_exe().ok().map(|own| own.with_file_name(words[0]));
            let mut command =
                Command::new(beside.filter(|it| it.exists()).unwrap_or_else(|| words[0].into()));
            command.args(&words[1..]);
            command
        }
    };
    match process::ask(&mut command) {
        Ok(output) => {
            // Another host's shell may have printed lines of its own.
            serde_json::from_str(&output[output.find('{').unwrap_or_default()..])
                .map_err(|error| format!("overlayd's answer is invalid: {error}"))
        }
        Err(problem) => {
            let problem = problem.to_string();
            let error = problem.lines().find_map(|line| line.strip_prefix("error: "));
            // The error may quote the settings, and `support` collects this text.
            let error = redact::log(error.unwrap_or(&problem));
            Err(format!("overlayd cannot ask them: {}", error.trim().replace(char::is_control, " ")))
        }
    }
}
