//! Prints what a change of policies does. It goes to the standard error, because scripts read the standard output.

use std::io::Write;

use overlay_api::model::Direction;
use overlay_api::text::list;
use overlay_api::{Admission, AffectedConnection, PolicyImpact, Verdict};

use super::undo;
use crate::client::Client;
use crate::error::Error;
use crate::output::{self, ago, printable};

/// How many lines a list has at most.
const MAX_LINES: usize = 20;

/// Fills in the command that takes the change back, and prints all.
pub(crate) fn show(
    client: &Client,
    impact: &mut PolicyImpact,
    is_dry_run: bool,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let mut text = report(impact);
    match undo::command(client, &impact.undo, is_dry_run) {
        Ok(command) => {
            text.extend(
                command.iter().map(|it| output::hint(&format!("to take the change back, run: {it}"))),
            );
            impact.undo_command = command;
        }
        // The change has been made, whatever happens here.
        Err(error) => text += &format!("warning: cannot keep the former policies: {error}\n"),
    }
    Ok(progress.write_all(text.as_bytes())?)
}

fn report(impact: &PolicyImpact) -> String {
    let (dropped, audited): (Vec<_>, Vec<_>) =
        impact.denied.iter().partition(|it| it.after == Verdict::Denied);
    let (in_use, idle): (Vec<_>, Vec<_>) = dropped.into_iter().partition(|it| it.in_use);
    let lines = |all: Vec<&AffectedConnection>| Vec::from_iter(all.into_iter().map(connection));
    let mut text = section("warning: the change denies connections that are in use", lines(in_use));
    text += &section("The change denies", lines(idle));
    text += &section("These pass, but the audit reports that it would deny them", lines(audited));
    text += &section("The change allows anew", impact.admitted.iter().map(admission).collect());
    text += &section(
        "Recorded connections that it no longer refuses",
        impact.allowed.iter().map(connection).collect(),
    );
    if impact.omitted > 0 {
        text += &format!(
            "The change has {} further effects, for which these lists have no room.\n",
            impact.omitted
        );
    }
    text.extend(all_clear(impact));
    let warnings = impact.unknown.iter().chain(&impact.warnings);
    text + &String::from_iter(warnings.map(|warning| format!("warning: {}\n", printable(warning))))
}

/// Says that the change denies nothing, if that is known.
fn all_clear(impact: &PolicyImpact) -> Option<String> {
    if !impact.denied.is_empty() || !impact.unknown.is_empty() {
        return None;
    }
    if impact.containers == 0 {
        return Some("No running container gets other rules.\n".to_owned());
    }
    let began = ago(impact.recorded_since?);
    Some(format!("The change harms no open or recorded connection. The record began {began}.\n"))
}

fn section(title: &str, mut lines: Vec<String>) -> String {
    if lines.len() > MAX_LINES {
        let more = lines.split_off(MAX_LINES).len();
        lines.push(format!("and {more} more"));
    }
    if lines.is_empty() { String::new() } else { output::list(title, &lines) }
}

fn connection(connection: &AffectedConnection) -> String {
    let AffectedConnection { from, to, port, before, after, .. } = connection;
    let port = port.map_or_else(|| "(lookup)".to_owned(), |port| format!("port {port}"));
    let facts = [
        connection.published.then(|| "a published port".to_owned()),
        connection.open.then(|| "open now".to_owned()),
        (connection.count > 0).then(|| format!("{} recorded", connection.count)),
        connection.last_seen.map(|time| format!("last {}", ago(time))),
        (after < before).then(|| format!("{before} so far")),
        (after > before && !connection.policies.is_empty())
            .then(|| format!("no rule in {}", list(&connection.policies, 3))),
        (!connection.certain)
            .then(|| "perhaps not all: it depends on the address, the name or the replica".to_owned()),
    ];
    printable(&format!("{from} -> {to} {port}: {}", Vec::from_iter(facts.into_iter().flatten()).join("; ")))
}

fn admission(Admission { containers, direction, rule, examples, .. }: &Admission) -> String {
    let peer = rule.as_ref().map_or_else(|| "everybody".to_owned(), |rule| rule.peer.to_string());
    let ends = match direction {
        Direction::In => format!("{peer} -> {containers}"),
        Direction::Out => format!("{containers} -> {peer}"),
    };
    let detail = match rule {
        None => format!(": no policy enforces `{direction}` any more"),
        Some(rule) if rule.ports.is_none() => " on all ports".to_owned(),
        Some(rule) => rule.to_string().split_off(peer.len()),
    };
    let examples =
        if examples.is_empty() { String::new() } else { format!(", such as {}", list(examples, 5)) };
    printable(&format!("{ends}{detail}{examples}"))
}
