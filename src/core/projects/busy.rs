//! Tells all nodes that a command is changing a project. Only the managers know its lock, so the one that the command asks
//! stores a deadline. Times are in seconds since the Unix epoch.

use std::collections::BTreeMap;

use overlay_api::model::{Name, NodeId};
use overlay_api::{LockAction, LockRequest};

use super::HostProjects;
use crate::cluster::intent::{Command, Intent};

/// The seconds by which a deadline outlives a command that was killed.
const LEASE: u64 = 40;

/// The name of a project's lock.
pub fn lock_name(project: &str) -> Name {
    Name::fit(&format!("compose.{project}"))
}

/// Whether a command has the lock of a project.
pub fn is_busy(intent: &Intent, project: &str, now: u64) -> bool {
    let lock = lock_name(project);
    intent.managers().any(|node| seconds_left(intent.projects_on(node.id), lock.as_str(), now) > 0)
}

/// The change of the deadlines of the manager `node` after it has granted a request, if one is due.
pub fn after_request(intent: &Intent, node: NodeId, request: &LockRequest, now: u64) -> Option<Command> {
    let (manager, lock) = (intent.projects_on(node), request.name.as_str());
    let is_released = request.action == LockAction::Release;
    let has_ended = |other: &&str| seconds_left(manager, other, now) == 0 || is_released && *other == lock;
    let ended = manager.locks.keys().map(String::as_str).filter(has_ended);
    let mut deadlines: BTreeMap<_, _> = ended.map(|lock| (lock.to_owned(), None)).collect();
    if !is_released && seconds_left(manager, lock, now) < LEASE / 2 {
        deadlines.insert(lock.to_owned(), Some(now + LEASE));
    }
    (!deadlines.is_empty()).then_some(Command::SetLockDeadlines { node, deadlines })
}

/// A deadline far ahead is from a wrong clock, and must not hide faults until then.
fn seconds_left(manager: &HostProjects, lock: &str, now: u64) -> u64 {
    let left = manager.locks.get(lock).and_then(|deadline| deadline.checked_sub(now));
    left.filter(|left| *left <= 2 * LEASE).unwrap_or_default()
}
