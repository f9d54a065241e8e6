//! `overlayctl version`

use std::io::Write;

use clap::Args;
use overlay_api::model::Level;
use overlay_api::{API_VERSION, routes};
use serde::Serialize;

use crate::VERSION;
use crate::client::Client;
use crate::error::Error;
use crate::output::{StatusFormat, printable};

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct VersionArgs {
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const EXAMPLES: &str = "\
If the agent does not answer, it prints the version of overlayctl and exits with 1.

Examples:
  overlayctl version
  overlayctl -H ssh://root@node2 version -o json | jq -r .agent.version";

#[derive(Serialize)]
struct Versions {
    client: ClientVersion,
    agent: Option<AgentVersion>,
}

#[derive(Serialize)]
struct ClientVersion {
    version: &'static str,
    api: &'static str,
}

#[derive(Serialize)]
struct AgentVersion {
    version: String,
    hostname: String,
    cluster_level: Option<Level>,
}

/// `client` is an error if the login on the agent's host has failed.
pub(crate) fn run(
    client: Result<Client, Error>,
    args: &VersionArgs,
    out: &mut dyn Write,
) -> Result<(), Error> {
    let status = client.and_then(|client| client.watchful().call(routes::STATUS.request()));
    let agent = status.as_ref().ok().map(|status| AgentVersion {
        version: status.version.clone(),
        hostname: status.hostname.clone(),
        cluster_level: status.level,
    });
    let versions = Versions { client: ClientVersion { version: &VERSION, api: API_VERSION }, agent };
    out.write_all(args.format.render(&versions, || text(&versions))?.as_bytes())?;
    status.map(drop)
}

fn text(Versions { client, agent }: &Versions) -> String {
    let line = |what: &str, value: &str| format!("  {what:<16}{}\n", printable(value));
    let mut text = format!("Client:\n{}{}", line("Version:", client.version), line("API:", client.api));
    if let Some(AgentVersion { version, hostname, cluster_level }) = agent {
        text += &format!("\nAgent:\n{}{}", line("Version:", version), line("Node:", hostname));
        text.extend(cluster_level.map(|level| line("Cluster level:", &level.to_string())));
    }
    text
}
