//! Finds network namespaces other than the agent's own, and opens sockets in them.
//!
//! Only a separate thread enters another namespace, and it ends afterwards. So no thread of the runtime can stay in the
//! wrong namespace.

mod follower;
mod own;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context as _, ensure};
use nix::sched::{CloneFlags, setns};
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::model::{NetnsId, NetnsRef};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

pub use follower::{Follower, NetnsRules, RulesByNetns};
pub use own::OwnNamespace;
pub use watch::{MountWatch, ProcessWatch};

/// The directory where `ip netns` mounts named namespaces.
const NAMED_DIR: &str = "/run/netns";

/// The host's root directory, as process 1 sees it.
const HOST_ROOT: &str = "/proc/1/root";

/// The calling thread's namespace. All threads of the agent share one.
const OWN_NETNS: &str = "/proc/thread-self/ns/net";

/// Finds a namespace by a user's reference: digits are a process id, a text with a `/` is a path, and anything else is
/// a name that `ip netns` knows.
///
/// # Errors
/// The reference leads nowhere, to a file that is no network namespace, or to the agent's own namespace.
pub fn resolve(reference: &str) -> Result<NetnsRef, ApiError> {
    let (path, what, hint) = locate(reference)?;
    let path = path_here_or_on_host(Path::new(HOST_ROOT), path);
    let file = open_path(&path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            ApiError::new(ErrorCode::NotFound, format!("there is no {what}")).hint(hint)
        }
        _ => ApiError::new(ErrorCode::Invalid, format!("{}: {error}", path.display())).hint(hint),
    })?;
    let Some(file) = file else {
        let error = format!("{} is not a network namespace", path.display());
        return Err(ApiError::new(ErrorCode::Invalid, error).hint(hint));
    };
    let unreadable = |error| ApiError::new(ErrorCode::Internal, format!("{}: {error}", path.display()));
    let id = id_of(&file.metadata().map_err(unreadable)?);
    if id == id_of(&fs::metadata(OWN_NETNS).map_err(unreadable)?) {
        let error = format!("{} is the host's own network namespace", path.display());
        return Err(ApiError::new(ErrorCode::Invalid, error)
            .hint("give the namespace of a container; one that shares the host's network has none"));
    }
    Ok(NetnsRef { path, id })
}

/// Returns the path that a reference stands for, its description for error messages, and a hint for the case that
/// nothing is there.
fn locate(reference: &str) -> Result<(PathBuf, String, &'static str), ApiError> {
    if reference.is_empty() {
        return Err(ApiError::new(ErrorCode::Invalid, "the network namespace has no name")
            .hint("give a name of `ip netns list`, a path or a process's ID"));
    }
    if reference.contains('/') {
        let hint = "a path to a network namespace looks like /run/netns/NAME or /proc/PID/ns/net";
        return Ok((reference.into(), reference.to_owned(), hint));
    }
    if reference.bytes().all(|byte| byte.is_ascii_digit()) {
        let hint = "`docker inspect -f '{{.State.Pid}}' CONTAINER` gives a running container's process";
        return Ok((format!("/proc/{reference}/ns/net").into(), format!("process {reference}"), hint));
    }
    let hint = "`ip netns list` shows the names there are; `ip netns add NAME` makes one";
    Ok((Path::new(NAMED_DIR).join(reference), format!("network namespace named {reference}"), hint))
}

/// Returns the path, or the same path below the host's root if only that one leads to a namespace. `ip netns` mounts
/// each namespace, and an agent in a container may not see what was mounted on the host after the container started.
fn path_here_or_on_host(host: &Path, path: PathBuf) -> PathBuf {
    let inside = path.strip_prefix("/").unwrap_or(&path);
    // Docker calls /run so. That is a link, which would lead out of the host's root.
    let on_host = match inside.strip_prefix("var/run") {
        Ok(rest) => host.join("run").join(rest),
        Err(_) => host.join(inside),
    };
    let is_there = |path: &Path| open_path(path).is_ok_and(|file| file.is_some());
    if !is_there(&path) && is_there(&on_host) { on_host } else { path }
}

