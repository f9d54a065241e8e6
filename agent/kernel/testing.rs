//! Network namespaces for tests. Each test has its own, so no test sees the machine's interfaces or those of another
//! test.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;
use std::sync::mpsc::{self, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use nix::sched::{CloneFlags, unshare};
use nix::unistd::{getpid, gettid};
use overlay_core::cluster::model::{NetnsId, NetnsRef};
use tokio::time::timeout;

/// A test that runs longer than this hangs.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a test in a new namespace, which plays the role of the agent's namespace. The test gets its own thread and its
/// own runtime.
pub(crate) fn in_own_netns<T: AsyncFnOnce() + Send + 'static>(test: T) {
    let thread = thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).expect("these tests run as root");
        ip("link set lo up");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async { timeout(TEST_TIMEOUT, test()).await.expect("the test hangs") });
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

/// Runs `ip` in the calling thread's namespace.
pub(crate) fn ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split_whitespace()).output().unwrap();
    assert!(output.status.success(), "ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// A namespace that exists until this value is dropped. A thread keeps it open, so no file is left behind.
pub(crate) struct Netns {
    reference: NetnsRef,
    holder: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Netns {
    pub(crate) fn new() -> Self {
        let (stop, stopped) = mpsc::channel();
        let (ready, reference) = mpsc::channel();
        let thread = thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).expect("these tests run as root");
            let path = format!("/proc/{}/task/{}/ns/net", getpid(), gettid());
            let metadata = fs::metadata(&path).unwrap();
            let id = NetnsId { dev: metadata.dev(), ino: metadata.ino() };
            ready.send(NetnsRef { path: path.into(), id }).unwrap();
            // The wait ends when the sender is dropped.
            stopped.recv().unwrap_err();
        });
        Self { reference: reference.recv().unwrap(), holder: Some((stop, thread)) }
    }

    pub(crate) fn reference(&self) -> NetnsRef {
        self.reference.clone()
    }

    /// Runs `ip` in this namespace.
    pub(crate) async fn ip(&self, arguments: &str) -> String {
        let arguments = arguments.to_owned();
        super::netns::run_in(&self.reference, move || Ok(ip(&arguments))).await.unwrap()
    }
}

impl Drop for Netns {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.holder.take() {
            drop(stop);
            thread.join().unwrap();
            // A thread can be joined a moment before the kernel takes it out of /proc.
            while super::netns::exists(&self.reference) {
                thread::yield_now();
            }
        }
    }
}
