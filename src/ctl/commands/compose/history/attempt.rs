//! Remembers that an `up` has not succeeded, so that the `rollback` after it does not take a good release back.
//!
//! The cluster records that. Until the command has told it, an empty file on this machine stands in: the login may fail,
//! another command may have the lock, and a broken Compose file does not tell the project's name. The file's extension
//! is the id of a node, so it counts only for that node's cluster. While no node is known, it counts for all clusters.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_api::routes;
use overlay_deploy::compose::{Attempt, Fingerprint, SurveyedHost};

use crate::client::Client;
use crate::commands::compose::hosts::Host;
use crate::commands::compose::lock::ProjectLock;
use crate::error::Error;
use crate::ssh;

/// The lifetime of a local note, which does not learn of deployments from other machines.
const NOTE_LIFETIME: Duration = Duration::from_secs(3600);

/// Notes an `up` on this machine: for its project, or else for the working directory.
pub(in crate::commands::compose) fn note(project: Option<&str>, node: Option<NodeId>) {
    // Without that private directory, the login fails and says why.
    note_path(project).and_then(|path| fs::write(for_node(&path, node), "").ok());
}

/// Limits a note to the cluster of the agent, and returns the agent's node.
pub(in crate::commands::compose) fn narrow_note(client: &Client, project: Option<&str>) -> Option<NodeId> {
    let node = client.watchful().call(routes::STATUS.request()).ok()?.node;
    note_path(project).and_then(|path| fs::rename(&path, for_node(&path, node)).ok());
    node
}

/// Whether the last `up` has not succeeded.
pub(in crate::commands::compose) fn has_failed(manager: &Host, project: &str) -> Result<bool, Error> {
    let is_recent = |path: PathBuf| {
        let written = path.metadata().and_then(|metadata| metadata.modified());
        written.is_ok_and(|time| time.elapsed().unwrap_or_default() < NOTE_LIFETIME)
    };
    // Only what the managers know counts. After a restore, the hosts have other numbers.
    let hosts = manager.members()?.hosts(project);
    Ok(Attempt { project }.is_open(&hosts) || note_paths(project, &hosts).any(is_recent))
}

/// Tells the cluster that an `up` has begun. That must be repeated when the history gets a new number.
pub(in crate::commands::compose) fn record(lock: &ProjectLock) -> Result<(), Error> {
    set(lock, true)
}

/// Tells the cluster that the project runs its current release.
pub(in crate::commands::compose) fn clear(lock: &ProjectLock) -> Result<(), Error> {
    set(lock, false)
}

/// Removes this machine's notes, once the cluster knows as much.
pub(in crate::commands::compose) fn remove_notes(manager: &Host, project: &str) {
    let hosts = manager.members().map(|members| members.hosts(project)).unwrap_or_default();
    note_paths(project, &hosts).for_each(|path| drop(fs::remove_file(path)));
}

fn set(lock: &ProjectLock, is_open: bool) -> Result<(), Error> {
    let hosts = lock.manager().members()?.hosts(lock.project());
    let changes = Attempt { project: lock.project() }.changes(&hosts, is_open);
    changes.into_iter().try_for_each(|(host, change)| lock.change_host(&hosts[host], vec![change]).map(drop))
}

fn note_paths(project: &str, hosts: &[SurveyedHost]) -> impl Iterator<Item = PathBuf> {
    [Some(project), None].into_iter().filter_map(note_path).flat_map(move |path| {
        hosts.iter().map(|host| Some(host.node.id)).chain([None]).map(move |node| for_node(&path, node))
    })
}

fn for_node(path: &Path, node: Option<NodeId>) -> PathBuf {
    path.with_extension(node.map(|id| id.to_string()).unwrap_or_default())
}

fn note_path(project: Option<&str>) -> Option<PathBuf> {
    let subject = project.map(PathBuf::from).or_else(|| std::env::current_dir().ok())?;
    let mut sum = Fingerprint::default();
    sum.add(subject.as_os_str().as_bytes());
    Some(ssh::private_socket().ok()?.with_file_name(format!("up-{}", sum.finish())))
}
