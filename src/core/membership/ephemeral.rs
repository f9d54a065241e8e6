//! Ephemeral workers, which the managers remove after a time of silence.

use std::time::Duration;

use overlay_api::NodeUpdate;
use overlay_api::model::{NodeId, Seconds};
use overlay_api::text::Hinted;

use super::absence::Absences;
use crate::cluster::facts::View;
use crate::cluster::intent::{Intent, NodeChange, NodeSetting};
use crate::cluster::model::Node;
use crate::config::Config;
use crate::projects::data_on;

/// Turns a user's update of a node into its change. The labels that stand for fields become settings.
///
/// # Errors
/// The node cannot be ephemeral with this timeout.
pub fn node_change(node: &Node, update: NodeUpdate) -> Result<NodeChange, Hinted> {
    let NodeUpdate { availability, mut labels_rm, mut labels_add } = update;
    let mut take = |key: &str| {
        let is_removed = labels_rm.extract_if(.., |other| other == key).count() > 0;
        labels_add.remove(key).map(Some).or(is_removed.then_some(None))
    };
    let mut settings = Vec::from_iter(take(Node::UNKNOWN_LABEL).map(NodeSetting::Unknown));
    if let Some(text) = take(Node::EPHEMERAL_LABEL) {
        settings.push(NodeSetting::Ephemeral(text.map(|text| parse_timeout(node, &text)).transpose()?));
    }
    Ok(NodeChange { availability, labels_rm, labels_add, settings })
}

/// Reads the timeout with which a node is to be ephemeral.
pub(super) fn parse_timeout(node: &Node, text: &str) -> Result<Seconds, Hinted> {
    let least = Config::MIN_EPHEMERAL_TIMEOUT;
    let Some(timeout) = text.trim().parse::<Seconds>().ok().filter(|timeout| *timeout >= least) else {
        let cause =
            format!("the timeout of an ephemeral worker is a time of {least} or more, and not {text:?}");
        return Err(Hinted::new(cause, "give a time that is longer than a reboot, such as 5m"));
    };
    if node.manager {
        let hint = "make the node a worker: `overlayctl cluster join-token worker` prints the token for that";
        return Err(Hinted::new("a manager cannot be ephemeral", hint));
    }
    Ok(timeout)
}

/// What a leader has observed of the silence of ephemeral workers.
#[derive(Debug, Clone, Default)]
pub struct Expiry {
    silences: Absences,
}

impl Expiry {
    /// Returns the workers whose time is over. The leader `me` calls it each second, with a settled view.
    pub fn step<'a>(&mut self, me: NodeId, intent: &'a Intent, view: &View, now: Duration) -> Vec<&'a Node> {
        let others = || intent.nodes.values().filter(|node| node.id != me);
        let may_be_cut_off =
            others().all(|node| view.is_dead(node.id)) && others().any(|node| node.ephemeral.is_none());
        if may_be_cut_off {
            *self = Self::default();
            return Vec::new();
        }
        let ephemeral = others().filter(|node| node.ephemeral.is_some());
        self.silences.observe(ephemeral.map(|node| node.id).filter(|node| view.is_dead(*node)), now);
        others().filter(|node| self.is_due(intent, view, node.id)).collect()
    }

    /// Whether a node is an ephemeral worker that has been silent for its time, and has no project's data.
    pub fn is_due(&self, intent: &Intent, view: &View, node: NodeId) -> bool {
        let timeout = intent.nodes.get(&node).and_then(|node| node.ephemeral);
        self.silences
            .length(node)
            .zip(timeout)
            .is_some_and(|(silence, timeout)| silence >= timeout.duration())
            && view.is_dead(node)
            && data_on(&intent.projects(), node).is_none()
    }

    /// Records that a worker has answered in another way.
    pub fn heard(&mut self, node: NodeId) {
        self.silences.end(node);
    }
}
