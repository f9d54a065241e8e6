//! Ephemeral workers, which the managers remove after a time of silence.

use std::time::Duration;

use overlay_api::model::{Level, Node, NodeId, Seconds};
use overlay_api::text::{Hinted, list};

use super::absence::Absences;
use crate::cluster::facts::View;
use crate::cluster::intent::{Intent, ephemeral_timeout};
use crate::cluster::witnesses::is_supported_by;
use crate::config::Config;
use crate::projects::data_on;

/// Checks that a node can be ephemeral, with this value of the label.
///
/// # Errors
/// The reason why not.
pub fn check_ephemeral(intent: &Intent, is_manager: bool, timeout: &str) -> Result<(), Hinted> {
    let least = Config::MIN_EPHEMERAL_TIMEOUT;
    if !Seconds::from_stored(timeout).is_ok_and(|timeout| timeout >= least) {
        let cause =
            format!("the timeout of an ephemeral worker is a time of {least} or more, and not {timeout:?}");
        return Err(Hinted::new(cause, "give a time that is longer than a reboot, such as 5m"));
    }
    if is_manager {
        let hint = "make the node a worker: `overlayctl cluster join-token worker` prints the token for that";
        return Err(Hinted::new("a manager cannot be ephemeral", hint));
    }
    let older = intent.managers().filter(|node| !is_supported_by(&node.version));
    let older: Vec<_> = older.map(|node| &node.hostname).collect();
    if !older.is_empty() {
        let cause =
            format!("ephemeral workers need version 0.5.0 on all managers, also on {}", list(&older, 5));
        return Err(Hinted::new(cause, "upgrade them with `overlayctl node upgrade`"));
    }
    if intent.level() < Level::FOURTH {
        let cause =
            format!("ephemeral workers need a cluster of level 4, and this one has level {}", intent.level());
        return Err(Hinted::new(
            cause,
            "`overlayctl cluster update --image-labels use` on a manager raises the level",
        ));
    }
    Ok(())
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
        let may_be_cut_off = others().all(|node| view.is_dead(node.id))
            && others().any(|node| ephemeral_timeout(node).is_none());
        if may_be_cut_off {
            *self = Self::default();
            return Vec::new();
        }
        let ephemeral = others().filter(|node| ephemeral_timeout(node).is_some());
        self.silences.observe(ephemeral.map(|node| node.id).filter(|node| view.is_dead(*node)), now);
        others().filter(|node| self.is_due(intent, view, node.id)).collect()
    }

    /// Whether a node is an ephemeral worker that has been silent for its time, and has no project's data.
    pub fn is_due(&self, intent: &Intent, view: &View, node: NodeId) -> bool {
        let timeout = intent.nodes.get(&node).and_then(ephemeral_timeout);
        self.silences
            .length(node)
            .zip(timeout)
            .is_some_and(|(silence, timeout)| silence >= timeout.duration())
            && view.is_dead(node)
            && intent.level() >= Level::FOURTH
            && data_on(&intent.projects(), node).is_none()
    }

    /// Records that a worker has answered in another way.
    pub fn heard(&mut self, node: NodeId) {
        self.silences.end(node);
    }
}
