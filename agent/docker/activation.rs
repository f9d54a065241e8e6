//! Tells whether a connection to Docker's socket would start Docker.
//!
//! With `docker.socket`, systemd holds the socket and starts Docker for any client, even for one that connects while Docker is
//! stopping. The driver asks Docker every second, so nobody could stop Docker. dockerd closes its copy of the socket as soon as it
//! begins to stop.

use std::fs;
use std::path::{Path, PathBuf};

/// The files that name dockerd's process, below the host's root. Users may move either one.
const PROCESS_LISTS: [&str; 2] = ["run/docker.pid", "sys/fs/cgroup/system.slice/docker.service/cgroup.procs"];

/// The flags of a listening socket in `/proc/net/unix`.
const LISTENING: &str = "00010000";

/// Whether systemd listens on the socket with this path, and dockerd does not.
pub(crate) fn would_start_docker(socket: &str) -> bool {
    let sockets = fs::read_to_string("/proc/net/unix").unwrap_or_default();
    let Some(listener) = listener(&sockets, socket) else { return false };
    let read = |list| fs::read_to_string(Path::new("/proc/1/root").join(list)).unwrap_or_default();
    let docker_has_it = |list| read(list).split_whitespace().any(|process| has_open(process, &listener));
    !PROCESS_LISTS.into_iter().any(docker_has_it) && has_open("1", &listener)
}

/// Finds the listening socket in the text of `/proc/net/unix`, and returns its name among a process's descriptors.
fn listener(sockets: &str, path: &str) -> Option<PathBuf> {
    sockets.lines().find_map(|line| match Vec::from_iter(line.split_whitespace())[..] {
        // The path may begin with /var.
        [_, _, _, LISTENING, _, _, inode, bound] if bound.strip_prefix("/var").unwrap_or(bound) == path => {
            Some(format!("socket:[{inode}]").into())
        }
        _ => None,
    })
}

fn has_open(process: &str, file: &Path) -> bool {
    let mut descriptors = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
    descriptors.any(|descriptor| fs::read_link(descriptor.path()).is_ok_and(|target| target == file))
}
