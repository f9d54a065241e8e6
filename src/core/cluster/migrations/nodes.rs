//! Below level 8, the labels of nodes store the witnesses, and whether a node is ephemeral or unknown. The fields are derived from
//! them, and 0.6.0 skips the fields in an intent. From level 8 on, only the fields are stored.

use overlay_api::model::{Level, Seconds};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::projects;
use crate::cluster::intent::{Intent, WitnessSets};
use crate::cluster::model::Node;
use crate::cluster::projects::ProjectTable;
use crate::config::Config;

/// The key of the label with the cluster's witnesses. For those of an address, a dot and its name follow.
pub(crate) const WITNESSES_LABEL: &str = "overlay.witnesses";

impl<'de> Deserialize<'de> for Intent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut intent = Self::deserialize(deserializer)?;
        derive_fields(&mut intent);
        Ok(intent)
    }
}

impl Serialize for Intent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

/// Derives the fields from the labels, after an intent was read or changed. At level 8 it also removes these labels: those of the
/// rise, and those of a command that was proposed just before it.
pub(crate) fn derive_fields(intent: &mut Intent) {
    let stores_labels = intent.level() < Level::EIGHTH;
    if stores_labels {
        intent.witnesses = WitnessSets::default();
    }
    let is_of_field = |key: &String| {
        key == Node::EPHEMERAL_LABEL || key == Node::UNKNOWN_LABEL || key.starts_with(WITNESSES_LABEL)
    };
    for node in intent.nodes.clone().values() {
        node.labels.iter().for_each(|(key, text)| _ = read_witnesses(&mut intent.witnesses, key, text));
        let (ephemeral, unknown) = fields_in_labels(node);
        if stores_labels && (ephemeral, &unknown) != (node.ephemeral, &node.unknown) {
            intent.nodes.insert(node.id, Node { ephemeral, unknown, ..node.clone() });
        } else if !stores_labels && node.labels.keys().any(is_of_field) {
            let mut node = node.clone();
            node.labels.retain(|key, _| !is_of_field(key));
            (node.ephemeral, node.unknown) = (ephemeral.or(node.ephemeral), unknown.or(node.unknown));
            intent.nodes.insert(node.id, node);
        }
    }
    intent.labelled_projects = projects::table_with_labels(intent);
}

/// Returns what the labels of a node say of [`Node::ephemeral`] and [`Node::unknown`].
pub fn fields_in_labels(node: &Node) -> (Option<Seconds>, Option<String>) {
    let timeout = node.labels.get(Node::EPHEMERAL_LABEL).and_then(|text| Seconds::from_stored(text).ok());
    let ephemeral = timeout.filter(|timeout| !node.manager && *timeout >= Config::MIN_EPHEMERAL_TIMEOUT);
    (ephemeral, node.labels.get(Node::UNKNOWN_LABEL).cloned())
}

/// Each manager has a copy of each set, and the newest one counts.
fn read_witnesses(sets: &mut WitnessSets, key: &str, text: &str) -> Option<()> {
    let (suffix, copy) = (key.strip_prefix(WITNESSES_LABEL)?, serde_json::from_str(text).ok()?);
    let newest = match suffix {
        "" => sets.cluster.get_or_insert_default(),
        _ => sets.addresses.entry(suffix.strip_prefix('.')?.parse().ok()?).or_default(),
    };
    *newest = std::mem::take(newest).max(copy);
    Some(())
}

/// Moves the nodes' fields and the table of projects into labels, so that a recovery can compare intents of different levels.
pub(crate) fn move_fields_to_labels(intent: &mut Intent) {
    let relabel = |node: &Node| Node {
        labels: intent.labels_for_clients(node),
        ephemeral: None,
        unknown: None,
        ..node.clone()
    };
    intent.nodes = intent.nodes.values().map(|node| (node.id, relabel(node))).collect();
    intent.project_table = ProjectTable::default();
}
