//! Tells all nodes that a command is changing a project. Only the managers know its lock, so the one that the command asks
//! keeps a label with a deadline. Times are in seconds since the Unix epoch.

use overlay_api::model::{Labels, Name};
use overlay_api::{LockAction, LockRequest};

use crate::cluster::intent::{Intent, NodeChange};

const PREFIX: &str = "overlay.busy.";

/// For so many seconds, the label outlives a command that was killed.
const LEASE: u64 = 40;

/// The name of a project's lock.
pub fn lock_name(project: &str) -> Name {
    Name::fit(&format!("compose.{project}"))
}

/// Whether a command has the lock of a project.
pub fn is_busy(intent: &Intent, project: &str, now: u64) -> bool {
    let key = format!("{PREFIX}{}", lock_name(project));
    intent.managers().any(|node| seconds_left(&node.labels, &key, now) > 0)
}

/// The change of a manager's labels after it has granted a request, if one is due.
pub fn after_request(labels: &Labels, request: &LockRequest, now: u64) -> Option<NodeChange> {
    let key = format!("{PREFIX}{}", request.name);
    let is_released = request.action == LockAction::Release;
    let has_ended = |it: &&String| seconds_left(labels, it, now) == 0 || is_released && **it == key;
    let labels_rm = labels.keys().filter(|it| it.starts_with(PREFIX)).filter(has_ended).cloned().collect();
    let mut change = NodeChange { labels_rm, ..NodeChange::default() };
    if !is_released && seconds_left(labels, &key, now) < LEASE / 2 {
        change.labels_add.insert(key, (now + LEASE).to_string());
    }
    (change != NodeChange::default()).then_some(change)
}

/// A deadline far ahead is from a wrong clock, and must not hide faults until then.
fn seconds_left(labels: &Labels, key: &str, now: u64) -> u64 {
    let left = labels.get(key).and_then(|it| it.parse::<u64>().ok()?.checked_sub(now));
    left.filter(|left| *left <= 2 * LEASE).unwrap_or_default()
}
