//! Decides when a manager may start an election, and when the leader steps down.
//!
//! Raft needs only connections from the leader, but commands need connections to it. So the managers probe each other, and
//! prefer a leader with the most *links*: managers to which and from which a new connection can be opened. The probes are
//! also a pre-vote. They only delay elections and end terms, so Raft's safety never depends on them.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_api::model::NodeId;
use serde::{Deserialize, Serialize};

/// How long a candidate leaves the election to one with more links, whose log may be too old to win.
const DEFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long another manager must have more links before a leader without links to a majority steps down.
const SHORT_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// How long another manager must have more links before a leader with links to a majority steps down. It outlasts the time in which the
/// managers notice a failure one after the other.
const LONG_GRACE_PERIOD: Duration = Duration::from_secs(6);
/// How long only others must have a leader before a manager stops waiting for it.
const LEFT_OUT_TIMEOUT: Duration = Duration::from_secs(3);

/// A manager's answer to a probe.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeAnswer {
    /// Whether it hears a leader, or leads a majority itself.
    pub has_leader: bool,
    /// Whether it can open a connection to the manager that asks.
    pub reaches_you: bool,
    /// The number of its links, itself included.
    pub links: usize,
}

/// The result of a probe that was answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Probe {
    /// What the manager has said.
    pub answer: ProbeAnswer,
    /// Whether the manager accepts new connections. A firewall may let only established ones pass.
    pub is_open: bool,
}

impl Probe {
    const fn is_link(&self) -> bool {
        self.is_open && self.answer.reaches_you
    }
}

/// What a manager does until its next decision.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LeadDecision {
    /// Whether it may start elections.
    pub may_campaign: bool,
    /// Whether it ends its term as the leader.
    pub steps_down: bool,
    /// Whether the others have a leader that does not reach it.
    pub is_left_out: bool,
    /// The managers that it probes.
    pub targets: BTreeSet<NodeId>,
    /// Whether an election may depend on the next probes.
    pub is_urgent: bool,
}

/// What one manager knows of the others.
#[derive(Debug, Default)]
pub struct Leadership {
    /// The managers that have answered their last probe.
    pub probes: BTreeMap<NodeId, Probe>,
    /// The leader at the last decision, if it had all links.
    best_leader: Option<NodeId>,
    electable_since: Option<Duration>,
    outranked_since: Option<Duration>,
    left_out_since: Option<Duration>,
}

impl Leadership {
    /// The number of this manager's links, itself included.
    pub fn links(&self) -> usize {
        1 + self.probes.values().filter(|probe| probe.is_link()).count()
    }

    /// Decides for the manager `me`, which hears `leader`. While the voters change, `configs` has the old and the new ones.
    pub fn decide(
        &mut self,
        me: NodeId,
        leader: Option<NodeId>,
        configs: &[BTreeSet<NodeId>],
        now: Duration,
    ) -> LeadDecision {
        let mut targets: BTreeSet<NodeId> = configs.iter().flatten().copied().collect();
        let voters = targets.len();
        if !targets.remove(&me) || targets.is_empty() {
            *self = Self::default();
            return LeadDecision { may_campaign: voters == 1, ..LeadDecision::default() };
        }
        // Nobody can outrank a leader that has all links, so its followers need not probe each other.
        let follows_the_best = leader
            .and_then(|leader| self.probes.get(&leader))
            .is_some_and(|probe| probe.is_link() && probe.answer.links >= voters);
        // Such a leader does not step down. If it falls silent, it has failed, and its link must not count until a probe times out.
        let best = if follows_the_best { leader } else { None };
        if let (Some(failed), None) = (std::mem::replace(&mut self.best_leader, best), leader) {
            self.probes.remove(&failed);
        }
        targets.retain(|id| !follows_the_best || Some(*id) == leader);
        self.probes.retain(|id, _| targets.contains(id));

        let would_vote =
            |id: &&NodeId| **id == me || self.probes.get(id).is_some_and(|probe| !probe.answer.has_leader);
        let is_electable = leader.is_none()
            && configs.iter().all(|config| config.iter().filter(would_vote).count() > config.len() / 2);
        let mut answers = self.probes.values().map(|probe| &probe.answer);
        let is_outranked = answers.any(|answer| answer.links > self.links().max(voters / 2));
        let should_yield = is_outranked && leader == Some(me);
        let lacks_links = !follows_the_best && self.links() <= voters / 2;
        let grace_period = if lacks_links { SHORT_GRACE_PERIOD } else { LONG_GRACE_PERIOD };
        let is_left_out = leader.is_none() && self.probes.values().any(|probe| probe.answer.has_leader);
        let has_deferred = lasted(&mut self.electable_since, is_electable, now) >= DEFER_TIMEOUT;
        LeadDecision {
            may_campaign: is_electable && (!is_outranked || has_deferred),
            steps_down: lasted(&mut self.outranked_since, should_yield, now) >= grace_period,
            is_left_out: lasted(&mut self.left_out_since, is_left_out, now) >= LEFT_OUT_TIMEOUT,
            targets,
            is_urgent: leader.is_none() || lacks_links || should_yield,
        }
    }
}

/// Returns for how long a condition has held without a break.
fn lasted(since: &mut Option<Duration>, holds: bool, now: Duration) -> Duration {
    *since = holds.then_some(since.unwrap_or(now));
    now.saturating_sub(since.unwrap_or(now))
}
