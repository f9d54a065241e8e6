//! The labels of a node as users see them: their own, and those that stand for its fields.

use overlay_api::model::Labels;

use crate::cluster::intent::Intent;
use crate::cluster::migrations::nodes::WITNESSES_LABEL;
use crate::cluster::migrations::projects::is_of_table;
use crate::cluster::model::Node;

/// Returns the labels of a node, with those that stand for [`Node::ephemeral`] and [`Node::unknown`].
pub fn labels_with_fields(node: &Node) -> Labels {
    let ephemeral = node.ephemeral.map(|timeout| (Node::EPHEMERAL_LABEL.to_owned(), timeout.to_string()));
    let unknown = node.unknown.clone().map(|cause| (Node::UNKNOWN_LABEL.to_owned(), cause));
    ephemeral.into_iter().chain(unknown).chain(node.labels.clone()).collect()
}

/// Returns the labels of a node that users have set for constraints, and the one that says that these are unknown.
pub fn user_labels(node: &Node) -> Labels {
    let mut labels = labels_with_fields(node);
    labels.retain(|key, _| {
        key != Node::EPHEMERAL_LABEL && !key.starts_with(WITNESSES_LABEL) && !is_of_table(key)
    });
    labels
}

impl Intent {
    /// The labels of a node in the local API. Some stand for its fields, and some for the table of projects.
    pub fn labels_for_clients(&self, node: &Node) -> Labels {
        let mut labels = self.project_table.labels(node.id, self.nodes.keys());
        labels.extend(labels_with_fields(node));
        labels
    }
}
