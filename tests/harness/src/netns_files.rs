//! Creates and removes named network namespaces as `ip netns` does. A lab has about ten, and starting `ip` costs more than they do.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use anyhow::{Context as _, Result, anyhow};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};

use crate::command::ip;

/// The folder in which `ip netns` names namespaces.
pub(crate) const NETNS_NAMES: &str = "/run/netns";

/// The start of the names of all namespaces of labs. The id of their process follows.
pub(crate) const NETNS_PREFIX: &str = "ovlab-";

/// The buckets of a namespace's own table of TCP connections.
const TCP_BUCKETS: &str = "16384";

/// The kernel derives these limits from the number of buckets.
const TCP_LIMITS: [&str; 2] =
    ["/proc/sys/net/ipv4/tcp_max_tw_buckets", "/proc/sys/net/ipv4/tcp_max_syn_backlog"];

/// Where a namespace keeps its TCP connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TcpTable {
    /// In the machine's table, as by default.
    Shared,
    /// In a small table. Agents read `/proc/net/tcp`, for which the kernel visits each bucket.
    Own,
}

pub(crate) fn path(name: &str) -> PathBuf {
    Path::new(NETNS_NAMES).join(name)
}

/// Moves the calling thread into a new namespace with this name.
pub(crate) fn create_and_enter(name: &str, table: TcpTable) -> Result<()> {
    static PARENT: LazyLock<Result<File, String>> =
        LazyLock::new(|| parent().map_err(|error| format!("{error:#}")));
    let parent = PARENT.as_ref().map_err(|error| anyhow!("{error}"))?;
    let limits = TCP_LIMITS.map(|file| (file, fs::read(file)));
    if table == TcpTable::Own {
        setns(parent, CloneFlags::CLONE_NEWNET)?;
    }
    unshare(CloneFlags::CLONE_NEWNET).context("cannot create a network namespace")?;
    for (file, limit) in limits {
        fs::write(file, limit?).context(file)?;
    }
    give_name(name, Path::new("/proc/thread-self/ns/net"))
}

/// Gives the namespace at `namespace` a name.
pub(crate) fn give_name(name: &str, namespace: &Path) -> Result<()> {
    File::create_new(path(name)).with_context(|| format!("cannot name the namespace {name}"))?;
    mount(Some(namespace), &path(name), None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .with_context(|| format!("there is no namespace at {}", namespace.display()))
}

/// Removes a name. The kernel removes the namespace when nothing else refers to it.
pub(crate) fn remove(name: &str) -> Result<()> {
    // A process that was killed may have left the file without its mount.
    let _ = umount2(&path(name), MntFlags::MNT_DETACH);
    fs::remove_file(path(name)).with_context(|| format!("cannot remove the namespace {name}"))
}

/// A namespace without a name, whose children get TCP tables of their own. `ip` makes it, because `ip` also prepares
/// [`NETNS_NAMES`].
fn parent() -> Result<File> {
    let name = format!("{NETNS_PREFIX}{}-parent", std::process::id());
    ip(&format!("netns add {name}"))?;
    let parent = File::open(path(&name))?;
    remove(&name)?;
    let configure = || {
        setns(&parent, CloneFlags::CLONE_NEWNET)?;
        // Kernels without this setting give all namespaces the machine's table.
        let _ = fs::write("/proc/sys/net/ipv4/tcp_child_ehash_entries", TCP_BUCKETS);
        anyhow::Ok(())
    };
    std::thread::scope(|scope| scope.spawn(configure).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
    Ok(parent)
}
