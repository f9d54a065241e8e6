//! Measures for how long nodes have been away.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_api::model::NodeId;

/// The most time that counts between two observations. A leader that was frozen has observed nothing.
const MAX_STEP: Duration = Duration::from_secs(2);

/// For how long each node has been away without a break.
#[derive(Debug, Clone, Default)]
pub(super) struct Absences {
    observed_at: Duration,
    lengths: BTreeMap<NodeId, Duration>,
}

impl Absences {
    /// Records that exactly these nodes are away now.
    pub(super) fn observe(&mut self, absent: impl Iterator<Item = NodeId>, now: Duration) {
        let step = now.saturating_sub(std::mem::replace(&mut self.observed_at, now)).min(MAX_STEP);
        let longer = |node| (node, self.length(node).map_or(Duration::ZERO, |length| length + step));
        self.lengths = absent.map(longer).collect();
    }

    /// For how long a node has been away, if it is.
    pub(super) fn length(&self, node: NodeId) -> Option<Duration> {
        self.lengths.get(&node).copied()
    }

    /// Records a sign of life.
    pub(super) fn end(&mut self, node: NodeId) {
        self.lengths.remove(&node);
    }
}
