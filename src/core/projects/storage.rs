//! Keeps a project's record in a label of a few nodes. The label is intent, so it is there while these nodes are down, and
//! agents of 0.3.0 keep it without a new level.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Name, Node, NodeId};
use siphasher::sip::SipHasher13;

use super::footprint::{FOOTPRINT_PREFIX, FootprintSummary, stamped};
use super::record::ProjectRecord;
use super::{PROJECT_LABEL, busy};
use crate::cluster::intent::{Intent, NodeChange};

const PREFIX: &str = "overlay.project.";

/// So many nodes have the label. A restore, and a leader of 0.3.0, remove a node without handing its labels on.
const COPIES: usize = 3;

impl ProjectRecord {
    /// The record of a project, from the labels of all members. It is empty if there is no such project.
    pub fn read<'a>(project: &str, nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        let nodes = Vec::from_iter(nodes);
        Self::read_from(project, &nodes, &nodes.iter().map(|it| it.id).collect())
    }

    /// The records of all projects, by their names.
    pub fn all<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> BTreeMap<&'a str, Self> {
        let mut members = BTreeSet::new();
        let mut labelled = BTreeMap::<&str, Vec<&Node>>::new();
        for node in nodes {
            members.insert(node.id);
            let projects = node
                .labels
                .keys()
                .filter_map(|key| key.strip_prefix(PREFIX).or(key.strip_prefix(FOOTPRINT_PREFIX)));
            for project in BTreeSet::from_iter(projects) {
                labelled.entry(project).or_default().push(node);
            }
        }
        labelled
            .into_iter()
            .map(|(project, nodes)| (project, Self::read_from(project, &nodes, &members)))
            .collect()
    }

    fn read_from(project: &str, nodes: &[&Node], members: &BTreeSet<NodeId>) -> Self {
        let mut record = newest(project, nodes);
        let footprints = footprints(project, nodes);
        if footprints.iter().any(|(_, it)| !it.recorded) {
            record.services.clear();
        }
        record.follow(&footprints, members);
        record
    }

    /// The changes of nodes that store the record, in this order. There are none if the nodes have it already. An empty record
    /// is removed. A node that is `leaving` gets no copy.
    pub fn store(
        mut self,
        project: &str,
        nodes: &[&Node],
        leaving: Option<NodeId>,
    ) -> Vec<(NodeId, NodeChange)> {
        let footprints = footprints(project, nodes);
        self.follow(&footprints, &nodes.iter().map(|it| it.id).collect());
        let stored = newest(project, nodes);
        self.serial = stored.serial;
        if self != stored {
            self.serial = stored.serial.saturating_add(1);
        }
        let label =
            serde_json::to_string(&self).ok().filter(|_| !self.services.is_empty() || !self.data.is_empty());
        let key = format!("{PREFIX}{project}");
        let mut keepers = Vec::from_iter(nodes.iter().filter(|it| Some(it.id) != leaving));
        // Each change of a node sends all its labels to all nodes, so the projects use different ones.
        let rank = |node: &Node| SipHasher13::new_with_key(node.id.as_bytes()).hash(project.as_bytes());
        keepers.sort_by_cached_key(|node| (!node.labels.contains_key(&key), rank(node)));
        let copies =
            keepers.iter().enumerate().map(|(rank, node)| (node, label.as_ref().filter(|_| rank < COPIES)));
        let copies = copies.filter(|(node, label)| node.labels.get(&key) != *label);
        let mut changes =
            Vec::from_iter(copies.map(|(node, label)| (node.id, set_label(&key, label.cloned()))));

        // The stamps come last, or they would vouch for the record before this one.
        let key = format!("{FOOTPRINT_PREFIX}{project}");
        for (node, _) in footprints.iter().filter(|(_, it)| !it.recorded && leaving.is_none()) {
            changes.extend(stamped(&node.labels[&key]).map(|label| (node.id, set_label(&key, Some(label)))));
        }
        changes
    }
}

/// How many backends each of the cluster's services that belongs to a project should have. It is 0 if that is unknown, and
/// while a command changes the project.
pub fn wanted_backends(intent: &Intent, now: u64) -> BTreeMap<Name, usize> {
    let of_projects = intent.services.values().filter(|it| it.labels.contains_key(PROJECT_LABEL));
    let mut wanted = BTreeMap::from_iter(of_projects.map(|it| (it.name.clone(), 0)));
    for (project, record) in ProjectRecord::all(intent.nodes.values()) {
        let is_busy = busy::is_busy(intent, project, now);
        for service in record.services.values() {
            let count = if is_busy || service.may_have_finished(intent) { 0 } else { service.count() };
            if let Some(front) = &service.front {
                *wanted.entry(front.clone()).or_default() += count;
            }
        }
    }
    wanted
}

fn newest(project: &str, nodes: &[&Node]) -> ProjectRecord {
    let key = format!("{PREFIX}{project}");
    let copies = BTreeSet::from_iter(nodes.iter().filter_map(|node| node.labels.get(&key)));
    let copies = copies.into_iter().filter_map(|text| serde_json::from_str::<ProjectRecord>(text).ok());
    copies.max_by_key(|it| it.serial).unwrap_or_default()
}

fn footprints<'a>(project: &str, nodes: &[&'a Node]) -> Vec<(&'a Node, FootprintSummary)> {
    let key = format!("{FOOTPRINT_PREFIX}{project}");
    nodes
        .iter()
        .filter_map(|node| Some((*node, serde_json::from_str(node.labels.get(&key)?).ok()?)))
        .collect()
}

fn set_label(key: &str, value: Option<String>) -> NodeChange {
    match value {
        Some(value) => NodeChange { labels_add: [(key.to_owned(), value)].into(), ..NodeChange::default() },
        None => NodeChange { labels_rm: vec![key.to_owned()], ..NodeChange::default() },
    }
}
