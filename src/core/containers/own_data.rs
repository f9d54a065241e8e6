//! Containers of Compose that write to a disk of their own host. If those of one service run on several hosts, they answer
//! to one name with different data.
//!
//! Only a container's node knows its mounts. It tells the other nodes by a label, which every release passes on.

use std::fmt;

use overlay_api::model::{ContainerInfo, Labels, Name};

/// The label by which users say that each host shall have its own data, and its value.
pub const PER_HOST: (&str, &str) = ("overlay.volumes", "per-host");

/// File systems that store nothing, and those that several hosts share.
const VOLATILE: [&str; 11] = [
    "bpf", "cgroup", "cgroup2", "debugfs", "devpts", "devtmpfs", "mqueue", "proc", "sysfs", "tmpfs",
    "tracefs",
];
const SHARED: [&str; 10] =
    ["beegfs", "ceph", "cifs", "fuse", "gfs2", "lustre", "nfs", "nfs4", "ocfs2", "smb3"];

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
    /// `writable` are the paths of a container's writable volumes and bind mounts, and `mounts` is its `/proc/PID/mounts`.
    /// Anonymous volumes count too, because databases keep their data in them.
    pub fn of<'a>(labels: &Labels, writable: impl Iterator<Item = &'a str>, mounts: &str) -> Option<Self> {
        let label = |key: &str| labels.get(key).map(String::as_str);
        if label(PER_HOST.0) == Some(PER_HOST.1) || label("com.docker.compose.oneoff") == Some("True") {
            return None;
        }
        Some(Self {
            project: label("com.docker.compose.project")?.parse().ok()?,
            service: label("com.docker.compose.service")?.parse().ok()?,
            path: writable.filter(|path| stores_on_host(path, mounts)).min()?.to_owned(),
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

/// This looks at no file, because a question to a file server that is down never returns.
fn stores_on_host(path: &str, mounts: &str) -> bool {
    // The kernel has followed the link that most images have at /var/run.
    let followed = path.strip_prefix("/var").filter(|rest| rest.starts_with("/run"));
    let kind = mounts.lines().rev().find_map(|line| {
        let mut fields = line.split(' ').skip(1);
        let point = fields.next()?.replace(r"\040", " ");
        fields.next().filter(|_| point == path || Some(point.as_str()) == followed)
    });
    // Most file systems in user space, such as fuse.glusterfs and fuse.sshfs, are those of servers.
    let kind = kind.and_then(|kind| kind.split('.').next()).unwrap_or_default();
    let is_socket = path.rsplit_once('.').is_some_and(|(_, ending)| ["sock", "socket"].contains(&ending));
    !is_socket && !VOLATILE.contains(&kind) && !SHARED.contains(&kind)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = r"overlay / overlay rw 0 0
/dev/vda1 /data ext4 rw 0 0
/dev/vda1 /app/php.sock ext4 rw 0 0
tmpfs /run/dbus tmpfs rw 0 0
proc /host/proc proc rw 0 0
:/export /my\040files nfs4 rw 0 0
a:/b /uploads fuse.glusterfs rw 0 0";

    fn of(labels: &[(&str, &str)], writable: &[&str]) -> Option<String> {
        let compose = [("com.docker.compose.project", "shop"), ("com.docker.compose.service", "db")];
        let labels =
            compose.iter().chain(labels).map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        OwnData::of(&labels.collect(), writable.iter().copied(), MOUNTS).map(|data| data.to_string())
    }

    #[test]
    fn only_a_disk_of_the_host_has_data_of_its_own() {
        let others = ["/app/php.sock", "/var/run/dbus", "/host/proc", "/my files", "/uploads"];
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
