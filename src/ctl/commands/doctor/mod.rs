//! `overlayctl doctor`

pub(super) mod findings;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use overlay_api::{Diagnosis, DoctorRequest, Finding, Place, Severity, UnconfirmedNode, routes};
use overlay_core::diagnosis::doctor::FindingKind;
use overlay_core::diagnosis::redact;

use crate::client::Client;
use crate::error::Error;
use crate::output::{StatusFormat, json};
use crate::{parse, subprocess};

#[derive(Debug, Args)]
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
    let diagnosis =
        match client.watchful().call(routes::DOCTOR.request(&DoctorRequest { repair: args.repair })) {
            Ok(diagnosis) => diagnosis,
            Err(error) => without_agent(client, args, error)?,
        };
    let text = match args.format {
        StatusFormat::Text => findings::diagnosis(&diagnosis),
        StatusFormat::Json => json(&diagnosis)?,
    };
    out.write_all(text.as_bytes())?;
    out.flush()?;
    let worst = diagnosis.findings.iter().map(|finding| finding.severity).max();
    match worst.or((!diagnosis.unexamined.is_empty()).then_some(Severity::Warning)) {
        Some(severity) => Err(Error::Unhealthy(severity)),
        None => Ok(()),
    }
}

/// An agent that does not answer is a finding.
fn without_agent(client: &Client, args: &DoctorArgs, error: Error) -> Result<Diagnosis, Error> {
    let (kind, state) = match error {
        Error::NotRunning { .. } => (FindingKind::AgentAway, "does not run"),
        Error::Frozen { .. } => (FindingKind::AgentFrozen, "is frozen"),
        error => return Err(error),
    };
    let cause = match ask_other_nodes(client.socket(), args, matches!(error, Error::Frozen { .. })) {
        Ok(diagnosis) => return Ok(diagnosis),
        Err(cause) => format!("{cause}; run `overlayctl doctor` on one of them"),
    };
    let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let finding = Finding {
        summary: format!("On this host, the agent {state}"),
        evidence: vec![error.to_string()],
        affected: "the containers here find no names and get no checks, and no container can start"
            .to_owned(),
        hint: error.hint().unwrap_or_default(),
        ..kind.finding(Place { nodes: vec![hostname.trim().to_owned()], ..Place::default() })
    };
    let unexamined = vec![UnconfirmedNode { hostname: "all other nodes".to_owned(), cause }];
    Ok(Diagnosis { findings: vec![finding], unexamined, ..Diagnosis::default() })
}

/// Runs the agent's program for that, which can read the node's state and speaks TLS.
fn ask_other_nodes(socket: &Path, args: &DoctorArgs, is_frozen: bool) -> Result<Diagnosis, String> {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name("overlayd"));
    let mut command = Command::new(beside.filter(|it| it.exists()).unwrap_or_else(|| "overlayd".into()));
    command.arg("examine").arg("--for-socket").arg(socket).args(is_frozen.then_some("--frozen"));
    if let Some(config) = &args.config {
        command.arg("--config").arg(config);
    }
    match subprocess::run(&mut command) {
        (output, None) => {
            serde_json::from_str(&output).map_err(|error| format!("overlayd's answer is invalid: {error}"))
        }
        (_, Some(problem)) => {
            let error = problem.lines().find_map(|line| line.strip_prefix("error: "));
            // The error may quote the settings, and `support` collects this text.
            let error = redact::log(error.unwrap_or(&problem));
            Err(format!("overlayd cannot ask them: {}", error.trim().replace(char::is_control, " ")))
        }
    }
}
