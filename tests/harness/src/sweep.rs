//! Removes the leftovers of killed test runs. The names of a lab's folder and namespaces contain the id of the process
//! that created them, so a leftover is one whose process no longer exists.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::netns_files::{self, NETNS_NAMES, NETNS_PREFIX};

const FOLDER_PREFIX: &str = "overlay-lab-";
/// Agents write a `resolv.conf` for each named namespace into a folder here.
const NETNS_FILES: &str = "/etc/netns";

/// The prefix of the namespaces' names in this process's lab with this number.
pub(crate) fn netns_prefix(number: u32) -> String {
    format!("{NETNS_PREFIX}{}-{number}", std::process::id())
}

/// The folder of this process's lab with this number.
pub(crate) fn folder(number: u32) -> PathBuf {
    std::env::temp_dir().join(format!("{FOLDER_PREFIX}{}-{number}", std::process::id()))
}

/// Removes the labs of processes that no longer exist. Errors are ignored: the next sweep tries again.
pub fn sweep() {
    for folder in names_in(&std::env::temp_dir()).filter(|name| is_leftover(name, FOLDER_PREFIX)) {
        remove_folder(&std::env::temp_dir().join(folder));
    }
    let namespaces = names_in(Path::new(NETNS_NAMES)).chain(names_in(Path::new(NETNS_FILES)));
    for netns in namespaces.filter(|name| is_leftover(name, NETNS_PREFIX)) {
        remove_netns(&netns);
    }
    let Ok(cgroups) = cgroups() else { return };
    for cgroup in names_in(&cgroups).filter(|name| is_leftover(name, NETNS_PREFIX)) {
        remove_cgroup(&cgroups.join(cgroup));
    }
}

/// Removes what is left of a namespace and its files.
pub(crate) fn remove_netns(name: &str) {
    let _ = netns_files::remove(name);
    let _ = std::fs::remove_dir_all(Path::new(NETNS_FILES).join(name));
}

/// Where the kernel shows control groups of version 2.
pub(crate) fn cgroups() -> Result<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    let mount = mounts.lines().find(|line| line.split(' ').nth(2) == Some("cgroup2"));
    Ok(mount.and_then(|line| line.split(' ').nth(1)).context("no cgroup2 file system is mounted")?.into())
}

/// Removes a control group without processes, and those in it.
pub(crate) fn remove_cgroup(cgroup: &Path) {
    for name in names_in(cgroup).filter(|name| cgroup.join(name).is_dir()) {
        remove_cgroup(&cgroup.join(name));
    }
    let _ = std::fs::remove_dir(cgroup);
}

/// Kills the processes that use a lab's folder, unmounts the file systems below it, and removes it.
pub(crate) fn remove_folder(folder: &Path) {
    for pid in running_with(&format!("{}/", folder.display())) {
        let _ = kill(pid, Signal::SIGKILL);
    }
    for mount in mounts_under(folder) {
        let _ = umount2(&mount, MntFlags::MNT_DETACH);
    }
    if mounts_under(folder).is_empty() {
        let _ = std::fs::remove_dir_all(folder);
    }
}

fn names_in(folder: &Path) -> impl Iterator<Item = String> + use<> {
    std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
}

fn is_leftover(name: &str, prefix: &str) -> bool {
    let creator = name.strip_prefix(prefix).and_then(|rest| rest.split('-').next());
    creator
        .and_then(|pid| pid.parse::<u32>().ok())
        .is_some_and(|pid| !Path::new(&format!("/proc/{pid}")).exists())
}

/// The processes, except this one, whose command line contains this text.
pub(crate) fn running_with(text: &str) -> Vec<Pid> {
    names_in(Path::new("/proc"))
        .filter_map(|name| name.parse::<i32>().ok())
        .filter(|pid| *pid != std::process::id().cast_signed())
        .filter(|pid| {
            std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(text))
        })
        .map(Pid::from_raw)
        .collect()
}

/// The mount points under a folder, innermost first (proc_pid_mounts(5)).
fn mounts_under(folder: &Path) -> Vec<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mut points: Vec<PathBuf> = mounts
        .lines()
        .filter_map(|line| line.split(' ').nth(1))
        .map(PathBuf::from)
        .filter(|point| point.starts_with(folder))
        .collect();
    points.sort_by(|a, b| b.cmp(a));
    points
}
