//! Translates between the table of projects and the labels of nodes that releases up to 0.4.0 use. No other module knows them.
//!
//! Below level 6, the labels are what is stored. At every level they are what the local API gives and takes, so that any
//! `overlayctl` works with any agent.

use std::collections::BTreeMap;

use overlay_api::NodeUpdate;
use overlay_api::model::{Labels, Node, NodeId};
use overlay_api::text::Hinted;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::{Footprint, HostChange, HostProjects, ProjectOnHost, ProjectRecord, ProjectTable, Projects};

/// The prefixes of the keys. A project's name follows, which has no dot.
const FOOTPRINT: &str = "overlay.compose.";
const SERIAL: &str = "overlay.record.";
const RECORD: &str = "overlay.project.";
const ATTEMPT: &str = "overlay.attempt.";
/// The prefixes of the labels whose keys end with `PROJECT.SERVICE`.
const SPARE: &str = "overlay.spare.";
const CURRENT: &str = "overlay.current.";
/// A lock's name follows.
const LOCK: &str = "overlay.busy.";

/// The number of nodes with a copy of a record. A leader of 0.3.0 removes a node without handing its labels on.
const COPIES: usize = 3;

/// What the labels of one node say about projects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProjectLabels {
    /// The node's own rows.
    pub host: HostProjects,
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
    pub(crate) const NONE: Self = Self { host: HostProjects::NONE, records: BTreeMap::new() };

    /// Reads the labels of a node.
    pub fn parse(labels: &Labels) -> Self {
        let mut parsed = Self::default();
        for (key, value) in labels {
            if let Some(lock) = key.strip_prefix(LOCK) {
                parsed.host.locks.insert(lock.to_owned(), value.parse().unwrap_or_default());
            } else if let Some((prefix, project, service)) = split(key)
                && parsed.add(prefix, project, service, value).is_none()
            {
                parsed.row(project).unreadable.insert(key.clone(), value.clone());
            }
        }
        parsed
    }

    fn add(&mut self, prefix: &str, project: &str, service: Option<&str>, value: &str) -> Option<()> {
        match (prefix, service.map(str::to_owned)) {
            (RECORD, None) => _ = self.records.insert(project.to_owned(), serde_json::from_str(value).ok()?),
            (FOOTPRINT, None) => {
                let FootprintLabel { footprint, recorded } = serde_json::from_str(value).ok()?;
                let row = self.row(project);
                (row.footprint, row.outdates_record) = (Some(footprint), !recorded);
            }
            (SERIAL, None) => self.row(project).serial = Some(value.parse().ok()?),
            (ATTEMPT, None) => self.row(project).attempt = Some(value.parse().ok()?),
            (SPARE, Some(service)) => {
                _ = self.row(project).spares.insert(service, serde_json::from_str(value).ok()?);
            }
            (CURRENT, Some(service)) => _ = self.row(project).current.insert(service, value.to_owned()),
            _ => return None,
        }
        Some(())
    }

    fn row(&mut self, project: &str) -> &mut ProjectOnHost {
        self.host.projects.entry(project.to_owned()).or_default()
    }
}

impl HostProjects {
    /// The rows of a node that the local API has described.
    pub fn from_labels(labels: &Labels) -> Self {
        ProjectLabels::parse(labels).host
    }

