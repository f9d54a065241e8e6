//! The output of `node ls`, `network ls` and `endpoint ls`.

use std::collections::BTreeSet;
use std::io;

use overlay_api::former::NetworkBody;
use overlay_api::model::{Availability, Network};
use overlay_api::{EndpointRow, ManagerState, NodeRow, NodeStatus, Severity};
use serde::Serialize;

use super::json;
use super::table::table;
use crate::args::{ListArgs, ListFormat};

/// `node ls`.
pub(crate) fn nodes(nodes: &[NodeRow], list: ListArgs) -> io::Result<String> {
    let titles = ["ID", "HOSTNAME", "ADDRESS", "STATUS", "AVAILABILITY", "MANAGER STATUS", "MTU", "VERSION"];
    listing(
        nodes,
        list,
        titles,
        |node| node.id.to_string(),
        |node, id| {
            let mark = if node.this { " *" } else { "" };
            let manager = match node.manager {
                Some(ManagerState::Leader) => "Leader",
                Some(ManagerState::Reachable) => "Reachable",
                Some(ManagerState::Unreachable) => "Unreachable",
                None => "",
            };
            [
                format!("{id}{mark}"),
                node.hostname.clone(),
                node.addr.to_string(),
                node_status(node),
                if node.shuts_down { "Drain (shutdown)" } else { availability(node.availability) }.to_owned(),
                manager.to_owned(),
                node.mtu.map_or_else(|| "unknown".to_owned(), |mtu| mtu.to_string()),
                node.version.clone(),
            ]
        },
    )
}

fn node_status(node: &NodeRow) -> String {
    match (node.status, node.answers, node.findings.first()) {
        (NodeStatus::Ready, Some(false), _) => "Ready (no packets pass)".to_owned(),
        (NodeStatus::Ready, _, Some(worst)) => {
            let state = if worst.severity == Severity::Error { "Faulty" } else { "Ready" };
            format!("{state} ({})", worst.kind.replace('_', " "))
        }
        (NodeStatus::Ready, _, None) => "Ready".to_owned(),
        (NodeStatus::Restarting, ..) => "Restarting".to_owned(),
        (NodeStatus::Down, Some(true), _) => "Down (still forwards)".to_owned(),
        (NodeStatus::Down, ..) => "Down".to_owned(),
    }
}

/// The words that Docker uses, too.
const fn availability(availability: Availability) -> &'static str {
    match availability {
        Availability::Active => "Active",
        Availability::Pause => "Pause",
        Availability::Drain => "Drain",
    }
}

/// `network ls`.
pub(crate) fn networks(networks: &[Network], list: ListArgs) -> io::Result<String> {
    let titles = ["NETWORK ID", "NAME", "DRIVER", "SCOPE", "SUBNETS"];
    let networks: Vec<_> = networks.iter().cloned().map(NetworkBody::from).collect();
    listing(
        &networks,
        list,
        titles,
        |body| body.network.id.to_string(),
        |NetworkBody { network, .. }, id| {
            let subnets: Vec<_> = network.subnets.iter().map(|subnet| subnet.net.to_string()).collect();
            let (driver, scope) = ("overlay".to_owned(), "cluster".to_owned());
            [id, network.name.to_string(), driver, scope, subnets.join(", ")]
        },
    )
}

/// `endpoint ls`.
pub(crate) fn endpoints(rows: &[EndpointRow], list: ListArgs) -> io::Result<String> {
    let titles =
        ["ENDPOINT ID", "NAME", "NETWORK", "NODE", "STATUS", "MAC ADDRESS", "ADDRESSES", "FROM HOST"];
    let mut text = listing(
        rows,
        list,
        titles,
        |row| row.endpoint.id.to_string(),
        |row, id| {
            let addresses: Vec<_> = row.endpoint.addresses().map(|address| address.to_string()).collect();
            let from_host = row.local.as_ref().and_then(|local| local.host_addresses.first());
            [
                id,
                row.endpoint.name.to_string(),
                row.network_name.to_string(),
                row.hostname.clone(),
                match row {
                    row if row.is_reserved() => "Reserved",
                    row if row.is_missing() => "Missing",
                    row if row.ignored.is_some() => "Ignored",
                    _ => "Attached",
                }
                .to_owned(),
                row.endpoint.mac.to_string(),
                addresses.join(", "),
                from_host.map(ToString::to_string).unwrap_or_default(),
            ]
        },
    )?;
    if !list.quiet && matches!(list.format, ListFormat::Table) {
        let causes: BTreeSet<&String> = rows.iter().filter_map(|row| row.ignored.as_ref()).collect();
        text.extend(
            causes.iter().map(|cause| format!("Ignored: {}\n", cause.replace(char::is_control, " "))),
        );
    }
    Ok(text)
}

/// Formats rows as a table, as JSON, or as a list of ids.
pub(super) fn listing<T: Serialize, const N: usize>(
    rows: &[T],
    list: ListArgs,
    titles: [&str; N],
    id: impl Fn(&T) -> String,
    cells: impl Fn(&T, String) -> [String; N],
) -> io::Result<String> {
    let shown_id = |row: &T| {
        let mut id = id(row);
        if !list.no_trunc {
            id.truncate(SHORT_ID);
        }
        id
    };
    if list.quiet {
        return Ok(rows.iter().map(|row| shown_id(row) + "\n").collect());
    }
    match list.format {
        ListFormat::Json => json(&rows),
        ListFormat::Table => Ok(table(titles, rows.iter().map(|row| cells(row, shown_id(row))))),
    }
}

/// The length of a shortened id, the same as in [`overlay_api::model::NetworkId::short`].
const SHORT_ID: usize = 12;
