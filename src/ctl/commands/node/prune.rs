//! `overlayctl node prune`

use std::io::Write;

use clap::Args;
use overlay_api::{NodeDetail, NodeRemove, NodeRow, NodeStatus, routes};
use overlay_core::projects::data_on;

use crate::client::Client;
use crate::commands::{consent, for_each};
use crate::error::{Error, failure};
use crate::list::{Filters, unless_gone};
use crate::output::{Console, list, printable};
use crate::projects::Members;

#[derive(Debug, Args)]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    filters: Filters<NodeDetail>,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Only print the plan
    #[arg(long)]
    dry_run: bool,
}

pub(super) const EXAMPLES: &str = "\
Examples:
  overlayctl node prune
  overlayctl node prune --filter name=batch- --yes";

pub(super) fn run(client: &Client, args: &PruneArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let members = Members::ask(client)?;
    let is_manager = members.details.iter().any(|node| node.row.this && node.row.manager.is_some());
    let down = members.details.iter().filter(|node| node.row.status == NodeStatus::Down).cloned();
    let mut down = args.filters.select(down);
    down.sort_by(|one, other| one.row.hostname.cmp(&other.row.hostname));
    let (mut ids, mut removed, mut kept) = (Vec::new(), Vec::new(), Vec::new());
    for NodeDetail { row, .. } in &down {
        if let Some(reason) = reason_to_keep(row, &members) {
            kept.push(format!("{}: {}", name(row), printable(&reason)));
        } else {
            removed.push(name(row));
            ids.push(row.id.to_string());
        }
    }
    for (title, lines) in [("Down, and to be removed", removed), ("Down, but kept", kept)] {
        if !lines.is_empty() {
            console.print(&list(title, &lines))?;
        }
    }
    if ids.is_empty() {
        return Ok(writeln!(console.out, "There is no node to remove.")?);
    }
    if args.dry_run {
        return Ok(());
    }
    if !is_manager {
        return Err(failure("this node is a worker, so no node was removed", "run the command on a manager"));
    }
    if !args.yes {
        consent::ask("no node was removed", console.out, console.progress)?;
    }
    for_each(&ids, |id| remove(client, id, &members, console.out)).1
}

/// Removes a node unless it has come back, or has gone, since the plan.
fn remove(client: &Client, id: &str, members: &Members, out: &mut dyn Write) -> Result<(), Error> {
    let Some(node) = unless_gone(client.call(routes::INSPECT_NODE.request(id)))? else { return Ok(()) };
    if let Some(reason) = reason_to_keep(&node.row, members) {
        return Ok(writeln!(out, "kept {}: {}", name(&node.row), printable(&reason))?);
    }
    unless_gone(client.call(routes::REMOVE_NODE.request(id, &NodeRemove { force: false })))?;
    Ok(writeln!(out, "removed {}", name(&node.row))?)
}

fn reason_to_keep(node: &NodeRow, members: &Members) -> Option<String> {
    let by_force = |cause: &str| {
        format!("{cause}; if it is gone for good, run `overlayctl node rm --force {}`", node.id.short())
    };
    match node.answers {
        _ if node.status != NodeStatus::Down => Some("it is back".to_owned()),
        Some(true) => Some("it still forwards packets, so only its agent is away".to_owned()),
        None => Some("it is not known yet whether it still forwards packets".to_owned()),
        Some(false) if node.manager.is_some() => Some(by_force("it is a manager")),
        Some(false) => data_on(&members.projects(), node.id).map(|data| by_force(&data.cause)),
    }
}

fn name(node: &NodeRow) -> String {
    format!("{} ({}, {})", printable(&node.hostname), node.id.short(), node.addr)
}
