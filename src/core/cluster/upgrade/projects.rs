//! Writes the changes of projects as labels: for managers of 0.6.0, and for its local API, which has no routes for projects.

use std::collections::BTreeMap;

use overlay_api::model::{Level, NodeId};

use crate::cluster::intent::NodeChange;
use crate::cluster::migrations::projects::{
    ATTEMPT, COPIES, CURRENT, FOOTPRINT, LOCK, RECORD, SERIAL, SPARE, footprint_label, json,
};
use crate::cluster::projects::{HostChange, ProjectChange, Projects};

/// Whether an agent of this version has the routes for projects.
pub fn has_routes(version: &str) -> bool {
    Level::of_version(version) >= Level::EIGHTH
}

/// Returns the changes of nodes that make a change of a project, in this order.
pub fn changes(projects: &Projects<'_>, project: &str, change: ProjectChange) -> Vec<(NodeId, NodeChange)> {
    let key = |prefix| format!("{prefix}{project}");
    match change {
        ProjectChange::Record(record) => {
            let label = projects.stored_form(project, *record).as_ref().map(json);
            let members = projects.members.values().enumerate();
            let keepers =
                members.filter(|(rank, node)| *rank < COPIES || node.labels.contains_key(&key(RECORD)));
            let copies = keepers.map(|(_, node)| (node.id, set([(key(RECORD), label.clone())])));
            // The footprints come last, or they would vouch for the record before this one.
            let outdating = projects.hosts_of(project).filter(|(_, row)| row.outdates_record);
            let footprints = outdating.map(|(node, row)| {
                (node.id, set([(key(FOOTPRINT), row.footprint.clone().map(footprint_label))]))
            });
            copies.chain(footprints).collect()
        }
        ProjectChange::Host(node, changes) => {
            let labels = changes.into_iter().flat_map(|change| match change {
                HostChange::Footprint(footprint, serial) => {
                    let kept = Some(*footprint).filter(|footprint| footprint.is_worth_keeping());
                    vec![
                        (key(SERIAL), kept.as_ref().map(|_| json(&serial))),
                        (key(FOOTPRINT), kept.map(footprint_label)),
                    ]
                }
                HostChange::Spare(service, spare) => {
                    vec![(format!("{SPARE}{project}.{service}"), spare.as_ref().map(json))]
                }
                HostChange::Current(service, mark) => vec![(format!("{CURRENT}{project}.{service}"), mark)],
                HostChange::Attempt(serial) => vec![(key(ATTEMPT), serial.as_ref().map(json))],
            });
            vec![(node, set(labels))]
        }
    }
}

/// Returns the change of a manager that sets or removes the deadlines of these locks.
pub(super) fn locks(deadlines: BTreeMap<String, Option<u64>>) -> NodeChange {
    set(deadlines.into_iter().map(|(lock, deadline)| (format!("{LOCK}{lock}"), deadline.as_ref().map(json))))
}

fn set(labels: impl IntoIterator<Item = (String, Option<String>)>) -> NodeChange {
    let mut change = NodeChange::default();
    labels.into_iter().for_each(|(key, value)| change.set_label(&key, value));
    change
}
