//! Runs the host's programs in a path's network namespaces, all on one core, as in [`crate::measure`].

use std::process::{Child, Command, Stdio};

use anyhow::Result;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use overlay_harness::Netns;

pub(crate) fn run(netns: &Netns, line: &str) -> Result<String> {
    netns.output(&mut on_first_core(line))
}

pub(crate) fn on_first_core(line: &str) -> Command {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("exec taskset --cpu-list 0 {line}")).current_dir("/");
    shell
}

/// Dropping it stops the server.
pub(crate) struct Server(Child);

impl Server {
    pub(crate) fn start(netns: &Netns, line: &str) -> Result<Self> {
        netns.start(on_first_core(line).stdout(Stdio::null()).stderr(Stdio::null())).map(Self)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // PostgreSQL ends its sessions and frees its shared memory on this signal.
        let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGINT);
        let _ = self.0.wait();
    }
}