/// Returns whether the path still leads to the same namespace.
pub fn exists(netns: &NetnsRef) -> bool {
    netns.is_host() || fs::metadata(&netns.path).is_ok_and(|metadata| id_of(&metadata) == netns.id)
}

/// Whether the namespace is mounted at its path, where a [`MountWatch`] reports its end.
pub fn is_mounted(netns: &NetnsRef) -> bool {
    (netns.path.starts_with(HOST_ROOT) || !netns.path.starts_with("/proc"))
        && fs::symlink_metadata(&netns.path).is_ok_and(|metadata| id_of(&metadata) == netns.id)
}

/// Returns the namespace that a path leads to, unless that is the agent's own.
pub fn find(path: &Path) -> Option<NetnsRef> {
    resolve(path.to_str()?).ok()
}

/// Returns the name that `ip netns` has for the namespace at `path`, and the root directory below which it is known.
pub fn root_and_name(path: &Path) -> Option<(&'static Path, &OsStr)> {
    let (root, below) = match path.strip_prefix(HOST_ROOT) {
        Ok(below) => (HOST_ROOT, below),
        Err(_) => ("/", path.strip_prefix("/").ok()?),
    };
    let named = ["run/netns", "var/run/netns"].map(Path::new);
    named.contains(&below.parent()?).then_some((Path::new(root), below.file_name()?))
}

/// Whether the agent is in the network namespace of the host's first process, and so of its services.
pub(crate) fn is_shared_with_init() -> bool {
    let id = |path| fs::metadata(path).map(|it| id_of(&it)).ok();
    id("/proc/1/ns/net").is_some_and(|first| id(OWN_NETNS) == Some(first))
}

/// Describes the namespace at `path` for people.
pub fn display_name(path: &Path) -> String {
    let name = root_and_name(path).map_or(path, |(_, name)| Path::new(name));
    format!("network namespace {}", name.display())
}

/// Finds a process in each of these namespaces, and returns the path of the process's namespace. Namespaces without
/// processes are left out. The search reads every process of the machine.
pub fn processes_in(namespaces: &BTreeSet<NetnsId>) -> BTreeMap<NetnsId, PathBuf> {
    if namespaces.is_empty() {
        return BTreeMap::new();
    }
    processes().filter(|(id, _)| namespaces.contains(id)).collect()
}

