//! Promotion, demotion and removal of managers. The cluster accepts commands afterwards, whichever manager led it.

use super::several_managers::{Member, three_managers};
use super::*;
use crate::follower::testing::unique;

async fn set_role(log: &Follower, node: NodeId, manager: bool) {
    log.propose(Command::SetRole { node, manager }).await.unwrap();
}

/// Waits until exactly these managers vote, according to `log`.
async fn wait_for_voters(log: &Follower, managers: &[NodeId]) {
    let managers = managers.iter().copied().collect::<BTreeSet<_>>();
    let reached = async {
        loop {
            if log.read().await.is_ok_and(|group| group.voters.keys().eq(&managers)) {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    timeout(Duration::from_secs(30), reached).await.expect("other managers vote, or there is no majority");
}

async fn assert_accepts_commands(log: &Follower) {
    let name = format!("net{}", unique());
    log.propose(network(&name)).await.unwrap();
    assert!(has_network(&log.watch().borrow(), &name));
}

#[tokio::test]
async fn the_only_manager_is_replaced_by_another_node_and_back_repeatedly() {
    let first = Manager::start().await;
    let second = Member::join(&first).await;
    let (here, there) = ((&first.log, first.cluster.identity.node), (&second.log, second.id()));
    for _ in 0..3 {
        for [from, to] in [[&here, &there], [&there, &here]] {
            set_role(from.0, to.1, true).await;
            wait_for_voters(to.0, &[from.1, to.1]).await;
            set_role(from.0, from.1, false).await;
            wait_for_voters(from.0, &[to.1]).await;
            assert_accepts_commands(to.0).await;
        }
    }
}

/// Starts two managers, of which the first is the leader.
async fn two_managers() -> (Manager, Member) {
    let first = Manager::start().await;
    let second = Member::join(&first).await;
    set_role(&first.log, second.id(), true).await;
    wait_for_voters(&first.log, &[first.cluster.identity.node, second.id()]).await;
    (first, second)
}

#[tokio::test]
async fn after_the_leader_of_two_managers_is_removed_the_other_votes_alone() {
    let (first, second) = two_managers().await;
    let id = first.cluster.identity.node;
    second.log.propose(Command::RemoveNode { id, force: true }).await.unwrap();
    wait_for_voters(&second.log, &[second.id()]).await;
    assert_accepts_commands(&second.log).await;
    wait_until(first.log.status(), |link| link.excluded == Some(Exclusion::Removed)).await;
}

#[tokio::test]
async fn the_leader_of_two_managers_can_remove_itself() {
    let (first, second) = two_managers().await;
    let id = first.cluster.identity.node;
    first.log.propose(Command::RemoveNode { id, force: true }).await.unwrap();
    wait_for_voters(&second.log, &[second.id()]).await;
    assert_accepts_commands(&second.log).await;
}

#[tokio::test]
async fn the_leader_of_two_managers_can_remove_the_other() {
    let (first, second) = two_managers().await;
    first.log.propose(Command::RemoveNode { id: second.id(), force: true }).await.unwrap();
    wait_for_voters(&first.log, &[first.cluster.identity.node]).await;
    assert_accepts_commands(&first.log).await;
}

#[tokio::test]
async fn after_the_leader_of_three_managers_is_removed_the_other_two_vote() {
    let (first, second, third) = three_managers().await;
    let id = first.cluster.identity.node;
    third.log.propose(Command::RemoveNode { id, force: true }).await.unwrap();
    wait_for_voters(&second.log, &[second.id(), third.id()]).await;
    assert_accepts_commands(&third.log).await;
}

#[tokio::test]
async fn the_last_manager_cannot_be_removed() {
    let first = Manager::start().await;
    let id = first.cluster.identity.node;
    let error = first.log.propose(Command::RemoveNode { id, force: true }).await.unwrap_err();
    assert!(matches!(error, ProposeError::Refused(_)), "{error}");
    assert_accepts_commands(&first.log).await;
}
