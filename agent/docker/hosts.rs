//! Corrects a container's own addresses in its `/etc/hosts`.
//!
//! Docker 28 writes an IPv4 address from a plugin as `::ffff:10.0.0.5`, and programs that look up their own host name then
//! announce that. It does so after `Join`, and calls `EndpointOperInfo` before it lets the container run.

use std::fs::{self, OpenOptions};
use std::io::{Read as _, Seek as _, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use anyhow::Result;
use tracing::warn;

/// A container can write to its file. One that is longer than this stays as it is.
const MAX_LENGTH: u64 = 1 << 20;

/// The line of one connection in a container's file.
pub(crate) struct HostsFile {
    path: PathBuf,
    address: Ipv4Addr,
    /// Docker 29 writes the line as it should be.
    is_corrected: bool,
}

impl HostsFile {
    /// Finds the file of the container with this id and this process.
    pub(crate) fn find(id: &str, process: &Path, address: Ipv4Addr) -> Option<Self> {
        Some(Self { path: find(id, process)?, address, is_corrected: false })
    }

    /// Corrects the line that Docker has written.
    pub(crate) fn correct(&mut self) {
        self.is_corrected |= replace(&self.path, self.address.to_ipv6_mapped().into(), self.address.into());
    }

    /// Gives the line its form again. Docker is about to remove it, and knows it only in this form.
    pub(crate) fn restore(&self) {
        if self.is_corrected {
            replace(&self.path, self.address.into(), self.address.to_ipv6_mapped().into());
        }
    }
}

/// Replaces the address at the start of lines, and returns whether there were any.
fn replace(file: &Path, old: IpAddr, new: IpAddr) -> bool {
    let edit = || -> Result<bool> {
        // The container has mounted this file, so no other can take its place.
        let mut file = OpenOptions::new().read(true).write(true).open(file)?;
        let mut text = String::new();
        let length = (&file).take(MAX_LENGTH).read_to_string(&mut text)?;
        let changed = text.replace(&format!("\n{old}\t"), &format!("\n{new}\t"));
        if changed != text && (length as u64) < MAX_LENGTH {
            file.rewind()?;
            file.write_all(changed.as_bytes())?;
            file.set_len(changed.len() as u64)?;
        }
        Ok(changed != text)
    };
    edit().unwrap_or_else(|error| {
        warn!(file = %file.display(), %error, "cannot correct the container's address in its /etc/hosts");
        false
    })
}

/// The file that Docker has made for the container. Inside the container, it may be read-only. Docker's API would tell its
/// place, but does not answer while Docker starts.
fn find(id: &str, process: &Path) -> Option<PathBuf> {
    let mounts = |process: &Path| {
        Some(String::from_utf8_lossy(&fs::read(process.join("mountinfo")).ok()?).into_owned())
    };
    let (host, end) = (Path::new("/proc/1"), format!("{id}/hosts"));
    let file = source(&end, &mounts(process)?, &mounts(host)?)?;
    Some(host.join("root").join(file.strip_prefix("/").ok()?))
}

/// The host's path of the file that the container has mounted, and whose path ends with `end` (proc_pid_mountinfo(5)).
fn source(end: &str, container: &str, host: &str) -> Option<PathBuf> {
    let parse = |line: &str| {
        let mut fields = line.split(' ').skip(2).map(|field| PathBuf::from(field.replace("\\040", " ")));
        Some((fields.next()?, fields.next()?, fields.next()?))
    };
    let (device, file, _) = container.lines().filter_map(parse).find(|(_, root, _)| root.ends_with(end))?;
    let mounts =
        host.lines().filter_map(parse).filter(|(other, root, _)| *other == device && file.starts_with(root));
    let (_, root, mount_point) = mounts.max_by_key(|(_, root, _)| root.as_os_str().len())?;
    Some(mount_point.join(file.strip_prefix(root).ok()?))
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;
    use std::os::unix::fs::OpenOptionsExt as _;

    use super::*;

    #[test]
    fn docker_finds_its_line_as_it_has_written_it() {
        let unnamed =
            OpenOptions::new().write(true).custom_flags(libc::O_TMPFILE).open(std::env::temp_dir()).unwrap();
        let file = PathBuf::from(format!("/proc/self/fd/{}", unnamed.as_raw_fd()));
        for address in ["::ffff:10.0.0.5", "10.0.0.5"] {
            let written = format!("127.0.0.1\tlocalhost\n{address}\tbox\n");
            fs::write(&file, &written).unwrap();
            let mut hosts =
                HostsFile { path: file.clone(), address: [10, 0, 0, 5].into(), is_corrected: false };
            hosts.correct();
            hosts.correct();
            assert!(fs::read_to_string(&file).unwrap().ends_with("\n10.0.0.5\tbox\n"));
            hosts.restore();
            assert_eq!(fs::read_to_string(&file).unwrap(), written);
        }
    }

    #[test]
    fn the_file_is_found_wherever_docker_keeps_its_data() {
        let container = "9 8 0:50 / / rw - overlay overlay rw\n\
                         10 9 8:2 /@data/my\\040docker/containers/c0ffee/hosts /etc/hosts ro - btrfs /dev/sda2 rw";
        let host = "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n\
                    2 1 8:2 /@home /home rw - btrfs /dev/sda2 rw\n\
                    3 1 8:2 /@data /srv rw - btrfs /dev/sda2 rw";
        assert_eq!(
            source("c0ffee/hosts", container, host),
            Some("/srv/my docker/containers/c0ffee/hosts".into())
        );
        assert_eq!(source("beef/hosts", container, host), None);
    }
}
