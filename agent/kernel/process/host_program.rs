//! Runs programs of the host, such as `nft`. An agent in a container uses the host's programs too: they fit the host's kernel
//! and the rules that are there already, and the container's image need not have them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::process::{Command, Output, Stdio};
use std::thread;

use nix::sched::{CloneFlags, setns, unshare};

/// The mount namespace of the host.
const HOST: &str = "/proc/1/ns/mnt";
/// That of the calling thread.
const OWN: &str = "/proc/thread-self/ns/mnt";

/// Runs a program in the calling thread's network namespace, and returns its output. If the host has no such program, the
/// agent's own image may have it.
///
/// # Errors
/// The program is not installed, or cannot be started.
pub(crate) fn run(program: &str, arguments: &[&str], input: &str) -> io::Result<Output> {
    let on_host = || {
        enter_host()?;
        run_here(program, arguments, input)
    };
    // Only this thread enters the host's namespace, and it ends afterwards.
    let output = thread::scope(|scope| scope.spawn(on_host).join());
    match output {
        Ok(Ok(output)) => Ok(output),
        _ => run_here(program, arguments, input),
    }
}

fn run_here(program: &str, arguments: &[&str], input: &str) -> io::Result<Output> {
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn()?;
    // If the program ends early, its output says why.
    let written = child.stdin.take().map(|mut stdin| stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    if output.status.success() {
        written.transpose()?;
    }
    Ok(output)
}

/// Lets the calling thread see the host's files.
fn enter_host() -> io::Result<()> {
    if fs::metadata(OWN)?.ino() != fs::metadata(HOST)?.ino() {
        let host = File::open(HOST)?;
        unshare(CloneFlags::CLONE_FS)?;
        setns(host, CloneFlags::CLONE_NEWNS)?;
    }
    Ok(())
}
