//! The table of projects as labels of nodes. Below level 6 these labels are stored, and below level 8 commands change the table
//! by them. The local API shows and takes them at every level, so the `overlayctl compose` of 0.6.0 works.

use std::collections::BTreeMap;

use overlay_api::model::{Labels, Level, NodeId};
use overlay_api::text::Hinted;
use serde::{Deserialize, Serialize};

use crate::cluster::intent::Intent;
use crate::cluster::model::Node;
use crate::cluster::projects::{
    Footprint, HostProjects, ProjectOnHost, ProjectRecord, ProjectTable, Projects,
};

/// The prefixes of the keys. A project's name follows, which has no dot.
pub(crate) const FOOTPRINT: &str = "overlay.compose.";
pub(crate) const SERIAL: &str = "overlay.record.";
pub(crate) const RECORD: &str = "overlay.project.";
pub(crate) const ATTEMPT: &str = "overlay.attempt.";
/// The prefixes of the labels whose keys end with `PROJECT.SERVICE`.
pub(crate) const SPARE: &str = "overlay.spare.";
pub(crate) const CURRENT: &str = "overlay.current.";
/// A lock's name follows.
pub(crate) const LOCK: &str = "overlay.busy.";

/// The number of nodes with a copy of a record.
pub(crate) const COPIES: usize = 3;

/// What the labels of one node say about projects.
#[derive(Default)]
struct ProjectLabels {
    /// The node's own rows.
    host: HostProjects,
    /// Its copies of records.
    records: BTreeMap<String, ProjectRecord>,
}

/// The value of a footprint's label.
#[derive(Serialize, Deserialize)]
struct FootprintLabel {
    #[serde(flatten)]
    footprint: Footprint,
    /// An `overlayctl` of 0.3.0 drops this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    recorded: bool,
}

impl ProjectLabels {
    fn parse(labels: &Labels) -> Self {
        let mut parsed = Self::default();
        for (key, value) in labels {
            if let Some(lock) = key.strip_prefix(LOCK) {
                parsed.host.locks.insert(lock.to_owned(), value.parse().unwrap_or_default());
            } else if let Some((prefix, project, service)) = split(key)
                && parsed.add(prefix, project, service, value).is_none()
            {
                parsed.host.row(project).unreadable.insert(key.clone(), value.clone());
            }
        }
        parsed
    }

    fn add(&mut self, prefix: &str, project: &str, service: Option<&str>, value: &str) -> Option<()> {
        match (prefix, service.map(str::to_owned)) {
            (RECORD, None) => _ = self.records.insert(project.to_owned(), serde_json::from_str(value).ok()?),
            (FOOTPRINT, None) => {
                let FootprintLabel { footprint, recorded } = serde_json::from_str(value).ok()?;
                let row = self.host.row(project);
                (row.footprint, row.outdates_record) = (Some(footprint), !recorded);
            }
            (SERIAL, None) => self.host.row(project).serial = Some(value.parse().ok()?),
            (ATTEMPT, None) => self.host.row(project).attempt = Some(value.parse().ok()?),
            (SPARE, Some(service)) => {
                _ = self.host.row(project).spares.insert(service, serde_json::from_str(value).ok()?);
            }
            (CURRENT, Some(service)) => _ = self.host.row(project).current.insert(service, value.to_owned()),
            _ => return None,
        }
        Some(())
    }
}

impl HostProjects {
    /// The labels that stand for these rows.
    pub(crate) fn to_labels(&self) -> Labels {
        let mut labels: Labels =
            self.locks.iter().map(|(lock, end)| (format!("{LOCK}{lock}"), end.to_string())).collect();
        for (project, row) in &self.projects {
            labels.extend(row.unreadable.clone());
            let footprint = row
                .footprint
                .clone()
                .map(|footprint| FootprintLabel { footprint, recorded: !row.outdates_record });
            labels.extend(footprint.map(|footprint| (format!("{FOOTPRINT}{project}"), json(&footprint))));
            labels.extend(row.serial.map(|serial| (format!("{SERIAL}{project}"), json(&serial))));
            labels.extend(row.attempt.map(|serial| (format!("{ATTEMPT}{project}"), json(&serial))));
            labels.extend(
                row.spares.iter().map(|(name, spare)| (format!("{SPARE}{project}.{name}"), json(spare))),
            );
            labels.extend(
                row.current.iter().map(|(name, mark)| (format!("{CURRENT}{project}.{name}"), mark.clone())),
            );
        }
        labels
    }
}

