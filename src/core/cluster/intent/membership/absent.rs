//! The managers' records of the nodes that are no members, but may return.
//!
//! Each manager derives the records from the log, and no rule of `apply` reads them. So they need no level, and a manager may lack
//! some, as after a snapshot of an older leader. A missing record is safe, because its node returns as an unknown one. An outdated
//! record is not, so backups contain none.

use std::collections::BTreeMap;

use overlay_api::model::{Availability, Labels, Level, NodeId, Seconds};
use serde::{Deserialize, Serialize};

use super::labels::user_labels;
use crate::cluster::intent::{AdmitNode, BackendDrain, Command, Intent, SharedMap};
use crate::cluster::model::Node;
use crate::cluster::projects::ProjectOnHost;

/// What users had said of a node when it ceased to be a member.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AbsentNode {
    /// Its [`user_labels`], which also say whether it was unknown.
    pub labels: Labels,
    /// Its timeout, if it is ephemeral.
    pub timeout: Option<Seconds>,
    /// Its availability.
    pub availability: Availability,
    /// See [`Node::drained_at`].
    pub drained_at: u64,
    /// The drains of its backends.
    pub drains: Vec<BackendDrain>,
    /// What each project had on it, and the project's [deployment](crate::cluster::projects::Projects::deployment) then.
    pub projects: BTreeMap<String, (ProjectOnHost, u64)>,
    /// Whether it is certain that no user has removed it.
    pub(in crate::cluster) has_expired: bool,
    /// The version of the intent with which the record was made.
    version: u64,
}

impl AbsentNode {
    /// Returns the record of a member of `intent`.
    pub fn of(intent: &Intent, node: &Node) -> Self {
        let with_deployment = |(project, row): (&String, &ProjectOnHost)| {
            (project.clone(), (row.clone(), intent.projects().deployment(project)))
        };
        Self {
            labels: user_labels(node),
            timeout: node.ephemeral,
            availability: node.availability,
            drained_at: node.drained_at,
            drains: intent.drains_on(node.id),
            projects: intent.projects_on(node.id).projects.iter().map(with_deployment).collect(),
            ..Self::default()
        }
    }

    /// Whether the record says only that nothing was said of the node.
    fn is_blank(&self) -> bool {
        self.labels.is_empty()
            && self.availability == Availability::Active
            && self.drains.is_empty()
            && self.projects.is_empty()
    }
}

/// The records of absent nodes, by their ids.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AbsentNodes(SharedMap<NodeId, AbsentNode>);

/// What a command changes in the records, if `apply` accepts it.
pub(in crate::cluster::intent) struct RecordChange {
    entering: Option<NodeId>,
    leaving: Option<(NodeId, AbsentNode)>,
}

impl AbsentNodes {
    /// The number of the newest records that are kept: twice the largest cluster. Blank records count apart, so the workers of an
    /// autoscaler do not displace a node of which users have said something.
    pub const KEPT: usize = 2_000;
    /// The number of records at which all older ones are dropped, in one go.
    pub const MAX: usize = 5_000;

    /// Returns the record of a node.
    pub fn get(&self, node: NodeId) -> Option<&AbsentNode> {
        self.0.get(&node)
    }

    /// Whether there is no record.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds the record of a node that `intent` does not have.
    pub(in crate::cluster::intent) fn insert(&mut self, node: NodeId, record: AbsentNode, intent: &Intent) {
        self.0.insert(node, AbsentNode { version: intent.version, ..record });
        if self.0.len() < Self::MAX {
            return;
        }
        for is_blank in [true, false] {
            let records = self.0.iter().filter(|(_, record)| record.is_blank() == is_blank);
            let mut ages: Vec<_> = records.map(|(id, record)| (record.version, *id)).collect();
            ages.sort_unstable();
            for (_, id) in ages.iter().rev().skip(Self::KEPT) {
                self.0.remove(id);
            }
        }
    }

    /// Follows a command that has made `intent`.
    pub(in crate::cluster::intent) fn follow(&mut self, change: RecordChange, intent: &Intent) {
        if let Some(id) = change.entering {
            self.0.remove(&id);
        }
        if let Some((id, record)) = change.leaving.filter(|(id, _)| !intent.nodes.contains_key(id)) {
            self.insert(id, record, intent);
        }
    }
}

impl RecordChange {
    /// Returns the change for a command that is about to be applied to `intent`.
    pub(in crate::cluster::intent) fn of(command: &Command, intent: &Intent) -> Option<Self> {
        let (entering, leaving, has_expired) = match command {
            Command::PutNode(node) => (Some(node.id), None, false),
            Command::AdmitNode(AdmitNode { node, replaces, .. }) => (Some(node.id), *replaces, true),
            // A manager of 0.5.0 has written the same entry for a user's `node rm`.
            Command::RemoveNode { id, force: false } => (
                None,
                Some(*id),
                intent.managers().all(|node| Level::of_version(&node.version) >= Level::SEVENTH),
            ),
            _ => return None,
        };
        let worker = leaving.and_then(|id| intent.nodes.get(&id)).filter(|node| node.ephemeral.is_some());
        let leaving =
            worker.map(|node| (node.id, AbsentNode { has_expired, ..AbsentNode::of(intent, node) }));
        Some(Self { entering, leaving })
    }
}
