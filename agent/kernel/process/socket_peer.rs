//! What `/proc` says about the process at the other end of a Unix socket.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Returns the supplementary groups of the process with these credentials (`SO_PEERCRED`), unless it has ended, or runs as another user
/// by now, as after it has executed `sudo`.
pub fn groups(pid: i32, uid: u32) -> Option<Vec<u32>> {
    let status = read(pid, "status").ok()?;
    let numbers = |key: &str| -> Vec<u32> {
        let line = status.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
        line.split_whitespace().filter_map(|word| word.parse().ok()).collect()
    };
    // The second number is the effective user.
    (numbers("Uid:").get(1) == Some(&uid)).then(|| numbers("Groups:"))
}

/// Whether root has mounted a file or directory with one of these names for the process, as a runtime does for a container.
/// The host's own mounts do not count, and neither do those that any user can make in a user namespace.
///
/// # Errors
/// `/proc` cannot be read.
pub fn was_given_mount_of(pid: i32, names: &[&OsStr]) -> io::Result<bool> {
    let (own, of_host) = (read(pid, "mountinfo")?, read(1, "mountinfo")?);
    let is_named = |root: &str| Path::new(root).file_name().is_some_and(|name| names.contains(&name));
    let is_given = mounts(&own).any(|mount| is_named(mount.0) && mounts(&of_host).all(|it| it != mount));
    Ok(is_given && is_in_user_namespace_of_root(pid)?)
}

fn is_in_user_namespace_of_root(pid: i32) -> io::Result<bool> {
    let namespace = File::open(format!("/proc/{pid}/ns/user"))?;
    if namespace.metadata()?.ino() == fs::metadata("/proc/self/ns/user")?.ino() {
        return Ok(true);
    }
    let mut owner = libc::uid_t::MAX;
    // SAFETY: the request writes one `uid_t` (ioctl_nsfs(2)), and `owner` is one.
    let result = unsafe { libc::ioctl(namespace.as_raw_fd(), libc::NS_GET_OWNER_UID, &raw mut owner) };
    Ok(nix::errno::Errno::result(result).map(|_| owner == 0)?)
}

fn read(pid: i32, file: &str) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(format!("/proc/{pid}/{file}"))?).into_owned())
}

/// The source within its file system and the mount point of each mount (proc_pid_mountinfo(5)).
fn mounts(mountinfo: &str) -> impl Iterator<Item = (&str, &str)> {
    mountinfo.lines().filter_map(|line| {
        let mut fields = line.split(' ').skip(3);
        fields.next().zip(fields.next())
    })
}
