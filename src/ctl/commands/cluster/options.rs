//! `overlayctl cluster update`

use std::io::Write;

use clap::Args;
use overlay_api::model::PortRange;
use overlay_api::{ClusterSettings, ClusterUpdate, routes};

use crate::client::Client;
use crate::error::Error;
use crate::parse;

#[derive(Debug, Args)]
#[group(required = true)]
pub(crate) struct ClusterUpdateArgs {
    /// Ports that workers may publish, for TCP and UDP: ports and ranges with commas, "all" or "none". Ports that are
    /// published already stay open
    #[arg(long, value_name = "PORTS", value_parser = allowed_ports)]
    worker_ports: Option<AllowedPorts>,
}

/// The value of one flag. Clap would take a plain `Vec` for a flag that is repeated.
#[derive(Debug, Clone)]
pub(crate) struct AllowedPorts(pub(crate) Vec<PortRange>);

fn allowed_ports(text: &str) -> Result<AllowedPorts, String> {
    let ports = match text.trim().to_ascii_lowercase().as_str() {
        "all" => Ok(vec![PortRange::ALL]),
        "none" => Ok(Vec::new()),
        list => list.split(',').map(|ports| ports.trim().parse()).collect(),
    };
    ports.map(AllowedPorts).map_err(|error| {
        parse::with_hint(format!("{error}"), "write a list such as 80,8000-8999, all or none")
    })
}

pub(super) const UPDATE_EXAMPLES: &str = "\
Examples:
  overlayctl cluster update --worker-ports 80,443,8000-8999
  overlayctl cluster update --worker-ports none
  overlayctl cluster update --worker-ports all";

pub(super) fn update(client: &Client, args: &ClusterUpdateArgs, out: &mut dyn Write) -> Result<(), Error> {
    let request = ClusterUpdate { worker_ports: args.worker_ports.clone().map(|ports| ports.0) };
    let ClusterSettings { worker_ports } = client.call(routes::UPDATE_CLUSTER.request(&request))?;
    Ok(writeln!(out, "Workers may publish these ports: {}", PortRange::describe(worker_ports.as_deref()))?)
}