impl ProjectOnHost {
    /// The error for a footprint that cannot be read. The node `host` may have any data of the project.
    pub fn damage(&self, project: &str, host: &str) -> Option<Hinted> {
        self.damage_of(FOOTPRINT, project, host)
    }

    fn damage_of(&self, prefix: &str, project: &str, host: &str) -> Option<Hinted> {
        let (key, _) = self.unreadable.get_key_value(&format!("{prefix}{project}"))?;
        Some(Hinted::new(
            format!("cannot read the label {key} of {host}, which says where {project} has its data"),
            format!(
                "correct it with `overlayctl node update {host} --label-add`; or `overlayctl node update {host} --label-rm \
                 {key}` forgets it, and with it which data is old or on removed nodes"
            ),
        ))
    }
}

impl ProjectTable {
    /// Replaces the rows of a node with those in its labels. Of two copies of a record, the one with the higher serial number counts.
    pub fn absorb(&mut self, node: NodeId, labels: &Labels) {
        let ProjectLabels { host, records } = ProjectLabels::parse(labels);
        self.change_host(node, |rows| *rows = host);
        for (project, record) in records {
            if self.records.get(&project).is_none_or(|stored| stored.serial <= record.serial) {
                self.records.insert(project, record);
            }
        }
    }

    /// Applies a change of a node's labels.
    pub(crate) fn relabel(&mut self, node: NodeId, removed: &[String], added: &Labels) {
        let mut labels = self.hosts.get(&node).map(HostProjects::to_labels).unwrap_or_default();
        for key in removed {
            if let (None, Some(project)) = (labels.remove(key), key.strip_prefix(RECORD)) {
                self.records.remove(&project.to_owned());
            }
        }
        labels.extend(added.clone());
        self.absorb(node, &labels);
    }

    /// The labels that stand for the table on one of the `members`. The first of these have the records.
    pub(crate) fn labels<'a>(&self, node: NodeId, members: impl Iterator<Item = &'a NodeId>) -> Labels {
        let mut labels = Labels::new();
        if members.take(COPIES).any(|keeper| *keeper == node) {
            labels.extend(
                self.records.iter().map(|(project, record)| (format!("{RECORD}{project}"), json(record))),
            );
        }
        labels.extend(self.hosts.get(&node).map(HostProjects::to_labels).unwrap_or_default());
        labels
    }
}

impl Projects<'_> {
    /// The error for a project of whose record no copy can be read.
    pub fn damage(&self, project: &str) -> Option<Hinted> {
        if self.table.records.contains_key(&project.to_owned()) {
            return None;
        }
        self.hosts_of(project).find_map(|(node, row)| row.damage_of(RECORD, project, &node.hostname))
    }
}

/// Returns the table with what the labels of the nodes add, if any node has such a label.
pub(super) fn table_with_labels(intent: &Intent) -> Option<ProjectTable> {
    let mut table = None;
    for node in intent.nodes.values().filter(|node| node.labels.keys().any(|key| is_of_table(key))) {
        table.get_or_insert_with(|| intent.project_table.clone()).absorb(node.id, &node.labels);
    }
    table
}

/// Moves the projects from the nodes' labels into the table, if the level has it.
pub(crate) fn move_to_table(intent: &mut Intent) {
    if let Some(table) = table_with_labels(intent).filter(|_| intent.level() >= Level::SIXTH) {
        intent.project_table = table;
        intent.nodes.values_mut().for_each(|node| node.labels.retain(|key, _| !is_of_table(key)));
    }
}

/// Returns the value of the label for a footprint whose writer keeps the record.
pub(crate) fn footprint_label(footprint: Footprint) -> String {
    json(&FootprintLabel { footprint, recorded: true })
}

/// Returns the labels of a node that stand for a part of the table.
pub(crate) fn labels_of_table(node: &Node) -> Labels {
    node.labels
        .iter()
        .filter(|(key, _)| is_of_table(key))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// Whether a label stands for a part of the table.
pub(crate) fn is_of_table(key: &str) -> bool {
    key.starts_with(LOCK) || split(key).is_some()
}

/// The project that a label belongs to.
pub(crate) fn project_of(key: &str) -> Option<String> {
    split(key).map(|(_, project, _)| project.to_owned())
}

/// The prefix, the project and the service of a key.
fn split(key: &str) -> Option<(&'static str, &str, Option<&str>)> {
    [FOOTPRINT, SERIAL, RECORD, ATTEMPT, SPARE, CURRENT].into_iter().find_map(|prefix| {
        let mut names = key.strip_prefix(prefix)?.splitn(2, '.');
        Some((prefix, names.next()?, names.next()))
    })
}

pub(crate) fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
