//! Which nodes announce what they observe of a peer. Each announcement goes to all nodes, so the few that precede the peer in the
//! order of the ids are its *reporters*. Another node speaks only if it keeps disagreeing with them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use overlay_api::model::NodeId;

use super::{NodeFact, Path, View};

/// How many reporters a node has, if the cluster is large enough.
pub const REPORTERS: usize = 5;

/// The number of reporters that announce their paths to a dead node. That tells `doctor` since when it is dead.
const REPORTERS_OF_DEAD: usize = 2;

/// How long the reporters get to announce a failure that this node has just noticed.
const FAILURE_GRACE: Duration = Duration::from_secs(1);
/// How long this node may lag behind them when a peer returns, or is given up.
const RECOVERY_GRACE: Duration = Duration::from_secs(5);
/// How long they get to find a fault of a path. That takes two examinations.
const PATH_GRACE: Duration = Duration::from_secs(30);

/// The nodes that can report, in the order of their ids.
pub struct Reporters<'a> {
    view: &'a View,
    ring: Vec<(NodeId, &'a NodeFact)>,
}

impl<'a> Reporters<'a> {
    /// The attended nodes of a view.
    pub fn new(view: &'a View) -> Self {
        Self { view, ring: view.nodes().filter(|(node, _)| view.is_attended(*node)).collect() }
    }

    /// The reporters of a node with their facts, the nearest first.
    pub fn of(&self, subject: NodeId) -> impl Iterator<Item = (NodeId, &'a NodeFact)> {
        let (before, after) = self.ring.split_at(self.ring.partition_point(|(node, _)| *node < subject));
        after.iter().chain(before).rev().copied().filter(move |(node, _)| *node != subject).take(REPORTERS)
    }

    /// Whether `node` is a reporter of `subject`.
    pub fn reports_on(&self, node: NodeId, subject: NodeId) -> bool {
        self.of(subject).any(|(reporter, _)| reporter == node)
    }

    /// Whether most reporters of a node miss its data path. The nodes that agree with them do not say so.
    pub fn miss(&self, subject: NodeId) -> bool {
        self.most(subject, |fact| fact.unreached.contains_key(&subject))
    }

    /// Whether `node` can leave a faulty path to `subject` to the reporters.
    pub fn cover_path(&self, node: NodeId, subject: NodeId) -> bool {
        let has_fault = |fact: &NodeFact| fact.report.paths.iter().any(|path| path.to == subject);
        !self.reports_on(node, subject) && (self.view.is_dead(subject) || self.most(subject, has_fault))
    }

    /// Whether at least two reporters, and most of them, find a node lossy.
    pub fn find_lossy(&self, subject: NodeId) -> bool {
        let votes = self.of(subject).filter(|(_, fact)| fact.lossy.contains(&subject)).count();
        votes >= 2 && 2 * votes > self.of(subject).count()
    }

    fn most(&self, subject: NodeId, agrees: impl Fn(&NodeFact) -> bool) -> bool {
        2 * self.of(subject).filter(|(_, fact)| agrees(fact)).count() > self.of(subject).count()
    }
}

/// Keeps a node from announcing what the reporters announce for it.
#[derive(Debug, Default)]
pub struct Suppression {
    /// For each peer on which this node disagrees with the reporters: from when on it says so.
    unreached: BTreeMap<NodeId, Duration>,
    paths: BTreeMap<NodeId, Duration>,
    /// The peers that this node has missed, or given up, at the last call.
    missed: BTreeSet<NodeId>,
}

impl Suppression {
    /// Removes the observations from `fact` that the node `me` need not announce. `now` is a monotonic time.
    pub fn apply(&mut self, me: NodeId, reporters: &Reporters<'_>, fact: &mut NodeFact, now: Duration) {
        let view = reporters.view;
        let before = std::mem::take(self);
        self.missed = fact.unreached.keys().copied().chain(view.departed().map(|(node, _)| node)).collect();
        if !fact.unreached.is_empty() {
            fact.unreached.retain(|peer, _| {
                let grace = if before.missed.contains(peer) { RECOVERY_GRACE } else { FAILURE_GRACE };
                let due = before.unreached.get(peer).copied().unwrap_or(now + grace);
                reporters.reports_on(me, *peer)
                    || !reporters.miss(*peer) && *self.unreached.entry(*peer).or_insert(due) <= now
            });
        }
        fact.report.paths.retain(|&Path { to, .. }| {
            if view.is_dead(to) {
                return reporters.of(to).take(REPORTERS_OF_DEAD).any(|(node, _)| node == me);
            }
            let due = before.paths.get(&to).copied().unwrap_or(now + PATH_GRACE);
            reporters.reports_on(me, to)
                || !reporters.cover_path(me, to) && *self.paths.entry(to).or_insert(due) <= now
        });
    }

    /// The time until a disagreement has lasted long enough.
    pub fn next(&self, now: Duration) -> Option<Duration> {
        let all = self.unreached.values().chain(self.paths.values());
        all.filter(|due| **due > now).min().map(|due| *due - now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::facts::Presence;
    use crate::fixtures::{fact, node_id};

    fn view() -> View {
        let mut view = View::default();
        for n in 1..=20 {
            view.node_view_mut(node_id(n)).fact = Some(fact(n, 1500));
        }
        view
    }

    fn fact_of(view: &mut View, n: u8) -> &mut NodeFact {
        view.node_view_mut(node_id(n)).fact.as_mut().unwrap()
    }

    /// Whether a node that misses node 10 says so.
    fn speaks(state: &mut Suppression, n: u8, view: &View, second: u64) -> bool {
        let mut own = NodeFact { unreached: [(node_id(10), 0)].into(), ..fact(n, 1500) };
        state.apply(node_id(n), &Reporters::new(view), &mut own, Duration::from_secs(second));
        !own.unreached.is_empty()
    }

    #[test]
    fn the_nearest_attended_nodes_report() {
        let mut view = view();
        let speakers = |view: &View| {
            Vec::from_iter((1..=20).filter(|n| speaks(&mut Suppression::default(), *n, view, 0)))
        };
        assert_eq!(speakers(&view), [5, 6, 7, 8, 9]);
        (2..=7).for_each(|n| view.set_presence(node_id(n), Presence::Silent));
        assert_eq!(speakers(&view), [1, 8, 9, 19, 20]);
    }

    #[test]
    fn another_node_speaks_only_while_it_disagrees() {
        let (mut agreeing, mut state) = (view(), Suppression::default());
        (7..=9).for_each(|n| fact_of(&mut agreeing, n).unreached = [(node_id(10), 0)].into());
        assert!(!speaks(&mut state, 15, &view(), 0));
        assert_eq!(state.next(Duration::ZERO), Some(FAILURE_GRACE));
        assert!(speaks(&mut state, 15, &view(), 1));
        assert!(!speaks(&mut state, 15, &agreeing, 2));
        assert_eq!([3, 7, 8].map(|second| speaks(&mut state, 15, &view(), second)), [false, false, true]);
    }

    #[test]
    fn only_most_of_its_reporters_make_a_node_lossy() {
        let mut view = view();
        for (n, expected) in [(15, false), (16, false), (9, false), (8, false), (5, true)] {
            fact_of(&mut view, n).lossy.insert(node_id(10));
            view.find_lossy(node_id(1));
            assert_eq!(view.is_lossy(node_id(10)), expected, "with node {n}");
        }
        view.find_lossy(node_id(10));
        assert!(!view.is_lossy(node_id(10)), "its own clients reach its backends best");
    }
}
