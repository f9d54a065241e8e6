//! Reads and moves the [table of projects](crate::cluster::projects), whose storage depends on the cluster's level.

use overlay_api::model::{Labels, Level, Node, NodeId};

use super::{Intent, NodeChange, members};
use crate::cluster::projects::compat::{self, ProjectLabels};
use crate::cluster::projects::{HostProjects, ProjectTable, Projects};
use crate::cluster::typed::Labelled;

impl Labelled for Node {
    type Typed = ProjectLabels;

    const UNSET: &'static ProjectLabels = &ProjectLabels::NONE;

    fn parse_labels(&self) -> ProjectLabels {
        ProjectLabels::parse(&self.labels)
    }
}

impl Intent {
    /// All projects.
    pub fn projects(&self) -> Projects<'_> {
        Projects {
            table: self.whole_table(),
            members: self.nodes.iter().map(|(id, node)| (*id, node)).collect(),
        }
    }

    /// What the projects have on one node.
    pub fn projects_on(&self, node: NodeId) -> &HostProjects {
        self.project_table.hosts.get(&node).unwrap_or(&self.nodes.typed(node).host)
    }

    /// The labels of a node as clients know them: with those that stand for the table.
    pub fn labels_for_clients(&self, node: &Node) -> Labels {
        let mut labels = self.project_table.labels(node.id, self.nodes.keys());
        labels.extend(node.labels.clone());
        labels
    }

    /// Whether a change of a node would leave the intent as it is.
    pub fn has_applied(&self, node: NodeId, change: &NodeChange) -> bool {
        members::update(&mut self.clone(), node, change, 0) == Ok(false)
    }

    /// Moves the projects from the nodes' labels into the table, if the level has it.
    pub(super) fn move_projects_to_table(&mut self) {
        if self.level() >= Level::SIXTH {
            self.project_table = self.whole_table();
            self.nodes.values_mut().for_each(|node| node.labels.retain(|key, _| !compat::is_of_table(key)));
        }
    }

    /// Moves the projects from the table into the nodes' labels, so that intents of different levels can be compared.
    pub(super) fn move_projects_to_labels(&mut self) {
        let relabel = |node: &Node| (node.id, Node { labels: self.labels_for_clients(node), ..node.clone() });
        self.nodes = self.nodes.values().map(relabel).collect();
        self.project_table = ProjectTable::default();
    }

    fn whole_table(&self) -> ProjectTable {
        let mut table = self.project_table.clone();
        for (node, labels) in self.nodes.with_options().filter(|(_, labels)| *labels != Node::UNSET) {
            table.absorb(node.id, labels.clone());
        }
        table
    }
}
