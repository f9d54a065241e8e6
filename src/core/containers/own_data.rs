//! Containers of Compose that write to a disk of their own host. If those of one service run on several hosts, they answer
//! to one name with different data.
//!
//! Only a container's node knows its mounts. It tells the other nodes by a label, which every release passes on.

use std::fmt;
use std::path::Path;

use overlay_api::model::{ContainerInfo, Labels, Name};

/// The label by which users say that each host shall have its own data, and its value.
pub const PER_HOST: (&str, &str) = ("overlay.volumes", "per-host");

/// Sockets, devices and settings that every host has. They hold no data, even if a file forgets to say `ro`.
const OF_SYSTEM: [&str; 11] = [
    "/dev",
    "/etc/hostname",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/timezone",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/tmp/.X11-unix",
    "/var/run",
];

/// The file systems of file servers, which are the same on every host that mounts them.
pub const OF_FILE_SERVERS: [&str; 6] = ["ceph", "cifs", "glusterfs", "nfs", "nfs4", "smb3"];

/// Further file systems that hosts usually share. That is enough to omit a warning, but not to start a service on another host.
const USUALLY_SHARED: [&str; 5] = ["beegfs", "fuse", "gfs2", "lustre", "ocfs2"];

/// The service of a container that has data of its own. `Display` prints the value of [`ContainerInfo::OWN_DATA_LABEL`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnData {
    /// The Compose project.
    pub project: Name,
    /// The service in that project.
    pub service: Name,
    /// Where the container has the first such mount.
    pub path: String,
}

impl OwnData {
    /// `writable` are a container's writable volumes and bind mounts, each with its path on the host and in the container.
    /// Anonymous volumes count too, because databases keep their data in them. `mounts` is the container's `/proc/PID/mounts`.
    pub fn of<'a>(
        labels: &Labels,
        writable: impl Iterator<Item = (&'a str, &'a str)>,
        mounts: &str,
    ) -> Option<Self> {
        let label = |key: &str| labels.get(key).map(String::as_str);
        if label(PER_HOST.0) == Some(PER_HOST.1) || label("com.docker.compose.oneoff") == Some("True") {
            return None;
        }
        let paths = writable.filter(|(source, _)| !is_of_system(Path::new(source))).map(|(_, path)| path);
        Some(Self {
            project: label("com.docker.compose.project")?.parse().ok()?,
            service: label("com.docker.compose.service")?.parse().ok()?,
            path: paths.filter(|path| is_on_disk(path, mounts)).min()?.to_owned(),
        })
    }

    /// What a container's node has told of it.
    pub fn told_by(info: &ContainerInfo) -> Option<Self> {
        let mut words = info.labels.get(ContainerInfo::OWN_DATA_LABEL)?.splitn(3, ' ');
        let (project, service) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Self { project, service, path: words.next()?.to_owned() })
    }
}

impl fmt::Display for OwnData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.project, self.service, self.path)
    }
}

/// Whether a path of a host is a part of its system, or a socket.
pub fn is_of_system(path: &Path) -> bool {
    OF_SYSTEM.iter().any(|system| path.starts_with(system)) || path.extension().is_some_and(|it| it == "sock")
}

/// This looks at no file, because a question to a file server that is down never returns.
fn is_on_disk(path: &str, mounts: &str) -> bool {
    let kind = mounts.lines().rev().find_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let point = fields.next()?.replace(r"\040", " ");
        fields.next().filter(|_| point == path)?.split('.').next()
    });
    kind.is_none_or(|kind| {
        kind != "tmpfs" && !OF_FILE_SERVERS.contains(&kind) && !USUALLY_SHARED.contains(&kind)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = r"overlay / overlay rw 0 0
/dev/vda1 /data ext4 rw 0 0
tmpfs /cache tmpfs rw 0 0
:/export /my\040files nfs4 rw 0 0
a:/b /uploads fuse.glusterfs rw 0 0";

    fn of(labels: &[(&str, &str)], writable: &[&str]) -> Option<String> {
        let compose = [("com.docker.compose.project", "shop"), ("com.docker.compose.service", "db")];
        let labels =
            compose.iter().chain(labels).map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        OwnData::of(&labels.collect(), writable.iter().map(|path| (*path, *path)), MOUNTS)
            .map(|data| data.to_string())
    }

    #[test]
    fn only_a_disk_of_the_host_has_data_of_its_own() {
        let others = ["/app/php.sock", "/var/run/dbus", "/etc/localtime", "/cache", "/my files", "/uploads"];
        assert_eq!(of(&[], &others), None);
        assert_eq!(of(&[], &[&others[..], &["/data"]].concat()).as_deref(), Some("shop db /data"));
    }

    #[test]
    fn a_label_says_that_it_is_intended() {
        for label in [PER_HOST, ("com.docker.compose.oneoff", "True")] {
            assert_eq!(of(&[label], &["/data"]), None);
        }
    }
}
