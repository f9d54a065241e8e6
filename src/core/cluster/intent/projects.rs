//! Reads and changes the [table of projects](crate::cluster::projects).

use std::collections::BTreeMap;

use overlay_api::model::NodeId;

use super::{Intent, IntentError};
use crate::cluster::projects::{HostProjects, ProjectChange, ProjectTable, Projects};

static NONE: HostProjects = HostProjects::NONE;

impl Intent {
    /// The table of projects, at any level.
    pub fn table_of_projects(&self) -> &ProjectTable {
        self.labelled_projects.as_ref().unwrap_or(&self.project_table)
    }

    /// All projects.
    pub fn projects(&self) -> Projects<'_> {
        Projects::new(self.table_of_projects().clone(), self.nodes.values())
    }

    /// What the projects have on one node.
    pub fn projects_on(&self, node: NodeId) -> &HostProjects {
        self.table_of_projects().hosts.get(&node).unwrap_or(&NONE)
    }
}

pub(super) fn change(
    intent: &mut Intent,
    project: &str,
    change: &ProjectChange,
) -> Result<bool, IntentError> {
    if let ProjectChange::Host(node, _) = *change {
        intent.nodes.get(&node).ok_or(IntentError::NoSuchNode { node })?;
    }
    let table = intent.projects().changed(project, change);
    Ok(std::mem::replace(&mut intent.project_table, table) != intent.project_table)
}

pub(super) fn set_deadlines(
    intent: &mut Intent,
    node: NodeId,
    deadlines: &BTreeMap<String, Option<u64>>,
) -> Result<bool, IntentError> {
    intent.nodes.get(&node).ok_or(IntentError::NoSuchNode { node })?;
    let before = intent.project_table.clone();
    intent.project_table.change_host(node, |host| {
        host.locks.retain(|lock, _| !deadlines.contains_key(lock));
        host.locks.extend(deadlines.iter().filter_map(|(lock, deadline)| Some((lock.clone(), (*deadline)?))));
    });
    Ok(intent.project_table != before)
}
