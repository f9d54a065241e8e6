//! Who may read the socket of Docker's API. Labels contain secrets such as password hashes.
//!
//! Proxies run as any user, so the socket's mode cannot tell them from the host's users. The agent checks each client instead.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::Gid;
use overlayd_kernel::process::socket_peer::{groups, was_given_mount_of};
use tokio::net::unix::UCred;

/// Whether a client is root, is in Docker's group, or is a container that mounts the `socket` or its directory. Blocks.
pub(super) fn may_read(client: UCred, socket: &Path) -> bool {
    let docker = docker_group().map(Gid::as_raw);
    if client.uid() == 0 || Some(client.gid()) == docker {
        return true;
    }
    let Some(pid) = client.pid() else { return false };
    let Some(groups) = groups(pid, client.uid()) else { return false };
    let names = Vec::from_iter(socket.iter().rev().take(2));
    docker.is_some_and(|group| groups.contains(&group)) || was_given_mount_of(pid, &names).unwrap_or(false)
}

/// The group that may use the socket of root's Docker, and so has root's power anyway. A group's name alone does not prove that.
pub(crate) fn docker_group() -> Option<Gid> {
    let socket = std::fs::metadata(overlayd_docker::DOCKERD).ok()?;
    (socket.uid() == 0 && socket.mode() & 0o020 != 0).then(|| Gid::from_raw(socket.gid()))
}
