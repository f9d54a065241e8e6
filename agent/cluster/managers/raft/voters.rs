//! Changes the members of the Raft group, so that the managers in the intent are the ones that vote.
//!
//! A new manager first receives the log as a learner, and votes once it has caught up. Until then, no majority depends
//! on it. The leader makes one change at a time, and waits until the group has committed it.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::{ChangeMembers, EmptyNode};
use overlay_api::model::NodeId;
use tokio::time::{sleep, timeout};

use super::role::{ManagerRole, Metrics, RunningRaft};

/// The pause after each change, successful or not.
const PAUSE_BETWEEN_CHANGES: Duration = Duration::from_secs(1);
/// How long one change may take. A new manager that has not caught up by then is tried again after other changes.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// A change of the group's members.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Change {
    /// Adds a manager as a learner, which receives the log.
    AddLearner(NodeId),
    /// Lets a learner vote.
    AddVoter(NodeId),
    /// Removes a manager.
    Remove(NodeId),
    /// Completes a change that an earlier leader left in the joint state, in which both the old and the new voters need
    /// a majority.
    LeaveJointState,
}

/// The desired and the current members of the group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct GroupMembers {
    desired: BTreeSet<NodeId>,
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    /// Whether a change is in the joint state.
    joint: bool,
}

impl GroupMembers {
    fn current(running: &RunningRaft) -> Self {
        let metrics = running.raft.metrics().borrow().clone();
        let membership = metrics.membership_config.membership();
        Self {
            desired: running.intent.borrow().managers().map(|node| node.id).collect(),
            voters: membership.voter_ids().collect(),
            learners: membership.learner_ids().collect(),
            joint: membership.get_joint_config().len() > 1,
        }
    }

    /// The next change, which `me`, the leader, has to make. Managers are added before others are removed, so that
    /// there are never fewer than necessary. The leader removes itself last, because it does not lead afterwards.
    fn next_change(&self, me: NodeId, is_reachable: impl Fn(NodeId) -> bool) -> Option<Change> {
        // A leader that has removed itself still leads for a moment, in which the library refuses any change.
        if !self.voters.contains(&me) {
            return None;
        }
        let learner = self.learners.iter().find(|id| self.desired.contains(id) && is_reachable(**id));
        if let Some(learner) = learner {
            return Some(Change::AddVoter(*learner));
        }
        let is_listed = |id: &&NodeId| self.voters.contains(id) || self.learners.contains(id);
        if let Some(new) = self.desired.iter().find(|id| !is_listed(id)) {
            return Some(Change::AddLearner(*new));
        }
        let mut superfluous: Vec<NodeId> =
            self.voters.union(&self.learners).filter(|id| !self.desired.contains(id)).copied().collect();
        superfluous.sort_by_key(|id| (*id == me, *id));
        superfluous.first().copied().map(Change::Remove).or(self.joint.then_some(Change::LeaveJointState))
    }
}

/// Makes the managers in the intent the voters of the group, for as long as this manager is the leader.
pub(super) async fn keep_in_sync(role: ManagerRole) {
    let Ok(running) = role.running() else { return };
    let me = role.node();
    let (mut metrics, mut intent) = (running.raft.metrics(), running.intent.clone());
    loop {
        metrics.mark_unchanged();
        intent.mark_unchanged();
        let change =
            GroupMembers::current(&running).next_change(me, |id| running.connections.is_reachable(id));
        let Some(change) = change else {
            tokio::select! {
                _ = metrics.changed() => continue,
                changed = intent.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
            }
        };
        match timeout(CHANGE_TIMEOUT, make(&running, &change)).await {
            Ok(Ok(())) => tracing::info!(?change, "changed the members of the Raft group"),
            Ok(Err(cause)) => {
                tracing::warn!(?change, cause, "cannot change the members of the Raft group yet");
            }
            Err(_) => tracing::warn!(?change, "the members of the Raft group did not change in time"),
        }
        sleep(PAUSE_BETWEEN_CHANGES).await;
    }
}

