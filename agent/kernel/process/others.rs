//! Looks at the processes of other software on the host.

use std::fs;
use std::os::unix::fs::MetadataExt as _;

/// Returns the environments of root's processes in this network namespace whose names start with `name`. They may hold secrets. A process
/// that cannot be read is left out.
pub fn environments(name: &str) -> Vec<String> {
    let own = fs::read_link("/proc/thread-self/ns/net").ok();
    let processes = fs::read_dir("/proc").into_iter().flatten().flatten().map(|entry| entry.path());
    processes
        .filter(|process| fs::read(process.join("comm")).is_ok_and(|comm| comm.starts_with(name.as_bytes())))
        .filter(|process| process.metadata().is_ok_and(|owner| owner.uid() == 0))
        .filter(|process| fs::read_link(process.join("ns/net")).is_ok_and(|netns| Some(netns) == own))
        .filter_map(|process| Some(String::from_utf8_lossy(&fs::read(process.join("environ")).ok()?).into()))
        .collect()
}
