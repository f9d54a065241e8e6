//! The state machine of a node's membership.
//!
//! | state | is stored as | is left by |
//! |---|---|---|
//! | member | an entry in [`Intent::nodes`] | `Expire`, `Remove`, or the `Join` or `Return` of another node at its address |
//! | unknown member | the same, with [`Node::UNKNOWN_LABEL`] | the same, or the removal of that label, which confirms the node |
//! | absent | an [`AbsentNode`], which only the managers have | `Return` or `Recover`, as the member that it was; or the record's loss |
//! | removed | its id in [`Intent::removed`] | nothing, until its certificates have expired |
//! | forgotten | nothing | `Return` or `Recover`, as an unknown member |
//!
//! Each [`Transition`] is defined by its steps, which are commands of lower levels. From level 7 on, they are one entry of the log.
//! Below it, they are proposed one by one, and the leader [completes](State::unfinished_steps) what was interrupted. So the steps
//! are in an order in which none opens anything. [`crate::membership`] decides when a transition is due.

mod absent;
mod labels;

use overlay_api::model::{Labels, Level, Node, NodeId};
use serde::{Deserialize, Serialize};

pub(super) use self::absent::RecordChange;
pub use self::absent::{AbsentNode, AbsentNodes};
pub use self::labels::{EPHEMERAL_LABEL, WITNESSES_LABEL, ephemeral_timeout, mark_unknown, user_labels};
use super::{AdmitNode, BackendDrain, Command, Intent, NodeChange, State};
use crate::cluster::projects::compat::is_of_table;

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
    },
    /// A node that a recovery had missed has answered the manager's call, and becomes a member again.
    Recover {
        /// The node, with the labels and the availability of its record.
        node: Node,
        /// The drains of its backends.
        drains: Vec<BackendDrain>,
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
}

impl Transition {
    /// Returns the commands to propose, in this order. They need no higher level than ephemeral workers do.
    pub fn commands(self, intent: &Intent) -> Vec<Command> {
        let steps = self.steps(intent);
        // The leader must see a manager's removal, because it takes that manager out of the Raft group first.
        let removes_manager = self.leaving().is_some_and(|id| intent.is_manager(id));
        if intent.level() >= Level::SEVENTH && steps.len() > 1 && !removes_manager {
            vec![Command::Membership(Box::new(self))]
        } else {
            steps
        }
    }

    /// Returns the member that this transition takes out of the cluster.
    pub const fn leaving(&self) -> Option<NodeId> {
        match self {
            Self::Join(admission) | Self::Return { admission, .. } => admission.replaces,
            Self::Expire(id) | Self::Remove { id, .. } => Some(*id),
            Self::Recover { .. } | Self::Promote(_) => None,
        }
    }

    /// Returns the steps that take `intent` through this transition. They are a rule of level 7, and so never change.
    pub(super) fn steps(&self, intent: &Intent) -> Vec<Command> {
        let is_ephemeral = |id| intent.nodes.get(&id).and_then(ephemeral_timeout).is_some();
        let mut steps = match self {
            Self::Join(admission) => vec![Command::AdmitNode(admission.clone())],
            Self::Return { admission, drains } => {
                readmit(intent, &admission.node, drains, Command::AdmitNode(admission.clone()))
            }
            // `PutNode` would overwrite what a member has said of itself.
            Self::Recover { node, .. } if intent.nodes.contains_key(&node.id) => Vec::new(),
            Self::Recover { node, drains } => readmit(intent, node, drains, Command::PutNode(node.clone())),
            Self::Expire(id) if !is_ephemeral(*id) => return Vec::new(),
            Self::Expire(id) => vec![Command::RemoveNode { id: *id, force: false }],
            // The flag makes no difference to the removal of a worker, but tells it from an expiry.
            Self::Remove { id, force } => {
                vec![Command::RemoveNode { id: *id, force: *force || is_ephemeral(*id) }]
            }
            Self::Promote(node) => {
                let change =
                    NodeChange { labels_rm: vec![EPHEMERAL_LABEL.to_owned()], ..NodeChange::default() };
                let mut steps = vec![Command::SetRole { node: *node, manager: true }];
                if intent.nodes.get(node).is_some_and(|node| node.labels.contains_key(EPHEMERAL_LABEL)) {
                    steps.push(Command::UpdateNode { node: *node, change, at: 0 });
                }
                steps
            }
        };
        if let Some(id) = self.leaving() {
            steps.extend(intent.drains_on(id).iter().map(BackendDrain::end));
            if is_ephemeral(id) && !matches!(self, Self::Remove { .. }) {
                steps.push(Command::ForgetNodes([id].into()));
            }
        }
        steps
    }
}

/// Returns the steps around the command `entry`, which adds `node`. The drains come first, so that no backend gets clients.
fn readmit(intent: &Intent, node: &Node, drains: &[BackendDrain], entry: Command) -> Vec<Command> {
    if intent.nodes.contains_key(&node.id) {
        return vec![entry];
    }
    let drains = drains.iter().filter(|drain| intent.services.contains_key(&drain.service));
    drains.map(BackendDrain::begin).chain([entry]).chain(move_projects_to_table(intent, node)).collect()
}

/// Returns the command that moves the rows of projects out of a node's labels, if the level has a table for them.
fn move_projects_to_table(intent: &Intent, node: &Node) -> Option<Command> {
    let rows = node.labels.iter().filter(|(key, _)| intent.level() >= Level::SIXTH && is_of_table(key));
    let labels_add: Labels = rows.map(|(key, value)| (key.clone(), value.clone())).collect();
    let change = NodeChange { labels_add, ..NodeChange::default() };
    (change != NodeChange::default()).then_some(Command::UpdateNode { node: node.id, change, at: 0 })
}

impl State {
    /// Returns the steps that are missing of the transitions which were interrupted below level 7.
    pub fn unfinished_steps(&self) -> Vec<Command> {
        let Self { intent, absent, .. } = self;
        let mut steps = Vec::new();
        for id in &intent.removed {
            if let Some(record) = absent.get(*id).filter(|record| record.has_expired) {
                let drains =
                    record.drains.iter().filter(|drain| intent.services.contains_key(&drain.service));
                steps.extend(drains.map(BackendDrain::end));
                steps.push(Command::ForgetNodes([*id].into()));
            }
        }
        steps.extend(intent.nodes.values().filter_map(|node| move_projects_to_table(intent, node)));
        // Nobody has asked for these steps, so they must not raise the level.
        steps.retain(|step| step.level() <= intent.level());
        steps
    }
}