    /// The labels that stand for these rows.
    pub(crate) fn to_labels(&self) -> Labels {
        let mut labels: Labels =
            self.locks.iter().map(|(lock, end)| (lock_key(lock), end.to_string())).collect();
        for (project, row) in &self.projects {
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
            labels.extend(row.unreadable.clone());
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
    /// Replaces the rows of a node. Of two copies of a record, the one with the higher serial number counts.
    pub(crate) fn absorb(&mut self, node: NodeId, ProjectLabels { host, records }: ProjectLabels) {
        if host == HostProjects::NONE {
            self.hosts.remove(&node);
        } else {
            self.hosts.insert(node, host);
        }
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
        self.absorb(node, ProjectLabels::parse(&labels));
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

impl<'a> Projects<'a> {
    /// The projects of all nodes that the local API has described.
    pub fn from_labels(nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        let members: BTreeMap<NodeId, &Node> = nodes.into_iter().map(|node| (node.id, node)).collect();
        let mut table = ProjectTable::default();
        members.values().for_each(|node| table.absorb(node.id, ProjectLabels::parse(&node.labels)));
        Self { table, members }
    }

    /// The error for a project of whose record no copy can be read.
    pub fn damage(&self, project: &str) -> Option<Hinted> {
        if self.table.records.contains_key(&project.to_owned()) {
            return None;
        }
        self.hosts_of(project).find_map(|(node, row)| row.damage_of(RECORD, project, &node.hostname))
    }

    /// The updates that store a record, in this order. There are none if the nodes have it already. An empty record is removed. A
    /// node that is `leaving` gets no copy.
    pub fn store(
        &self,
        project: &str,
        mut record: ProjectRecord,
        leaving: Option<NodeId>,
    ) -> Vec<(NodeId, NodeUpdate)> {
        self.follow(project, &mut record);
        let stored = self.stored(project);
        record.serial = stored.serial;
        if record != stored {
            record.serial = stored.serial.saturating_add(1);
        }
        let label = (!record.services.is_empty() || !record.data.is_empty()).then(|| json(&record));
        let key = format!("{RECORD}{project}");
        let mut keepers: Vec<_> = self.members.values().filter(|node| Some(node.id) != leaving).collect();
        // Each change of a node sends all its labels to all nodes, so the projects use different ones.
        let rank = |node: &Node| SipHasher13::new_with_key(node.id.as_bytes()).hash(project.as_bytes());
        keepers.sort_by_cached_key(|node| (!node.labels.contains_key(&key), rank(node)));
        let mut updates = Vec::new();
        for (rank, node) in keepers.into_iter().enumerate() {
            let wanted = if rank < COPIES { label.clone() } else { None };
            if node.labels.get(&key) != wanted.as_ref() {
                updates.push((node.id, set([(key.clone(), wanted)])));
            }
        }
        // The footprints come last, or they would vouch for the record before this one.
        for (node, row) in self.hosts_of(project).filter(|(_, row)| row.outdates_record && leaving.is_none())
        {
            let label =
                row.footprint.clone().map(|footprint| json(&FootprintLabel { footprint, recorded: true }));
            updates.push((node.id, set([(format!("{FOOTPRINT}{project}"), label)])));
        }
        updates
    }
}

/// The update of a node that makes these changes to a project there.
pub fn update(project: &str, changes: impl IntoIterator<Item = HostChange>) -> NodeUpdate {
    set(changes.into_iter().flat_map(|change| match change {
        HostChange::Footprint(footprint, serial) => {
            let is_kept = footprint.is_worth_keeping();
            let label = FootprintLabel { footprint: *footprint, recorded: true };
            vec![
                (format!("{FOOTPRINT}{project}"), is_kept.then(|| json(&label))),
                (format!("{SERIAL}{project}"), is_kept.then(|| json(&serial))),
            ]
        }
        HostChange::Spare(service, spare) => {
            vec![(format!("{SPARE}{project}.{service}"), spare.as_ref().map(json))]
        }
        HostChange::Current(service, mark) => vec![(format!("{CURRENT}{project}.{service}"), mark)],
        HostChange::Attempt(serial) => vec![(format!("{ATTEMPT}{project}"), serial.as_ref().map(json))],
    }))
}

/// The update of a manager that sets or removes the deadlines of these locks.
pub(crate) fn update_locks(deadlines: BTreeMap<&str, Option<u64>>) -> NodeUpdate {
    set(deadlines.into_iter().map(|(lock, deadline)| (lock_key(lock), deadline.as_ref().map(json))))
}

/// Whether a label stands for a part of the table.
pub fn is_of_table(key: &str) -> bool {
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

fn lock_key(lock: &str) -> String {
    format!("{LOCK}{lock}")
}

fn set(labels: impl IntoIterator<Item = (String, Option<String>)>) -> NodeUpdate {
    let mut update = NodeUpdate::default();
    for (key, value) in labels {
        match value {
            Some(value) => _ = update.labels_add.insert(key, value),
            None => update.labels_rm.push(key),
        }
    }
    update
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}
