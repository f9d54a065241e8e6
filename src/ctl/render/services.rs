//! The output of `service ls` and `service ps`.

use std::io;
use std::net::IpAddr;

use overlay_api::model::{Publish, PublishMode, Seconds};
use overlay_api::{BackendRow, BackendState, ServiceRow};

use super::lists::listing;
use crate::args::ListArgs;

/// `service ls`.
pub(crate) fn services(services: &[ServiceRow], list: ListArgs) -> io::Result<String> {
    let titles = ["ID", "NAME", "MODE", "BACKENDS", "PORTS"];
    listing(
        services,
        list,
        titles,
        |row| row.service.id.to_string(),
        |row, id| {
            let ports: Vec<String> = row.service.publish.iter().map(ports).collect();
            [
                id,
                row.service.name.to_string(),
                row.service.options.endpoint_mode.to_string(),
                format!("{}/{}", row.backends_active, row.backends),
                ports.join(", "),
            ]
        },
    )
}

/// `service ps`.
pub(crate) fn backends(backends: &[BackendRow], list: ListArgs) -> io::Result<String> {
    let titles = ["ENDPOINT ID", "NAME", "NODE", "NETWORK", "ADDRESSES", "WEIGHT", "STATE", "ERROR"];
    listing(
        backends,
        list,
        titles,
        |row| row.id.to_string(),
        |row, id| {
            let others = row.other_endpoints.iter();
            let addresses = row.addresses.iter().chain(others.clone().flat_map(|other| &other.addresses));
            let addresses: Vec<String> = addresses.map(ToString::to_string).collect();
            let networks = std::iter::once(&row.network_name).chain(others.map(|other| &other.network_name));
            let networks: Vec<String> = networks.map(ToString::to_string).collect();
            let state = match row.state {
                _ if row.ignored.is_some() => "Ignored",
                BackendState::Active => "Active",
                BackendState::Starting => "Starting",
                BackendState::Unhealthy => "Unhealthy",
                BackendState::Draining => "Draining",
                BackendState::Drained => "Drained",
                BackendState::NodeDraining => "Node draining",
                BackendState::NodeDrained => "Node drained",
            };
            [
                id,
                row.name.to_string(),
                row.hostname.clone(),
                networks.join(", "),
                addresses.join(", "),
                row.weight.to_string(),
                if row.standby.is_some() { "Standby".to_owned() } else { for_how_long(state, row) },
                row.ignored
                    .clone()
                    .or_else(|| row.standby.clone())
                    .or_else(|| row.health.as_ref()?.error.clone())
                    .unwrap_or_default(),
            ]
        },
    )
}

/// Adds how long the backend has been in this state, if that is known.
fn for_how_long(state: &str, row: &BackendRow) -> String {
    match (&row.health, row.state) {
        (Some(health), BackendState::Active | BackendState::Starting | BackendState::Unhealthy) => {
            let seconds = Seconds(u32::try_from(health.seconds).unwrap_or(u32::MAX));
            format!("{state} for {seconds}")
        }
        _ => state.to_owned(),
    }
}

/// A published port in Docker's format. In host mode, `host` takes the place of `*`, as the port is not open on every
/// node.
fn ports(publish: &Publish) -> String {
    let scope = match (publish.address(), publish.mode()) {
        (Some(IpAddr::V4(address)), _) => address.to_string(),
        (Some(IpAddr::V6(address)), _) => format!("[{address}]"),
        (None, PublishMode::Ingress) => "*".to_owned(),
        (None, PublishMode::Host) => "host".to_owned(),
    };
    format!("{scope}:{}->{}/{}", publish.published(), publish.targets(), publish.protocol())
}
