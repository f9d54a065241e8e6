//! What must be said and stored before a node is removed, because its footprints go with it.

use std::collections::BTreeSet;

use overlay_api::RecoveryReport;
use overlay_api::model::NodeId;
use overlay_api::text::{Hinted, list};

use super::{ProjectChange, Projects};
use crate::cluster::intent::{Command, Intent, State, apply, report_projects_of};
use crate::cluster::model::Node;
use crate::cluster::{migrations, upgrade};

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

/// The commands that the leader writes before one that removes a node. They add the data that the node's footprints name to the
/// records. They do no harm if the removal is then refused.
pub fn before_removal(intent: &Intent, command: &Command) -> Vec<Command> {
    let leaving = match command {
        Command::RemoveNode { id, .. } => Some(*id),
        Command::AdmitNode(admission) => admission.replaces,
        Command::Membership(transition) => transition.leaving(),
        _ => None,
    };
    let Some(node) = leaving.and_then(|id| intent.nodes.get(&id)) else { return Vec::new() };
    let projects = intent.projects();
    // Below level 6, the node may have a copy of a record.
    let mut concerned: BTreeSet<_> =
        node.labels.keys().filter_map(|key| migrations::projects::project_of(key)).collect();
    concerned.extend(intent.projects_on(node.id).footprints().map(|(project, _)| project.to_owned()));
    let store = |project: String| {
        let change = ProjectChange::Record(projects.record(&project).into());
        upgrade::nodes::commands(intent, Command::ChangeProject { project, change })
    };
    concerned.into_iter().flat_map(store).collect()
}

/// Hands on the records of the member whose address the restoring `node` takes, because its footprints go with it.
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
