//! The local part of an endpoint: its network namespace and its interface, which only its own node knows.

use std::ffi::OsStr;
use std::net::IpAddr;
use std::path::PathBuf;

use overlay_api::model::{CONNECTION_LABEL, CONTAINER_LABEL, DefaultRoute, Endpoint, Publish};
use serde::{Deserialize, Serialize};

/// A local endpoint and the network namespace that it is attached to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// The fields that every node knows.
    pub endpoint: Endpoint,
    /// The network namespace that contains the interface.
    pub netns: NetnsRef,
    /// The interface's name inside the namespace.
    pub ifname: String,
    /// The ports of this host that lead to the endpoint.
    #[serde(default)]
    pub ports: Vec<Publish>,
    /// Whether the interface is still on the host, until the container's runtime has moved it into the namespace.
    #[serde(default)]
    pub awaits_handover: bool,
    /// Whether the interface is the namespace's way out.
    #[serde(default)]
    pub default_route: DefaultRoute,
    /// The start of a container that has its addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<Lease>,
}

/// The claim of one start on an endpoint's addresses, from `Offer` until `HandOver`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Lease {
    /// The time of the latest step, in seconds since the Unix epoch.
    pub since: u64,
    /// The name of the container that starts, if Docker has told it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The addresses that the user has chosen.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub chosen: Vec<IpAddr>,
    /// The connection, since `Admit`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connection: Option<String>,
    /// The name of the interface, if the user has chosen it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ifname: Option<String>,
    /// Whether the container has IPv6 turned off on the interface.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub without_ipv6: bool,
}

impl Attachment {
    /// The number of digits of the endpoint's id in the name of the host end.
    const DIGITS: usize = 11;

    /// The id of a Docker container that a user has attached by hand.
    pub fn container(&self) -> Option<&String> {
        let labels = &self.endpoint.labels;
        labels.get(CONTAINER_LABEL).filter(|_| !labels.contains_key(CONNECTION_LABEL))
    }

    /// Whether clients outside may reach the endpoint, as a backend of a service or by ports of this host.
    pub const fn serves(&self) -> bool {
        self.endpoint.service.is_some() || !self.ports.is_empty()
    }

    /// Returns the name of the veth pair's host end. It has at most 15 bytes (IFNAMSIZ) if `prefix` has at most 4.
    pub fn host_ifname(&self, prefix: &str) -> String {
        let id = self.endpoint.id.to_string();
        format!("{prefix}{}", id.get(..Self::DIGITS).unwrap_or(&id))
    }

    /// Returns the name that the interface has while it [awaits its handover](Self::awaits_handover).
    pub fn handover_ifname(&self, prefix: &str) -> Option<String> {
        self.awaits_handover.then(|| {
            let mut name = self.host_ifname(prefix);
            name.pop();
            name + "_"
        })
    }

    /// Whether `name` has the form that [`Attachment::host_ifname`] makes. The prefix alone proves nothing, because
    /// other software may use it for its veth pairs too.
    pub fn is_host_ifname(name: &str, prefix: &str) -> bool {
        name.strip_prefix(prefix).is_some_and(|digits| {
            digits.len() == Self::DIGITS
                && digits.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        })
    }
}

/// A network namespace: its path, and its identity when the endpoint was attached. The path may lead to another
/// namespace later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetnsRef {
    /// A path like `/run/netns/NAME` or `/proc/PID/ns/net`.
    pub path: PathBuf,
    /// The identity of the namespace that the path led to.
    pub id: NetnsId,
}

impl Attachment {
    /// Keeps the name and addresses of a container whose namespace is gone. Returns false for other endpoints: nobody would give them
    /// up.
    pub fn reserve(&mut self) -> bool {
        let is_of_container = self.endpoint.labels.contains_key(CONTAINER_LABEL);
        if is_of_container {
            self.netns = NetnsRef::reservation();
        }
        is_of_container
    }
}

impl NetnsRef {
    /// The place of an endpoint that only reserves its name and addresses. No namespace is there.
    pub fn reservation() -> Self {
        Self { path: PathBuf::new(), id: NetnsId { dev: 0, ino: 0 } }
    }

    /// Whether this is no namespace but [`NetnsRef::reservation`].
    pub fn is_reservation(&self) -> bool {
        self.path.as_os_str().is_empty()
    }

    /// The host's own namespace, whatever identity it has after a boot.
    pub fn host() -> Self {
        Self { path: "/proc/host/ns/net".into(), id: NetnsId { dev: 0, ino: 1 } }
    }

    /// Whether this is [`NetnsRef::host`].
    pub fn is_host(&self) -> bool {
        self.id.dev == 0 && *self == Self::host()
    }

    /// Whether the path may lead to a new namespace after this one is gone, like a name of `ip netns`. The path of a
    /// process does not. Names that a container runtime makes for one run of a container don't either: those of Docker,
    /// and those that end in a UUID (Podman, CNI).
    pub fn can_return(&self) -> bool {
        let name = self.path.file_name().and_then(OsStr::to_str).unwrap_or_default();
        !self.is_of_process() && !self.is_of_docker() && !ends_in_uuid(name)
    }

    /// Whether Docker has made the path.
    pub fn is_of_docker(&self) -> bool {
        self.path.parent().is_some_and(|folder| folder.ends_with("docker/netns"))
    }

    /// Whether the path names a process's namespace and not a file. A file below a process's root directory, like
    /// `/proc/1/root/run/netns/web1`, is a file.
    pub fn is_of_process(&self) -> bool {
        self.path.starts_with("/proc") && self.path.ends_with("ns/net")
    }
}

fn ends_in_uuid(name: &str) -> bool {
    const LENGTH: usize = 36;
    let start = name.len().checked_sub(LENGTH);
    start.and_then(|start| name.as_bytes().get(start..)).is_some_and(|uuid| {
        uuid.iter().enumerate().all(|(index, byte)| match index {
            8 | 13 | 18 | 23 => *byte == b'-',
            _ => byte.is_ascii_hexdigit(),
        })
    })
}

/// The identity of an existing network namespace: the device and inode number of its nsfs file (namespaces(7)).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NetnsId {
    /// The device number of nsfs.
    pub dev: u64,
    /// The inode number.
    pub ino: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_that_users_choose_can_return() {
        let can_return =
            |path: &str| NetnsRef { path: path.into(), id: NetnsId { dev: 4, ino: 1 } }.can_return();
        for path in [
            "/run/netns/web1",
            "/run/netns/cni-web-1",
            "/srv/namespaces/docker",
            "/proc/1/root/run/netns/web1",
        ] {
            assert!(can_return(path), "{path}");
        }
        for path in [
            "/proc/4711/ns/net",
            "/run/docker/netns/5a1b2c3d4e5f",
            "/run/netns/netns-0a1b2c3d-4e5f-6a7b-8c9d-0e1f2a3b4c5d",
            "/var/run/netns/cni-0a1b2c3d-4e5f-6a7b-8c9d-0e1f2a3b4c5d",
        ] {
            assert!(!can_return(path), "{path}");
        }
    }
}
