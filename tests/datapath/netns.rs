//! Network namespaces, and a private bpffs for the objects that a test pins.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, setns, unshare};
use overlay_harness::Verified;
use overlayd_kernel::bpf::{self, DataPath};
use tempfile::TempDir;

/// The size of the flow table.
pub(crate) const FLOWS: u32 = 1024;

/// Polls until the condition holds, and panics after half a minute: on a busy machine, each step may take long.
pub(crate) fn eventually(condition_name: &str, mut condition: impl FnMut() -> bool) {
    let end = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < end, "{condition_name}: not within 30 s");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// An unnamed network namespace. It disappears once this value is dropped and no process runs in it.
pub(crate) struct Netns(File);

fn current() -> File {
    File::open("/proc/thread-self/ns/net").unwrap()
}

impl Netns {
    /// Creates a namespace and brings its loopback device up.
    pub(crate) fn new() -> Self {
        assert!(
            nix::unistd::geteuid().is_root(),
            "these tests make namespaces and load BPF programs: run them as root"
        );
        let home = current();
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        let netns = Self(current());
        setns(&home, CloneFlags::CLONE_NEWNET).unwrap();
        netns.ip("link set lo up");
        netns
    }

    /// Runs `work` in the namespace. Threads and processes that it starts stay there.
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        let home = current();
        setns(&self.0, CloneFlags::CLONE_NEWNET).unwrap();
        let result = work();
        setns(&home, CloneFlags::CLONE_NEWNET).unwrap();
        result
    }

    /// Runs a command line in the namespace and returns its standard output. Panics if the command fails.
    pub(crate) fn run(&self, command: &str) -> String {
        let mut words = command.split_whitespace();
        let output = self.enter(|| Command::new(words.next().unwrap()).args(words).output().unwrap());
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(output.status.success(), "{command}: {text}{}", String::from_utf8_lossy(&output.stderr));
        text
    }

    /// Runs `ip` in the namespace.
    pub(crate) fn ip(&self, arguments: &str) {
        self.run(&format!("ip {arguments}"));
    }

    /// Lets the programs look up routes, as the agent does for its VXLAN device.
    pub(crate) fn allow_route_lookups(&self, device: &str) {
        self.enter(|| overlayd_kernel::host_settings::allow_route_lookups(device).unwrap());
    }

    /// The path under which other processes can open the namespace.
    pub(crate) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// The index of a device.
    pub(crate) fn ifindex(&self, name: &str) -> u32 {
        self.enter(|| nix::net::if_::if_nametoindex(name).unwrap())
    }

    /// Reads one of a device's counters, such as `tx_bytes`.
    pub(crate) fn counter(&self, device: &str, name: &str) -> u64 {
        // sysfs shows the network namespace of the process that mounted it, so this asks `ip`.
        let json = self.run(&format!("ip -s -j link show dev {device}"));
        let side = if name.starts_with("tx_") { "\"tx\":{" } else { "\"rx\":{" };
        let (_, counters) = json.split_once(side).unwrap();
        let (_, value) = counters.split_once(&format!("\"{}\":", &name[3..])).unwrap();
        value.split([',', '}']).next().unwrap().parse().unwrap()
    }
}

/// A directory on a bpffs that only this thread sees.
pub(crate) struct Bpffs(TempDir);

impl Bpffs {
    pub(crate) fn new() -> Self {
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        mount(None::<&str>, "/", None::<&str>, MsFlags::MS_REC | MsFlags::MS_PRIVATE, None::<&str>).unwrap();
        let bpffs = Self(TempDir::new().unwrap());
        bpf::ensure_bpffs(&bpffs.dir()).unwrap();
        bpffs
    }

    /// The directory for the pinned objects.
    pub(crate) fn dir(&self) -> PathBuf {
        self.0.path().join("bpf").join("overlay")
    }

    /// Opens the data path there, with room for a few flows.
    pub(crate) fn data_path(&self) -> DataPath {
        DataPath::open(&self.dir(), FLOWS).unwrap()
    }

    /// The same with all programs loaded. They are those of an earlier test if possible.
    pub(crate) fn loaded_data_path(&self) -> (DataPath, Borrowed) {
        let reused = Verified::reuse(&self.dir()).unwrap();
        let data_path = self.data_path().load().unwrap();
        (data_path, Borrowed(reused.or_else(|| Some(Verified::hold(&self.dir()).unwrap()))))
    }
}

/// Passes a test's programs on when it is dropped. No packet may reach them any more.
pub(crate) struct Borrowed(Option<Verified>);

impl Drop for Borrowed {
    fn drop(&mut self) {
        if let Some(verified) = self.0.take().filter(|_| !std::thread::panicking()) {
            verified.pass_on().unwrap();
        }
    }
}

impl Drop for Bpffs {
    fn drop(&mut self) {
        // A mount point would keep the temporary directory from being removed.
        let _ = umount2(&self.dir(), MntFlags::MNT_DETACH);
    }
}
