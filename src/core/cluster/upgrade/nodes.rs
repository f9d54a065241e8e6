//! Turns commands about nodes into those of 0.6.0, whose managers refuse a command with a field that they do not know.

use overlay_api::model::{Labels, Level, NodeId};

use super::projects;
use crate::cluster::intent::{
    AdmitNode, Command, Intent, NodeChange, NodeSetting, Transition, WitnessSets, labels_with_fields,
};
use crate::cluster::migrations::nodes::WITNESSES_LABEL;
use crate::cluster::migrations::projects::json;
use crate::cluster::model::Node;
use crate::cluster::projects::HostProjects;

/// Returns the commands that have the effect of `command` at the level of `intent`, in the order in which to propose them.
pub fn commands(intent: &Intent, command: Command) -> Vec<Command> {
    let update = |(node, change): (NodeId, NodeChange)| Command::UpdateNode { node, change, at: 0 };
    match command {
        _ if intent.level() >= Level::EIGHTH => vec![command],
        Command::PutNode(mut node) => {
            label(&mut node);
            vec![Command::PutNode(node)]
        }
        Command::UpdateNode { node, change, at } => {
            vec![Command::UpdateNode { node, change: relabel(change), at }]
        }
        Command::Membership(transition) => change_membership(intent, *transition),
        Command::SetWitnesses(sets) => missing_copies(intent, &sets).into_iter().map(update).collect(),
        Command::ChangeProject { project, change } => {
            projects::changes(&intent.projects(), &project, change).into_iter().map(update).collect()
        }
        Command::SetLockDeadlines { node, deadlines } => vec![update((node, projects::locks(deadlines)))],
        _ => vec![command],
    }
}

/// Whether a manager gives this worker a ticket. One of 0.6.0 gives none to a permanent worker.
pub fn gives_ticket(manager: &Node, worker: &Node) -> bool {
    worker.ephemeral.is_some() || Level::of_version(&manager.version) >= Level::EIGHTH
}

fn label(node: &mut Node) {
    (node.labels, node.ephemeral, node.unknown) = (labels_with_fields(node), None, None);
}

fn relabel(mut change: NodeChange) -> NodeChange {
    for setting in std::mem::take(&mut change.settings) {
        match setting {
            NodeSetting::Ephemeral(timeout) => {
                change.set_label(Node::EPHEMERAL_LABEL, timeout.map(|it| it.to_string()));
            }
            NodeSetting::Unknown(cause) => change.set_label(Node::UNKNOWN_LABEL, cause),
        }
    }
    change
}

fn change_membership(intent: &Intent, mut transition: Transition) -> Vec<Command> {
    match &mut transition {
        Transition::Join(AdmitNode { node, .. }) => label(node),
        Transition::Return { admission: AdmitNode { node, .. }, projects, .. }
        | Transition::Recover { node, projects, .. } => {
            label(node);
            node.labels.extend(
                HostProjects { projects: std::mem::take(projects), ..HostProjects::NONE }.to_labels(),
            );
        }
        _ => {}
    }
    // Only for a plain removal does 0.6.0 let a worker propose it, or take a manager out of the Raft group. Below level 7, the node
    // may be the one that keeps the level from rising.
    let is_plain_removal = match transition {
        Transition::Leave(_) => true,
        Transition::Remove { id, .. } => intent.is_manager(id) || intent.level() < Level::SEVENTH,
        _ => false,
    };
    let mut steps = transition.steps(intent);
    if steps.len() > 1 && !is_plain_removal {
        return vec![Command::Membership(Box::new(transition))];
    }
    steps.truncate(1);
    steps
}

/// Returns the changes that leave each manager with a copy of these sets, and the workers with none. The new copies come first,
/// so that there is always one.
pub(crate) fn missing_copies(intent: &Intent, sets: &WitnessSets) -> Vec<(NodeId, NodeChange)> {
    let of_addresses =
        sets.addresses.iter().map(|(name, set)| (format!("{WITNESSES_LABEL}.{name}"), json(set)));
    let copy: Labels =
        sets.cluster.iter().map(|set| (WITNESSES_LABEL.to_owned(), json(set))).chain(of_addresses).collect();
    let change = |node: &Node| {
        let mut labels_add = if node.manager { copy.clone() } else { Labels::new() };
        let is_outdated = |key: &&String| key.starts_with(WITNESSES_LABEL) && !labels_add.contains_key(*key);
        let labels_rm = node.labels.keys().filter(is_outdated).cloned().collect();
        labels_add.retain(|key, value| node.labels.get(key) != Some(value));
        (node.id, NodeChange { labels_rm, labels_add, ..NodeChange::default() })
    };
    let nodes = intent.managers().chain(intent.nodes.values().filter(|node| !node.manager));
    nodes.map(change).filter(|(_, change)| *change != NodeChange::default()).collect()
}

impl NodeChange {
    /// Sets a label, or removes it.
    pub(super) fn set_label(&mut self, key: &str, value: Option<String>) {
        match value {
            Some(value) => _ = self.labels_add.insert(key.to_owned(), value),
            None => self.labels_rm.push(key.to_owned()),
        }
    }
}
