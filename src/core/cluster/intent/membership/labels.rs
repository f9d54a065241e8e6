//! The labels of a node that Overlay itself reads, and those that are the users' own.

use overlay_api::model::{Labels, Node, Seconds};

use crate::cluster::projects::compat::is_of_table;
use crate::config::Config;

/// The label of an ephemeral worker. Its value is the time of silence after which the worker is removed.
pub const EPHEMERAL_LABEL: &str = "overlay.ephemeral";

/// The key of the label with the cluster's witnesses. For those of an address, a dot and its name follow.
pub const WITNESSES_LABEL: &str = "overlay.witnesses";

/// The time of silence after which a node is removed, if it is an ephemeral worker.
pub fn ephemeral_timeout(node: &Node) -> Option<Seconds> {
    let timeout = Seconds::from_stored(node.labels.get(EPHEMERAL_LABEL)?).ok()?;
    (!node.manager && timeout >= Config::MIN_EPHEMERAL_TIMEOUT).then_some(timeout)
}

/// Returns the labels of a node that users have set for constraints, and the one that says that these are unknown.
pub fn user_labels(node: &Node) -> Labels {
    let mut labels = node.labels.clone();
    labels.retain(|key, _| key != EPHEMERAL_LABEL && !key.starts_with(WITNESSES_LABEL) && !is_of_table(key));
    labels
}

/// Makes the node with these labels [unknown](Node::is_unknown). `cause` says in users' words why.
pub fn mark_unknown(labels: &mut Labels, cause: &str) {
    labels.insert(Node::UNKNOWN_LABEL.to_owned(), cause.to_owned());
}
