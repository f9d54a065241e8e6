//! Checks regularly whether a majority of the managers answers.

use std::time::Duration;

use overlayd_kernel::clock::unix_seconds;
use tokio::sync::watch;
use tokio::time::timeout;

use super::role::ManagerRole;
use crate::follower::Majority;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Publishes whether a majority answers, until the role ends for good. Each check is a read: only a leader that a
/// majority answers responds to it, and it waits for an election in progress.
pub(super) async fn monitor(role: ManagerRole, published: watch::Sender<Majority>) {
    let (mut status, mut since) = (role.status(), unix_seconds());
    while status.wait_for(|status| status.running).await.is_ok() {
        let majority = match role.read().await {
            Ok(_) => Majority::Answers,
            // The role has just ended, or this manager has not received the Raft group's members yet.
            Err(_) if !role.is_in_raft_group(role.node()) => Majority::Unknown,
            Err(error) => Majority::Lost { since, cause: error.to_string() },
        };
        if !majority.is_lost() {
            since = unix_seconds();
        }
        published.send_if_modified(|current| std::mem::replace(current, majority) != *current);
        if timeout(CHECK_INTERVAL, status.wait_for(|status| !status.running)).await.is_ok() {
            published.send_replace(Majority::Unknown);
            since = unix_seconds();
        }
    }
}
