//! `overlayctl doctor`

use std::io::Write;

use overlay::api::{Diagnosis, DoctorRequest, Finding, Place, Severity, UnconfirmedNode};

use crate::args::{DoctorArgs, StatusFormat};
use crate::client::Client;
use crate::error::Error;
use crate::render;

pub(super) fn doctor(client: &Client, args: &DoctorArgs, out: &mut dyn Write) -> Result<(), Error> {
    let diagnosis = match client.watchful().post(&["doctor"], &DoctorRequest { repair: args.repair }) {
        Ok(diagnosis) => diagnosis,
        Err(error) => without_agent(error)?,
    };
    let text = match args.format {
        StatusFormat::Text => render::diagnosis(&diagnosis),
        StatusFormat::Json => render::json(&diagnosis)?,
    };
    out.write_all(text.as_bytes())?;
    out.flush()?;
    let worst = diagnosis.findings.iter().map(|finding| finding.severity).max();
    match worst.or((!diagnosis.unexamined.is_empty()).then_some(Severity::Warning)) {
        Some(severity) => Err(Error::Unhealthy(severity)),
        None => Ok(()),
    }
}

/// An agent that does not answer is a finding. Only the agent can reach the other nodes.
fn without_agent(error: Error) -> Result<Diagnosis, Error> {
    let (kind, state) = match error {
        Error::NotRunning { .. } => ("agent_away", "does not run"),
        Error::Frozen { .. } => ("agent_frozen", "is frozen"),
        error => return Err(error),
    };
    let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let finding = Finding {
        kind: kind.to_owned(),
        severity: Severity::Error,
        place: Place { nodes: vec![hostname.trim().to_owned()], ..Place::default() },
        summary: format!("On this host, the agent {state}"),
        evidence: vec![error.to_string()],
        seconds: None,
        affected: "the containers here find no names and get no checks, and no container can start"
            .to_owned(),
        hint: error.hint().unwrap_or_default(),
    };
    let cause = "only this host's agent can ask them; run `overlayctl doctor` on one of them".to_owned();
    let unexamined = vec![UnconfirmedNode { hostname: "all other nodes".to_owned(), cause }];
    Ok(Diagnosis { findings: vec![finding], unexamined, ..Diagnosis::default() })
}
