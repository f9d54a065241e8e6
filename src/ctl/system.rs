//! What differs between Linux and macOS. `overlayctl` runs on both, and the agents' hosts are always Linux.
//!
//! The choices use `cfg!`, so that the tests on Linux also cover the code for macOS.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use crate::shell::process;

pub(crate) const IS_LINUX: bool = cfg!(target_os = "linux");

/// A command that prints what `sha256sum` prints. Only the latest versions of macOS have that program.
pub(crate) const SHA256SUM: &str = if IS_LINUX { "sha256sum" } else { "shasum -a 256" };

/// The name of this machine.
pub(crate) fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The path of this program. On Linux, it also works after an upgrade has replaced the file.
pub(crate) fn own_program() -> PathBuf {
    if IS_LINUX { "/proc/self/exe".into() } else { std::env::current_exe().unwrap_or("overlayctl".into()) }
}

/// The metadata of the file behind a descriptor, such as the standard input.
pub(crate) fn metadata(descriptor: impl AsFd) -> io::Result<Metadata> {
    File::from(descriptor.as_fd().try_clone_to_owned()?).metadata()
}

/// Sets the timeout for reading. macOS refuses that with `EINVAL` once the peer has closed the socket, and no read can block then.
pub(crate) fn set_read_timeout(socket: &UnixStream, timeout: Option<Duration>) -> io::Result<()> {
    match socket.set_read_timeout(timeout) {
        Err(error) if error.raw_os_error() == Some(rustix::io::Errno::INVAL.raw_os_error()) => Ok(()),
        result => result,
    }
}

/// The error that a Linux host has reported by its number.
pub(crate) fn error_from_linux(errno: i32) -> io::Error {
    if IS_LINUX { io::Error::from_raw_os_error(errno) } else { portable_error(errno) }
}

/// Up to `ERANGE`, the two systems number all errors alike but `EAGAIN`.
fn portable_error(errno: i32) -> io::Error {
    const EAGAIN: i32 = 11;
    const ERANGE: i32 = 34;
    const ECONNREFUSED: i32 = 111;
    match errno {
        EAGAIN => ErrorKind::WouldBlock.into(),
        ECONNREFUSED => ErrorKind::ConnectionRefused.into(),
        ..=ERANGE => io::Error::from_raw_os_error(errno),
        _ => io::Error::other(format!("Linux error {errno}")),
    }
}

/// The id of each process of this machine, with the id of its parent.
pub(crate) fn parents() -> Vec<(u32, u32)> {
    if IS_LINUX { parents_from_procfs() } else { parents_from_ps() }
}

/// A minimal Linux has no `ps`.
fn parents_from_procfs() -> Vec<(u32, u32)> {
    let with_parent = |entry: io::Result<fs::DirEntry>| {
        let id: u32 = entry.ok()?.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        Some((id, stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()?))
    };
    fs::read_dir("/proc").into_iter().flatten().filter_map(with_parent).collect()
}

fn parents_from_ps() -> Vec<(u32, u32)> {
    let table =
        process::ask(Command::new("ps").args(["-A", "-o", "pid=", "-o", "ppid="])).unwrap_or_default();
    let row = |line: &str| {
        let mut ids = line.split_whitespace().map(str::parse);
        Some((ids.next()?.ok()?, ids.next()?.ok()?))
    };
    table.lines().filter_map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_lists_of_processes_know_the_parent_of_this_one() {
        let own = (std::process::id(), std::os::unix::process::parent_id());
        assert!(parents_from_procfs().contains(&own));
        assert!(parents_from_ps().contains(&own));
    }

    #[test]
    fn the_errors_of_connecting_keep_their_kind_on_another_system() {
        use rustix::io::Errno;
        for errno in [Errno::NOENT, Errno::ACCESS, Errno::AGAIN, Errno::NOTDIR, Errno::CONNREFUSED] {
            assert_eq!(portable_error(errno.raw_os_error()).kind(), errno.kind());
        }
    }
}
