//! The texts of `compose move`: its plan, and its result.

use std::collections::BTreeSet;

use overlay_api::HOLD_TIME;
use overlay_api::text::list;
use overlay_deploy::compose::{CopyContent, CopyState, ImageSource, MovePlan, MoveStep, ProjectPlan};

use crate::output::{printable, size, table};

/// How many names a line lists.
const MAX_NAMES: usize = 10;

/// Formats the plan of a move. `named` is the service that the user has named. `contents` has an item for each copy.
pub(super) fn plan(
    named: &str,
    moving: &MovePlan,
    arrival: &ProjectPlan<'_>,
    contents: &[CopyContent],
) -> String {
    let [source, target] = moving.names();
    let row = |service: &String| {
        let change = match (moving.started.contains(service), moving.stopped.contains(service)) {
            (true, _) if moving.first.is_none() => "start new containers, then remove the old ones",
            (true, _) if moving.first.is_some_and(MoveStep::is_preparation) => "stop, move, and start again",
            (true, _) => "start",
            (_, true) => "move, and leave it stopped",
            _ => "move its data, and start nothing",
        };
        [service.as_str(), source, target, change].map(str::to_owned)
    };
    let mut lines = Vec::new();
    let others = Vec::from_iter(moving.services.iter().filter(|service| *service != named));
    if !others.is_empty() {
        lines.push(format!(
            "{named} must run on one host with {}, so they move together.",
            list(&others, MAX_NAMES)
        ));
    }
    let lacking =
        arrival.services.iter().filter(|it| it.hosts.values().any(|host| host.image != ImageSource::Present));
    let images = BTreeSet::from_iter(lacking.map(|it| &it.service.image));
    lines.extend(images.into_iter().map(|image| format!("The image {image} is brought to {target} first.")));
    for (copy, content) in moving.copies.iter().zip(contents) {
        let place = if copy.to == copy.name { String::new() } else { format!("{} on ", copy.to) };
        lines.push(format!("Copy {} ({}) to {place}{target}.", copy.title, size(content.bytes)));
        lines.extend(copy.leftover.map(|state| {
            let which = if state == CopyState::Old { "old" } else { "incomplete" };
            format!("  The {which} copy that {target} has of it is deleted first.")
        }));
    }
    match moving.first {
        Some(step) if !step.is_preparation() => {
            lines.push("An earlier run has copied and verified the data.".to_owned());
        }
        Some(_) if !moving.started.is_empty() => lines.push(format!(
            "There is a pause for {}. New TCP connections in the cluster's networks wait for up to {} s.",
            list(&Vec::from_iter(&moving.started), MAX_NAMES),
            HOLD_TIME.duration().as_secs()
        )),
        _ => {}
    }
    lines.extend(
        (!moving.copies.is_empty())
            .then(|| format!("The copy is verified, and the old one stays on {source}.")),
    );
    lines.extend(moving.notes.iter().map(|note| format!("Note: {note}.")));
    let lines: String = lines.iter().map(|line| printable(line) + "\n").collect();
    let gap = if lines.is_empty() { "" } else { "\n" };
    let table = table(["SERVICE", "FROM", "TO", "CHANGE"], moving.services.iter().map(row));
    format!("Plan for {}:\n\n{table}\n{lines}{gap}", moving.project.name)
}

pub(super) fn summary(moving: &MovePlan) -> String {
    let [source, target] = moving.names();
    let (running, resting): (Vec<_>, Vec<_>) =
        moving.services.iter().partition(|it| moving.started.contains(*it));
    let mut lines = Vec::new();
    if !running.is_empty() {
        let verb = if running.len() == 1 { "runs" } else { "run" };
        lines.push(format!("{} {verb} on {target} now.", list(&running, MAX_NAMES)));
    }
    if !resting.is_empty() {
        lines.push(format!("`overlayctl compose up` starts {} on {target}.", list(&resting, MAX_NAMES)));
    }
    if !moving.copies.is_empty() {
        let places = list(&Vec::from_iter(moving.copies.iter().map(|copy| &copy.from)), usize::MAX);
        lines
            .push(format!("The old copy stays on {source}: {places}. Delete it when you no longer need it."));
    }
    lines.iter().map(|line| printable(line) + "\n").collect()
}

pub(super) fn revival(service: &str, node: &str, is_dry_run: bool) -> String {
    let verb = if is_dry_run { "would count" } else { "counts" };
    let line = format!(
        "The old copy on {node} {verb} again, without what was written since the move. `overlayctl compose up` starts {service} on it."
    );
    printable(&line) + "\n"
}