async fn make(running: &RunningRaft, change: &Change) -> Result<(), String> {
    let raft = &running.raft;
    let made = match change {
        Change::AddLearner(node) => {
            update_snapshot(running).await?;
            raft.add_learner(*node, EmptyNode {}, true).await
        }
        Change::AddVoter(node) => {
            raft.change_membership(ChangeMembers::AddVoterIds([*node].into()), false).await
        }
        Change::Remove(node) if GroupMembers::current(running).voters.contains(node) => {
            raft.change_membership(ChangeMembers::RemoveVoters([*node].into()), false).await
        }
        Change::Remove(node) => {
            raft.change_membership(ChangeMembers::RemoveNodes([*node].into()), false).await
        }
        Change::LeaveJointState => {
            raft.change_membership(ChangeMembers::AddVoterIds(BTreeSet::new()), false).await
        }
    };
    made.map(drop).map_err(|error| error.to_string())
}

/// Makes sure that the last snapshot contains the current members of the group. A new manager starts from it. If an old
/// snapshot named the new manager as the only member, as it may once have been, it would become a leader at once.
async fn update_snapshot(running: &RunningRaft) -> Result<(), String> {
    let is_current = |metrics: &Metrics| metrics.snapshot >= *metrics.membership_config.log_id();
    let mut metrics = running.raft.metrics();
    if !is_current(&metrics.borrow()) {
        running.raft.trigger().snapshot().await.map_err(|error| error.to_string())?;
    }
    metrics.wait_for(is_current).await.map(drop).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(numbers: &[u8]) -> BTreeSet<NodeId> {
        numbers.iter().map(|number| NodeId::from_bytes([*number; 16])).collect()
    }

    fn id(number: u8) -> NodeId {
        NodeId::from_bytes([number; 16])
    }

    fn members(desired: &[u8], voters: &[u8], learners: &[u8]) -> GroupMembers {
        GroupMembers { desired: ids(desired), voters: ids(voters), learners: ids(learners), joint: false }
    }

    #[test]
    fn a_new_manager_catches_up_before_it_votes() {
        let next = |members: GroupMembers| members.next_change(id(1), |_| true);
        assert_eq!(next(members(&[1, 2], &[1], &[])), Some(Change::AddLearner(id(2))));
        assert_eq!(next(members(&[1, 2], &[1], &[2])), Some(Change::AddVoter(id(2))));
        assert_eq!(next(members(&[1, 2], &[1, 2], &[])), None);
        assert_eq!(next(members(&[1, 2, 3], &[1], &[2])), Some(Change::AddVoter(id(2))), "one at a time");
    }

    #[test]
    fn an_unreachable_learner_does_not_vote_and_delays_no_other_change() {
        let is_reachable = |node| node != id(2);
        assert_eq!(
            members(&[1, 2, 3], &[1], &[2]).next_change(id(1), is_reachable),
            Some(Change::AddLearner(id(3)))
        );
        assert_eq!(members(&[1, 2], &[1], &[2]).next_change(id(1), is_reachable), None);
    }

    #[test]
    fn a_change_that_an_earlier_leader_left_in_the_joint_state_is_completed() {
        let next =
            |members: GroupMembers| GroupMembers { joint: true, ..members }.next_change(id(1), |_| true);
        assert_eq!(next(members(&[1, 2], &[1, 2], &[])), Some(Change::LeaveJointState));
        let removal = next(members(&[1], &[1, 2], &[]));
        assert_eq!(removal, Some(Change::Remove(id(2))), "the removal also completes the other change");
    }

    #[test]
    fn the_leader_removes_itself_last() {
        let next = |members: GroupMembers| members.next_change(id(1), |_| true);
        assert_eq!(next(members(&[3], &[1, 2, 3], &[])), Some(Change::Remove(id(2))));
        assert_eq!(next(members(&[3], &[1, 3], &[])), Some(Change::Remove(id(1))));
        assert_eq!(next(members(&[2, 3], &[3], &[])), None, "the next leader makes the other changes");
        assert_eq!(next(members(&[3, 4], &[1, 3], &[])), Some(Change::AddLearner(id(4))));
        assert_eq!(next(members(&[1], &[1], &[2])), Some(Change::Remove(id(2))));
    }
}
