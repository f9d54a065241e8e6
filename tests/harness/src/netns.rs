//! Network namespaces, and running code and programs inside them.
//!
//! setns(2) changes the namespace of the calling thread only. So code that runs inside a namespace gets its own thread,
//! and a program that such a thread starts is in the namespace too.

use std::fmt;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::thread::JoinHandle;

use anyhow::{Context as _, Result, anyhow};
use nix::sched::{CloneFlags, setns};
use rtnetlink::packet_route::link::LinkAttribute;
use rtnetlink::{Handle, LinkUnspec};

use crate::command;
use crate::netns_files::{self, TcpTable};

/// A named network namespace. Clones refer to the same namespace. The [`crate::Lab`] that created it removes it.
#[derive(Clone, PartialEq, Eq)]
pub struct Netns {
    name: Arc<str>,
}

impl Netns {
    pub(crate) fn create(name: &str, tcp_table: TcpTable) -> Result<Self> {
        on_new_thread(|| {
            netns_files::create_and_enter(name, tcp_table)?;
            let loopback = LinkUnspec::new_with_name("lo").up().build();
            ask_kernel(async |netlink| netlink.link().set(loopback).execute().await)
        })?;
        Ok(Self { name: name.into() })
    }

    /// Gives a name to a namespace that exists already, such as that of a container.
    pub(crate) fn name_existing(name: &str, path: &Path) -> Result<Self> {
        netns_files::give_name(name, path)?;
        Ok(Self { name: name.into() })
    }

    /// The name, for `ip netns` and `overlayctl endpoint attach --netns`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The path of the namespace's file.
    pub fn path(&self) -> PathBuf {
        netns_files::path(&self.name)
    }

    /// Runs a closure in the namespace, on a new thread, and waits for its end.
    ///
    /// # Errors
    /// The closure fails, or the namespace does not exist any more.
    pub fn run<T: Send>(&self, inside: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        on_new_thread(|| {
            self.enter()?;
            inside()
        })
    }

    /// Starts a closure in the namespace, on a new thread, and does not wait for it.
    pub fn spawn<T: Send + 'static>(
        &self,
        inside: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> JoinHandle<Result<T>> {
        let netns = self.clone();
        std::thread::spawn(move || {
            netns.enter()?;
            inside()
        })
    }

    /// Runs a program in the namespace, waits for its end, and returns its stdout.
    ///
    /// # Errors
    /// The program fails. The error contains everything that it printed.
    pub fn output(&self, command: &mut Command) -> Result<String> {
        self.run(|| command::output(command)).with_context(|| format!("in {self}"))
    }

    /// Starts a program in the namespace, and does not wait for it.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn start(&self, command: &mut Command) -> Result<Child> {
        self.run(|| command.spawn().with_context(|| format!("cannot run {}", command::command_line(command))))
    }

    /// Runs one `ip` command in the namespace. The arguments are written as on the command line.
    ///
    /// # Errors
    /// `ip` fails; the error contains its output.
    pub fn ip(&self, arguments: &str) -> Result<String> {
        self.output(Command::new("ip").args(arguments.split_whitespace()))
    }

    /// Runs several `ip` commands, one in each line, in one process.
    ///
    /// # Errors
    /// A command fails. Those after it do not run.
    pub fn ip_batch(&self, lines: &str) -> Result<()> {
        self.run(|| command::output_for(Command::new("ip").args(["-batch", "-"]), lines))
            .with_context(|| format!("in {self}:\n{lines}"))
            .map(drop)
    }

    /// Makes a request to the kernel for which the `ip` of Debian 12 has no words.
    ///
    /// # Errors
    /// The kernel refuses it.
    pub fn netlink(
        &self,
        request: impl AsyncFnOnce(Handle) -> Result<(), rtnetlink::Error> + Send,
    ) -> Result<()> {
        self.run(|| ask_kernel(request))
    }

    /// Lets a device take frames of up to so many bytes, of both address families.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn set_gso_max_size(&self, device: &str, bytes: u32) -> Result<()> {
        let mut link = LinkUnspec::new_with_name(device).build();
        link.attributes.extend([LinkAttribute::GsoMaxSize(bytes), LinkAttribute::GsoIpv4MaxSize(bytes)]);
        self.netlink(async |netlink| netlink.link().set(link).execute().await)
    }

    /// Sets a kernel parameter in the namespace. The name is written as for `sysctl`.
    ///
    /// # Errors
    /// The parameter does not exist, or the kernel rejects the value.
    pub fn sysctl(&self, name: &str, value: &str) -> Result<()> {
        let path = format!("/proc/sys/{}", name.replace('.', "/"));
        self.run(|| std::fs::write(&path, value).with_context(|| path.clone()))
    }

    /// The names of the namespace's interfaces, sorted.
    ///
    /// # Errors
    /// The namespace does not exist any more.
    pub fn interfaces(&self) -> Result<Vec<String>> {
        let links: serde_json::Value = serde_json::from_str(&self.ip("-json link show")?)?;
        let links = links.as_array().ok_or_else(|| anyhow!("ip gave no list of links"))?;
        let mut names: Vec<_> =
            links.iter().filter_map(|link| link["ifname"].as_str().map(str::to_owned)).collect();
        names.sort();
        Ok(names)
    }

    /// Removes the namespace and every interface in it.
    ///
    /// # Errors
    /// The namespace does not exist any more.
    pub fn delete(&self) -> Result<()> {
        netns_files::remove(&self.name)
    }

    fn enter(&self) -> Result<()> {
        let file = File::open(self.path()).with_context(|| format!("the namespace {self} does not exist"))?;
        setns(file, CloneFlags::CLONE_NEWNET).with_context(|| format!("cannot enter the namespace {self}"))
    }
}

fn on_new_thread<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    std::thread::scope(|scope| scope.spawn(work).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Makes a request in the namespace of the calling thread.
fn ask_kernel(request: impl AsyncFnOnce(Handle) -> Result<(), rtnetlink::Error>) -> Result<()> {
    tokio::runtime::Builder::new_current_thread().enable_io().build()?.block_on(async {
        let (connection, handle, _) = rtnetlink::new_connection()?;
        tokio::spawn(connection);
        Ok(request(handle).await?)
    })
}

impl fmt::Display for Netns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl fmt::Debug for Netns {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