/// Those of these namespaces that are known to have no process.
///
/// # Errors
/// A process that may be in one of them cannot be read.
pub fn without_processes(mut namespaces: BTreeSet<NetnsId>) -> io::Result<BTreeSet<NetnsId>> {
    let mut entries = fs::read_dir("/proc")?;
    while !namespaces.is_empty()
        && let Some(entry) = entries.next()
    {
        match fs::metadata(entry?.path().join("ns/net")) {
            Ok(metadata) => _ = namespaces.remove(&id_of(&metadata)),
            // The process has exited, or the entry is no process.
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(namespaces)
}

/// The namespace of each process of the machine, with its path. Processes that end during the search are skipped.
pub fn processes() -> impl Iterator<Item = (NetnsId, PathBuf)> {
    let paths =
        fs::read_dir("/proc").into_iter().flatten().flatten().map(|process| process.path().join("ns/net"));
    paths.filter_map(|path| Some((id_of(&fs::metadata(&path).ok()?), path)))
}

/// Runs `work` in a namespace, on a new thread and within the caller's runtime. A socket stays in the namespace in
/// which it was made, so `work` can return one.
///
/// # Errors
/// The namespace is gone, cannot be entered, or `work` failed.
pub async fn run_in<T, F>(netns: &NetnsRef, work: F) -> anyhow::Result<T>
where
    T: Send + 'static,
    F: FnOnce() -> anyhow::Result<T> + Send + 'static,
{
    let target = open(netns)?;
    let path = netns.path.clone();
    let runtime = Handle::current();
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new().name("netns".into()).spawn(move || {
        let _context = runtime.enter();
        let result = setns(&target, CloneFlags::CLONE_NEWNET)
            .with_context(|| format!("cannot enter the network namespace {}", path.display()))
            .and_then(|()| work());
        // The receiver is gone if the caller was cancelled.
        sender.send(result).ok();
    })?;
    receiver.await.context("the thread in the network namespace panicked")?
}

/// Opens a namespace, after a check that the path still leads to the same one.
///
/// # Errors
/// The namespace is gone.
pub(super) fn open(netns: &NetnsRef) -> anyhow::Result<OwnedFd> {
    if netns.is_host() {
        return Ok(File::open(OWN_NETNS)?.into());
    }
    let gone = || format!("the network namespace that {} led to is gone", netns.path.display());
    let file = match open_path(&netns.path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        opened => opened.with_context(|| format!("cannot open {}", netns.path.display()))?,
    };
    let file = file.with_context(gone)?;
    ensure!(id_of(&file.metadata()?) == netns.id, gone());
    Ok(file.into())
}

/// Opens a network namespace, or returns `None` for any other file.
///
/// The path comes from a user, and opening a file can have effects: it arms a watchdog device, or wakes the writer of a
/// FIFO. `O_PATH` only finds the file. A namespace is then opened through that descriptor, so the path cannot change between.
fn open_path(path: &Path) -> io::Result<Option<File>> {
    let found = OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(path)?;
    // All namespaces are in one file system, nsfs.
    if found.metadata()?.dev() != fs::metadata(OWN_NETNS)?.dev() {
        return Ok(None);
    }
    Ok(Some(File::open(format!("/proc/thread-self/fd/{}", found.as_raw_fd()))?).filter(is_netns))
}

fn is_netns(file: &File) -> bool {
    // SAFETY: the descriptor is open, and NS_GET_NSTYPE (ioctl_nsfs(2)) takes no argument.
    let kind = unsafe { libc::ioctl(file.as_raw_fd(), libc::NS_GET_NSTYPE) };
    kind == libc::CLONE_NEWNET
}

fn id_of(metadata: &fs::Metadata) -> NetnsId {
    NetnsId { dev: metadata.dev(), ino: metadata.ino() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use nix::mount::{MntFlags, MsFlags, mount, umount2};
    use nix::sched::unshare;

    use super::*;
    use crate::netlink::Netlink;
    use crate::testing::{Netns, in_own_netns, ip};

    #[test]
    #[ignore = "needs root"]
    fn a_path_and_a_process_id_are_resolved() {
        in_own_netns(async || {
            let netns = Netns::new();
            let path = netns.reference().path;
            assert_eq!(resolve(path.to_str().unwrap()), Ok(netns.reference()));
            assert!(exists(&netns.reference()));
            // The thread of this test is in another namespace than its process.
            let process = std::process::id();
            let found = resolve(&process.to_string()).unwrap();
            assert_eq!(found.path, PathBuf::from(format!("/proc/{process}/ns/net")));
            assert_ne!(found.id, netns.reference().id);
        });
    }

    /// A namespace made by `ip netns add`, which is deleted on drop.
    struct NamedNetns(String);

    impl NamedNetns {
        fn new(purpose: &str) -> Self {
            let named = Self(format!("ovl-{purpose}-{}", std::process::id()));
            ip(&format!("netns add {}", named.0));
            named
        }
    }

    impl Drop for NamedNetns {
        fn drop(&mut self) {
            ip(&format!("netns delete {}", self.0));
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn a_name_of_ip_netns_is_resolved() {
        in_own_netns(async || {
            let named = NamedNetns::new("found");
            let found = resolve(&named.0).unwrap();
            assert_eq!(found.path, Path::new(NAMED_DIR).join(&named.0));
            assert_eq!(Netlink::interfaces_in(&found).await.unwrap(), BTreeSet::from(["lo".to_owned()]));
            drop(named);
            assert!(!exists(&found));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_name_that_only_the_host_sees_is_resolved_below_the_hosts_root() {
        in_own_netns(async || {
            let named = NamedNetns::new("hidden");
            let path = Path::new(NAMED_DIR).join(&named.0);
            let host = PathBuf::from(format!("/proc/{}/root", std::process::id()));
            assert_eq!(path_here_or_on_host(&host, path.clone()), path);
            let in_container = thread::spawn(move || {
                unshare(CloneFlags::CLONE_NEWNS).unwrap();
                mount(None::<&str>, "/", None::<&str>, MsFlags::MS_PRIVATE | MsFlags::MS_REC, None::<&str>)
                    .unwrap();
                umount2(&path, MntFlags::MNT_DETACH).unwrap();
                path_here_or_on_host(&host, Path::new("/var").join(path.strip_prefix("/").unwrap()))
            });
            let found = resolve(in_container.join().unwrap().to_str().unwrap()).unwrap();
            assert_eq!(found.id, resolve(&named.0).unwrap().id);
            drop(named);
            assert!(!exists(&found));
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn the_name_of_a_namespace_is_known_here_and_below_the_hosts_root() {
        for (path, root) in [
            ("/run/netns/web1", "/"),
            ("/var/run/netns/web1", "/"),
            ("/proc/1/root/run/netns/web1", "/proc/1/root"),
        ] {
            assert_eq!(root_and_name(Path::new(path)), Some((Path::new(root), OsStr::new("web1"))));
            assert_eq!(display_name(Path::new(path)), "network namespace web1");
        }
        assert_eq!(root_and_name(Path::new("/proc/17/ns/net")), None);
        assert_eq!(display_name(Path::new("/proc/17/ns/net")), "network namespace /proc/17/ns/net");
    }

    #[test]
    #[ignore = "needs root"]
    fn invalid_references_are_refused_with_a_hint() {
        in_own_netns(async || {
            for (reference, code, error) in [
                ("", ErrorCode::Invalid, "the network namespace has no name"),
                ("no-such-name", ErrorCode::NotFound, "there is no network namespace named no-such-name"),
                ("4194305", ErrorCode::NotFound, "there is no process 4194305"),
                ("/no/such/path", ErrorCode::NotFound, "there is no /no/such/path"),
                ("/proc/self/ns/mnt", ErrorCode::Invalid, "/proc/self/ns/mnt is not a network namespace"),
                ("/dev/null", ErrorCode::Invalid, "/dev/null is not a network namespace"),
                (
                    OWN_NETNS,
                    ErrorCode::Invalid,
                    "/proc/thread-self/ns/net is the host's own network namespace",
                ),
            ] {
                let api_error = resolve(reference).unwrap_err();
                assert_eq!((api_error.code, api_error.error.as_str()), (code, error));
                assert!(api_error.hint.is_some(), "{reference:?}");
            }
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_file_that_is_no_namespace_is_not_opened() {
        let dir = tempfile::tempdir().unwrap();
        let fifo = dir.path().join("fifo");
        nix::unistd::mkfifo(&fifo, nix::sys::stat::Mode::S_IRWXU).unwrap();
        // Opening a socket fails, so its error tells whether that was tried.
        let socket = dir.path().join("socket");
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        for path in [fifo, socket, dir.path().to_owned()] {
            let error = resolve(path.to_str().unwrap()).unwrap_err().error;
            assert_eq!(error, format!("{} is not a network namespace", path.display()));
        }
    }

    #[test]
    #[ignore = "needs root"]
    fn entering_a_namespace_that_is_gone_fails_with_a_clear_error() {
        in_own_netns(async || {
            let netns = Netns::new();
            let reference = netns.reference();
            assert_eq!(Netlink::interfaces_in(&reference).await.unwrap(), BTreeSet::from(["lo".to_owned()]));
            drop(netns);
            assert!(!exists(&reference));
            let error = Netlink::interfaces_in(&reference).await.unwrap_err();
            assert!(format!("{error:#}").contains("is gone"), "{error:#}");
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn a_path_that_leads_to_another_namespace_counts_as_gone() {
        in_own_netns(async || {
            let (one, other) = (Netns::new().reference(), Netns::new());
            let stale = NetnsRef { path: other.reference().path, ..one };
            assert!(!exists(&stale));
            assert!(run_in(&stale, || Ok(())).await.is_err());
        });
    }
}
