//! Watches for moments when a name or a process may have stopped leading to its network namespace.
//!
//! A namespace lives longer than its name and its processes while a socket in it still has data to deliver (TCP
//! retransmits for minutes), and its interfaces live as long as it does. So a container exists while its name or its
//! process exists; the interface proves nothing.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::path::Path;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// Reports mounts, and so the names that namespaces get and lose. `ip netns` and container runtimes mount a namespace
/// at its name, and the kernel reports changes of the mount table (proc_pid_mounts(5)). The table of process 1 has the
/// host's mounts, also when the agent itself runs in a container.
pub struct MountWatch {
    events: AsyncFd<OwnedFd>,
    /// The host's table and the agent's, for [`MountWatch::take_change`]. Each open file reports a change once.
    tables: [File; 2],
}

impl MountWatch {
    /// Starts to watch. It must be called within a runtime.
    ///
    /// # Errors
    /// The mount table cannot be read.
    pub fn new() -> io::Result<Self> {
        let events = register(File::open("/proc/1/mounts")?.into(), Interest::PRIORITY)?;
        Ok(Self { events, tables: [File::open("/proc/1/mounts")?, File::open("/proc/self/mounts")?] })
    }

    /// Whether something may have been mounted or unmounted since the last call. It never lags behind the kernel.
    pub fn take_change(&self) -> bool {
        let mut tables = self.tables.each_ref().map(|table| PollFd::new(table.as_fd(), PollFlags::POLLPRI));
        poll(&mut tables, PollTimeout::ZERO) != Ok(0)
    }

    /// Waits until something was mounted or unmounted since the last call.
    pub async fn changed(&self) {
        match self.events.ready(Interest::PRIORITY).await {
            Ok(mut ready) => ready.clear_ready(),
            Err(_) => wait_for_runtime_end().await,
        }
    }
}

/// Watches one process by a pidfd. It stays correct when the kernel gives the process's id to another process.
pub struct ProcessWatch(AsyncFd<OwnedFd>);

impl ProcessWatch {
    /// Watches the process whose directory in /proc contains `path`. Returns `None` if the path is not in such a
    /// directory, or if the process does not exist.
    pub fn for_path(path: &Path) -> Option<Self> {
        let id = path.strip_prefix("/proc").ok()?.iter().next()?.to_str()?.parse::<libc::pid_t>().ok()?;
        // SAFETY: pidfd_open(2) takes two numbers.
        let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, id, 0) };
        let fd = RawFd::try_from(fd).ok().filter(|fd| *fd >= 0)?;
        // SAFETY: the kernel has just opened the descriptor, and nothing else owns it.
        let fd = unsafe { OwnedFd::from_raw_fd(fd) };
        register(fd, Interest::READABLE).ok().map(Self)
    }

    /// Waits until the process has ended. It returns at once if the process ended before.
    pub async fn exited(&self) {
        if self.0.readable().await.is_err() {
            wait_for_runtime_end().await;
        }
    }
}

fn register(fd: OwnedFd, interest: Interest) -> io::Result<AsyncFd<OwnedFd>> {
    // SAFETY: an owned descriptor stays the same until it is dropped.
    Ok(unsafe { AsyncFd::register_with_interest(fd, interest) }?)
}

/// Registered descriptors fail only when the runtime shuts down. Then nobody waits for the result any more.
async fn wait_for_runtime_end() {
    std::future::pending::<()>().await;
}
