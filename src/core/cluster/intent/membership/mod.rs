//! The state machine of a node's membership. [`crate::membership`] decides when a transition is due.
//!
//! | [state](MemberState) | is stored as | is left by |
//! |---|---|---|
//! | member | an entry in [`Intent::nodes`] | `Expire`, `Remove`, `Leave`, or the `Join` or `Return` of another node at its address |
//! | unknown | the same, with [`Node::unknown`] | the same, or a user's confirmation |
//! | absent | an [`AbsentNode`], which only the managers have | `Return` or `Recover`, as the member that it was; or the record's loss |
//! | removed | its id in [`Intent::removed`] | nothing, until its certificates have expired |
//! | forgotten | nothing | `Join`; or `Return` or `Recover`, as an unknown member |
//!
//! A [`Transition`] is one entry of the log. It is defined by its steps, which are simpler commands.

mod absent;
mod labels;
mod witnesses;

use std::collections::BTreeMap;

use overlay_api::model::{Level, NodeId};
use serde::{Deserialize, Serialize};

pub(super) use self::absent::RecordChange;
pub use self::absent::{AbsentNode, AbsentNodes};
pub use self::labels::{labels_with_fields, user_labels};
pub use self::witnesses::{WitnessSets, Witnesses};
use super::{AdmitNode, BackendDrain, Command, Intent, NodeChange, State};
use crate::cluster::migrations::projects::labels_of_table;
use crate::cluster::model::Node;
use crate::cluster::projects::ProjectOnHost;

/// What a node is to the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState<'a> {
    /// A member whose labels are known.
    Member(&'a Node),
    /// A member whose labels the managers may have lost. It meets no constraint.
    Unknown(&'a Node),
    /// No member, but it may return as what it was.
    Absent(&'a AbsentNode),
    /// A user has removed it, or it has left. All nodes reject its certificate.
    Removed,
    /// The managers know nothing of it.
    Forgotten,
}

impl Intent {
    /// Returns the state of a node. The intent has no records, so an absent node counts as forgotten.
    pub fn member_state(&self, id: NodeId) -> MemberState<'_> {
        match self.nodes.get(&id) {
            Some(node) if node.is_unknown() => MemberState::Unknown(node),
            Some(node) => MemberState::Member(node),
            None if self.removed.contains(&id) => MemberState::Removed,
            None => MemberState::Forgotten,
        }
    }
}

impl State {
    /// Returns the state of a node. No rule of `apply` may ask for it, because a manager may lack a record.
    pub fn member_state(&self, id: NodeId) -> MemberState<'_> {
        match (self.intent.member_state(id), self.absent.get(id)) {
            (MemberState::Forgotten, Some(record)) => MemberState::Absent(record),
            (state, _) => state,
        }
    }
}

/// A change of one node's membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transition {
    /// A new node has shown a join token. An ephemeral worker that it replaces expires.
    Join(AdmitNode),
    /// An ephemeral worker has been silent for its time. It may return.
    Expire(NodeId),
    /// An ephemeral worker has shown its ticket, and becomes a member again.
    Return {
        /// The worker, with the labels and the availability of its record.
        admission: AdmitNode,
        /// The drains of its backends.
        drains: Vec<BackendDrain>,
        /// What each project has on it.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        projects: BTreeMap<String, ProjectOnHost>,
    },
    /// A node that a recovery had missed has answered the manager's call, and becomes a member again.
    Recover {
        /// The node, with the labels and the availability of its record.
        node: Node,
        /// The drains of its backends.
        drains: Vec<BackendDrain>,
        /// What each project has on it.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        projects: BTreeMap<String, ProjectOnHost>,
    },
    /// A worker becomes a manager. It is no longer ephemeral, also after a later demotion.
    Promote(NodeId),
    /// A user removes a node for good.
    Remove {
        /// The node.
        id: NodeId,
        /// Removes the node even if it is a manager.
        force: bool,
    },
    /// A node leaves for good, at its own request.
    Leave(NodeId),
}

impl From<Transition> for Command {
    fn from(transition: Transition) -> Self {
        Self::Membership(Box::new(transition))
    }
}

