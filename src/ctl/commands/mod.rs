//! The commands: a file for each noun, such as `network`, or verb, such as `status`. It has the arguments, sends the requests,
//! and makes the text of the output. The doc comments of commands and arguments are the help texts that users read.
//!
//! Each has a function `run`, which writes the result, warnings and progress messages to a [`Console`](crate::output::Console).

pub(crate) mod address;
pub(crate) mod ban;
pub(crate) mod capture;
pub(crate) mod cluster;
pub(crate) mod compose;
mod consent;
pub(crate) mod context;
pub(crate) mod convert_stack;
pub(crate) mod dashboard;
pub(crate) mod doctor;
pub(crate) mod endpoint;
mod existing;
pub(crate) mod flow;
mod listen;
pub(crate) mod manifest;
pub(crate) mod monitor;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod policy;
pub(crate) mod proxy;
pub(crate) mod servers;
pub(crate) mod service;
pub(crate) mod status;
pub(crate) mod support;
#[cfg(test)]
mod tests;
pub(crate) mod trace;
pub(crate) mod version;
mod wait;

use std::io::{Read as _, Write};

use overlay_api::http::{Empty, Json, Route};
use overlay_api::routes;
use overlay_core::diagnosis::doctor::FindingKind;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::error::Error;
use crate::output::warn;

/// Calls `request` for each of `references`, and collects the results. If the agent returns an error for one reference,
/// this continues with the next. Any other error, for example a lost connection, would affect all of them, so it ends
/// the loop.
pub(crate) fn for_each<T>(
    references: &[String],
    mut request: impl FnMut(&str) -> Result<T, Error>,
) -> (Vec<T>, Result<(), Error>) {
    let mut results = Vec::new();
    let mut failed = Vec::new();
    for reference in references {
        match request(reference) {
            Ok(result) => results.push(result),
            Err(error) => {
                let can_continue = matches!(error, Error::Api(_));
                failed.push(error);
                if !can_continue {
                    break;
                }
            }
        }
    }
    (results, if failed.is_empty() { Ok(()) } else { Err(Error::Several(failed)) })
}

/// Removes [each](for_each) of the objects, and prints the references of those that are gone.
fn remove_each<T: DeserializeOwned, InAgent>(
    client: &Client,
    route: Route<true, Empty, Json<T, InAgent>>,
    references: &[String],
    out: &mut dyn Write,
) -> Result<(), Error> {
    let remove = |reference: &str| {
        client.call(route.request(reference))?;
        Ok(writeln!(out, "{reference}")?)
    };
    for_each(references, remove).1
}

/// After a change of constraints or of nodes' labels: warns of the endpoints that the nodes ignore now.
fn warn_of_ignored(client: &Client, progress: &mut dyn Write) -> Result<(), Error> {
    // The change has been made, whatever happens here.
    let findings = client.call(routes::STATUS.request()).map(|status| status.findings).unwrap_or_default();
    let unmet = findings.iter().filter(|finding| FindingKind::ConstraintUnmet.is(&finding.kind));
    warn(&Vec::from_iter(unmet.map(|finding| format!("{}; {}", finding.summary, finding.affected))), progress)
}

/// Returns 128 random bits as a text.
fn secret() -> std::io::Result<String> {
    let mut random = [0; 16];
    std::fs::File::open("/dev/urandom")?.read_exact(&mut random)?;
    Ok(overlay_api::hex::encode(&random))
}
