//! What must be said and stored before a node is removed, because its footprints go with it.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::RecoveryReport;
use overlay_api::model::{Node, NodeId};
use overlay_api::text::{Hinted, list};

use super::Projects;
use crate::cluster::intent::{Command, Intent, NodeChange, State, apply, report_projects_of};

/// Names the current data of all projects on a node, and how to take it off. The old copy of a move does not
/// count, and neither does data without which the user has started its service elsewhere.
pub fn data_on(projects: &Projects<'_>, node: NodeId) -> Option<Hinted> {
    let (member, rows) = projects.hosts().find(|(member, _)| member.id == node)?;
    if let Some(damage) =
        rows.projects.iter().find_map(|(project, row)| row.damage(project, &member.hostname))
    {
        return Some(damage);
    }
    let records = projects.records();
    let (mut host, mut data, mut cures) = (None, Vec::new(), Vec::new());
    for (project, record) in &records {
        for place in record.data.iter().filter(|it| it.node == node) {
            let service = &place.service;
            let wanted = record.services.get(service);
            if wanted.is_some_and(|it| it.replaced.contains(&node)) {
                continue;
            }
            host = Some(&place.host);
            data.push(format!("{project}/{service} ({})", place.describe()));
            cures.push(
                if wanted.is_some_and(|it| it.homes.values().filter(|count| **count > 0).count() > 1) {
                    format!("copy what you need of {project}/{service}, which has separate data on each host")
                } else {
                    format!("run `overlayctl compose move {service} NODE -p {project}` in that project's directory")
                },
            );
        }
    }
    Some(Hinted::new(format!("{} has the data of {}", host?, list(&data, 10)), list(&cures, 10)))
}

/// The commands that the leader writes before one that removes a node. They hand the node's records on, with the data that its
/// footprints name. They do no harm if the removal is then refused.
pub fn before_removal(intent: &Intent, command: &Command) -> Vec<Command> {
    let leaving = match command {
        Command::RemoveNode { id, .. } => Some(*id),
        Command::AdmitNode(admission) => admission.replaces,
        Command::Membership(transition) => transition.leaving(),
        _ => None,
    };
    let Some(id) = &leaving else { return Vec::new() };
    let projects = intent.projects();
    let mut concerned: BTreeSet<String> =
        Projects::from_labels(intent.nodes.get(id)).records().into_keys().collect();
    concerned.extend(intent.projects_on(*id).footprints().map(|(project, _)| project.to_owned()));
    let mut changes = BTreeMap::<NodeId, NodeChange>::new();
    for project in &concerned {
        for (node, change) in projects.store(project, projects.record(project), Some(*id)) {
            let all = changes.entry(node).or_default();
            all.labels_rm.extend(change.labels_rm);
            all.labels_add.extend(change.labels_add);
        }
    }
    changes.into_iter().map(|(node, change)| Command::UpdateNode { node, change, at: 0 }).collect()
}

/// Hands on the records of the member whose address the restoring `node` takes, because its labels go with it.
pub fn before_replacement(intent: Intent, node: &Node, report: &mut RecoveryReport) -> Intent {
    let mut state = State::without_secrets(intent.clone());
    for replaced in intent.nodes.into_values().filter(|other| other.id != node.id && other.addr == node.addr)
    {
        report_projects_of(&state.intent, &replaced, report);
        let removal = Command::RemoveNode { id: replaced.id, force: true };
        for record in before_removal(&state.intent, &removal) {
            // Only a change of a node that is no member is refused.
            drop(apply(&mut state, &record));
        }
    }
    state.intent
}
