//! The socket of Docker's API. Containers mount its folder, or the socket itself, and a mount stays with the inode. So the
//! agent never removes the folder, and systemd keeps the socket open from one run to the next.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use nix::unistd::Group;
use overlay_core::config::Config;
use overlayd_cluster::listen;
use overlayd_kernel::process::fd_store;

/// The socket's name in systemd's store.
const FD_NAME: &str = "docker-api";

/// Returns the socket of the previous run, or a new one.
pub(super) fn open(config: &Config) -> Result<tokio::net::UnixListener> {
    let path = config.docker_api_path();
    let kept = fd_store::get(FD_NAME)?.map(UnixListener::from).filter(|listener| is_at(listener, &path));
    let listener = kept.map_or_else(|| bind(&path), Ok)?;
    allow(&path, config.docker_api_group.as_deref())?;
    fd_store::put(FD_NAME, listener.as_fd()).context("cannot hand the socket to systemd")?;
    listener.set_nonblocking(true)?;
    Ok(tokio::net::UnixListener::from_std(listener)?)
}

/// The setting may have changed since the previous run, or somebody may have removed the file.
fn is_at(listener: &UnixListener, path: &Path) -> bool {
    listener.local_addr().is_ok_and(|address| address.as_pathname() == Some(path)) && is_socket(path)
}

fn is_socket(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|metadata| metadata.file_type().is_socket())
}

fn bind(path: &Path) -> Result<UnixListener> {
    if let Some(folder) = path.parent().filter(|folder| !folder.exists()) {
        fs::create_dir_all(folder).context("cannot make its directory")?;
        fs::set_permissions(folder, Permissions::from_mode(0o755))?;
    }
    // Docker makes an empty folder if a container mounts a file that does not exist.
    drop(fs::remove_dir(path));
    ensure!(listen::remove_unused_socket(path)?, "the path is in use");
    Ok(UnixListener::bind(path)?)
}

/// Lets root and the members of `group` connect, or everybody, whom [`super::access`] then checks.
fn allow(path: &Path, group: Option<&str>) -> Result<()> {
    let set_mode =
        |mode| fs::set_permissions(path, Permissions::from_mode(mode)).context("cannot set its mode");
    let Some(name) = group else { return set_mode(0o666) };
    let group = Group::from_name(name)?.with_context(|| format!("the group {name:?} does not exist"))?;
    std::os::unix::fs::chown(path, None, Some(group.gid.as_raw())).context("cannot set its group")?;
    set_mode(0o660)
}

/// Removes the socket after the agent has stopped. Returns whether its path is free now.
pub(crate) fn remove(config: &Config, keep_folder: bool) -> io::Result<bool> {
    let path = config.docker_api_path();
    if config.docker_api_socket.is_some() {
        return listen::remove_unused_socket(&path);
    }
    // Nobody else has a socket in this folder. It looks in use while systemd keeps it.
    if is_socket(&path) {
        fs::remove_file(&path)?;
    }
    if let Some(folder) = path.parent().filter(|_| !keep_folder) {
        // It stays if it has other files, or is a mount point.
        drop(fs::remove_dir(folder));
    }
    Ok(!path.exists())
}
