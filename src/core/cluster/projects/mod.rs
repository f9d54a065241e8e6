//! The intent's table of Compose projects.
//!
//! | module | content |
//! |---|---|
//! | `record` | what a project should run, and its digests; it outlives the project's nodes |
//! | `host` | what projects have on one node |
//! | `footprint`, `moves` | a project's containers and data on a node, and the copies that moves have left there |

mod footprint;
mod host;
mod moves;
mod record;

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::NodeId;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

pub use self::footprint::{AnonymousVolume, Footprint, Starting};
pub use self::host::{Assignment, HostChange, HostProjects, ProjectOnHost};
pub use self::moves::{CopyState, MoveMark};
pub use self::record::{DataPlace, ImageDigests, Lifetime, ProjectRecord, WantedService};
use super::codec;
use super::shared::SharedMap;
use crate::cluster::model::Node;

/// The stored table. Each node has an entry of its own, so a change on one host of a large project makes a small delta.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProjectTable {
    /// The records by their projects, as they were last written.
    pub records: SharedMap<String, ProjectRecord>,
    /// What the projects have on each member.
    pub hosts: SharedMap<NodeId, HostProjects>,
}

impl ProjectTable {
    /// Whether there is no row.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty() && self.hosts.is_empty()
    }

    /// Changes the rows of a node, and drops those that are empty then.
    pub fn change_host(&mut self, node: NodeId, change: impl FnOnce(&mut HostProjects)) {
        let mut host = self.hosts.remove(&node).unwrap_or_default();
        change(&mut host);
        host.projects.retain(|_, row| *row != ProjectOnHost::default());
        if host != HostProjects::NONE {
            self.hosts.insert(node, host);
        }
    }
}

/// A change of one project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProjectChange {
    /// Stores the record, corrected by the footprints. An empty record is removed.
    Record(Box<ProjectRecord>),
    /// Changes what the project has on a member.
    Host(NodeId, Vec<HostChange>),
}

/// The table, joined with the cluster's members.
#[derive(Debug, Clone)]
pub struct Projects<'a> {
    pub(crate) table: ProjectTable,
    /// The members by their ids.
    pub members: BTreeMap<NodeId, &'a Node>,
}

impl<'a> Projects<'a> {
    /// Joins a table with the members.
    pub fn new(table: ProjectTable, members: impl IntoIterator<Item = &'a Node>) -> Self {
        Self { table, members: members.into_iter().map(|node| (node.id, node)).collect() }
    }

    /// Returns the table after a change of a project.
    pub fn changed(&self, project: &str, change: &ProjectChange) -> ProjectTable {
        let (mut table, name) = (self.table.clone(), project.to_owned());
        match change {
            ProjectChange::Record(record) => {
                for (node, _) in self.hosts_of(project).filter(|(_, row)| row.outdates_record) {
                    table.change_host(node.id, |host| host.row(project).outdates_record = false);
                }
                match self.stored_form(project, ProjectRecord::clone(record)) {
                    Some(record) => table.records.insert(name, record),
                    None => table.records.remove(&name),
                };
            }
            ProjectChange::Host(node, changes) => {
                table.change_host(*node, |host| {
                    changes.iter().for_each(|it| host.row(project).change(it.clone()));
                });
            }
        }
        table
    }

    /// Returns a record as the table stores it, with its serial number, unless it is empty.
    pub(super) fn stored_form(&self, project: &str, mut record: ProjectRecord) -> Option<ProjectRecord> {
        self.follow(project, &mut record);
        let stored = self.stored(project);
        record.serial = stored.serial;
        record.serial = stored.serial.saturating_add((record != stored).into());
        (!record.services.is_empty() || !record.data.is_empty()).then_some(record)
    }

    /// The members on which any project has something.
    pub fn hosts(&self) -> impl Iterator<Item = (&'a Node, &HostProjects)> {
        self.table.hosts.iter().filter_map(|(id, host)| Some((*self.members.get(id)?, host)))
    }

    /// The record of a project, corrected by its footprints. It is empty if there is no such project.
    pub fn record(&self, project: &str) -> ProjectRecord {
        let mut record = self.stored(project);
        if self.hosts_of(project).any(|(_, host)| host.outdates_record) {
            record.services.clear();
            record.images.clear();
        }
        self.follow(project, &mut record);
        record
    }

    /// The records of all projects, by their names.
    pub fn records(&self) -> BTreeMap<String, ProjectRecord> {
        let on_hosts = self.hosts().flat_map(|(_, host)| host.footprints()).map(|(project, _)| project);
        let names: BTreeSet<&str> = self.table.records.keys().map(String::as_str).chain(on_hosts).collect();
        names.into_iter().map(|project| (project.to_owned(), self.record(project))).collect()
    }

    /// Returns a number that changes whenever a command deploys, stops or removes something of a project.
    pub fn deployment(&self, project: &str) -> u64 {
        let ProjectRecord { histories, images, services, .. } = self.stored(project);
        let stopped: Vec<_> =
            services.iter().filter(|(_, service)| service.stopped).map(|(name, _)| name).collect();
        SipHasher13::new().hash(&codec::encode(&(histories, images, stopped)).unwrap_or_default())
    }

    pub(super) fn hosts_of(&self, project: &str) -> impl Iterator<Item = (&'a Node, &ProjectOnHost)> {
        self.hosts().filter_map(move |(node, host)| Some((node, host.projects.get(project)?)))
    }

    fn stored(&self, project: &str) -> ProjectRecord {
        self.table.records.get(&project.to_owned()).cloned().unwrap_or_default()
    }

    fn follow(&self, project: &str, record: &mut ProjectRecord) {
        let footprints: Vec<_> = self
            .hosts_of(project)
            .filter_map(|(node, host)| Some((node, host.footprint.as_ref()?)))
            .collect();
        record.follow(&footprints, &self.members.keys().copied().collect());
    }
}