impl Transition {
    /// Returns the member that this transition takes out of the cluster.
    pub const fn leaving(&self) -> Option<NodeId> {
        match self {
            Self::Join(admission) | Self::Return { admission, .. } => admission.replaces,
            Self::Expire(id) | Self::Remove { id, .. } | Self::Leave(id) => Some(*id),
            Self::Recover { .. } | Self::Promote(_) => None,
        }
    }

    /// Returns the steps that take `intent` through this transition. They are a rule of level 7, and so never change.
    pub(in crate::cluster) fn steps(&self, intent: &Intent) -> Vec<Command> {
        use MemberState::{Member, Unknown};
        let is_ephemeral = |id| intent.nodes.get(&id).is_some_and(|node| node.ephemeral.is_some());
        let mut steps = match (self, intent.member_state(self.subject())) {
            (Self::Join(admission), _) | (Self::Return { admission, .. }, Member(_) | Unknown(_)) => {
                vec![Command::AdmitNode(admission.clone())]
            }
            (Self::Return { admission, drains, .. }, _) => {
                readmit(intent, &admission.node, drains, Command::AdmitNode(admission.clone()))
            }
            // `PutNode` would overwrite what a member has said of itself.
            (Self::Recover { .. }, Member(_) | Unknown(_)) => Vec::new(),
            (Self::Recover { node, drains, .. }, _) => {
                readmit(intent, node, drains, Command::PutNode(node.clone()))
            }
            (Self::Expire(id), _) if is_ephemeral(*id) => vec![Command::RemoveNode { id: *id, force: false }],
            (Self::Expire(_), _) => return Vec::new(),
            // The flag makes no difference to the removal of a worker, but tells it from an expiry.
            (Self::Remove { id, force }, _) => {
                vec![Command::RemoveNode { id: *id, force: *force || is_ephemeral(*id) }]
            }
            (Self::Leave(id), _) => vec![Command::RemoveNode { id: *id, force: true }],
            // Below level 8, the label would make the node ephemeral again after a demotion.
            (Self::Promote(node), Member(own) | Unknown(own))
                if own.labels.contains_key(Node::EPHEMERAL_LABEL) =>
            {
                let change =
                    NodeChange { labels_rm: vec![Node::EPHEMERAL_LABEL.to_owned()], ..NodeChange::default() };
                vec![
                    Command::SetRole { node: *node, manager: true },
                    Command::UpdateNode { node: *node, change, at: 0 },
                ]
            }
            (Self::Promote(node), _) => vec![Command::SetRole { node: *node, manager: true }],
        };
        if let Some(id) = self.leaving() {
            steps.extend(intent.drains_on(id).iter().map(BackendDrain::end));
            if is_ephemeral(id) && !matches!(self, Self::Remove { .. } | Self::Leave(_)) {
                steps.push(Command::ForgetNodes([id].into()));
            }
        }
        steps
    }

    /// Returns the rows that the table of projects gets after the steps, if the node is no member of `intent` yet.
    pub(super) fn returning_rows(
        &self,
        intent: &Intent,
    ) -> Option<(NodeId, &BTreeMap<String, ProjectOnHost>)> {
        let (Self::Return { projects, .. } | Self::Recover { projects, .. }) = self else { return None };
        (!intent.nodes.contains_key(&self.subject())).then_some((self.subject(), projects))
    }

    const fn subject(&self) -> NodeId {
        match self {
            Self::Join(admission) | Self::Return { admission, .. } => admission.node.id,
            Self::Recover { node, .. } => node.id,
            Self::Expire(id) | Self::Promote(id) | Self::Remove { id, .. } | Self::Leave(id) => *id,
        }
    }
}

/// Returns the steps around the command `entry`, which adds `node`. Below level 8, its rows of projects come in its labels, and the
/// last step moves them to the table.
fn readmit(intent: &Intent, node: &Node, drains: &[BackendDrain], entry: Command) -> Vec<Command> {
    let drains = drains.iter().filter(|drain| intent.services.contains_key(&drain.service));
    let mut steps: Vec<_> = drains.map(BackendDrain::begin).chain([entry]).collect();
    let change = NodeChange { labels_add: labels_of_table(node), ..NodeChange::default() };
    if intent.level() >= Level::SIXTH && !change.labels_add.is_empty() {
        steps.push(Command::UpdateNode { node: node.id, change, at: 0 });
    }
    steps
}
