//! Finds the container behind a call, by its processes.
//!
//! Docker tells a driver nothing about the container that it starts (`daemon/libnetwork/docs/remote.md`). Its process exists by
//! then, and its control group has the container's id.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, Result};
use overlay_core::cluster::model::NetnsId;
use overlayd_kernel::netns;

/// The length of a container's id, in hexadecimal digits.
const ID_LENGTH: usize = 64;

/// The id of the container that has this network namespace, and the folder of one of its processes in `/proc`.
pub(crate) fn in_netns(namespace: NetnsId) -> Result<(String, PathBuf)> {
    // The agent may be running `nft` there, for another network of the container.
    let mut inside = netns::processes().filter(|(id, _)| *id == namespace);
    let found = inside.find_map(|(_, path)| {
        let process = path.parent()?.parent()?;
        Some((container_of(process)?, process.to_owned()))
    });
    found.context("no container has this network namespace")
}

/// The ids of the containers that have a process. Those that Docker is starting are in the order in which it probably asks for
/// their addresses.
pub(crate) fn starting() -> Result<Vec<String>> {
    let processes = fs::read_dir("/proc")?.flatten().map(|process| process.path());
    let processes: BTreeMap<_, _> = processes.filter_map(|path| Some((container_of(&path)?, path))).collect();
    let mut starting: Vec<_> = processes.into_iter().collect();
    let mounts = fs::read("/proc/self/mountinfo")?;
    let mounts = String::from_utf8_lossy(&mounts);
    starting.sort_by_cached_key(|(_, process)| {
        let since = waits_since(process);
        // The times of files are coarse. If they are equal, it counts whose network namespace Docker has mounted first.
        let mounted =
            fs::read_link(process.join("ns/net")).ok().and_then(|netns| mounts.find(netns.to_str()?));
        (since.is_none() || mounted.is_none(), since, mounted)
    });
    Ok(starting.into_iter().map(|(id, _)| id).collect())
}

/// Since when the container of this process waits for an address. Docker writes its `/etc/hosts` again just before it asks for one
/// (`Sandbox.SetKey`). The first version of the file is older than `/dev`, which is made together with the process.
fn waits_since(process: &Path) -> Option<SystemTime> {
    let modified = |file| process.join("root").join(file).symlink_metadata().ok()?.modified().ok();
    let (hosts, devices) = (modified("etc/hosts")?, modified("dev")?);
    (hosts >= devices).then_some(hosts)
}

/// The id of the container that a process belongs to. Its control group is named after it, as `ID` or `docker-ID.scope`.
fn container_of(process: &Path) -> Option<String> {
    let groups = fs::read_to_string(process.join("cgroup")).ok()?;
    find_id(&groups).map(str::to_owned)
}

fn find_id(groups: &str) -> Option<&str> {
    groups.split(|letter: char| !letter.is_ascii_hexdigit()).find(|word| word.len() == ID_LENGTH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_control_group_has_the_containers_id() {
        let id = "0123456789abcdef".repeat(4);
        for group in [format!("/docker/{id}"), format!("/system.slice/docker-{id}.scope")] {
            assert_eq!(find_id(&format!("0::{group}\n")), Some(&*id));
        }
        assert_eq!(find_id("0::/user.slice/user-1000.slice\n"), None);
    }
}
