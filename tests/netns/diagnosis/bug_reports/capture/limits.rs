//! Captures under a flood, and their ends.

use std::process::Command;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use overlay_harness::traffic::tcp_transfer;
use overlay_harness::{Lab, LabEndpoint, Node, command, eventually};

use super::{Capture, TIMEOUT, counts, exchange, tshark};
use crate::steps::{expect_error, memory, memory_of_process, name};

/// As many captures as a node allows, none of which is read. Half of the programs are suspended.
pub(crate) fn floods_cost_no_memory(node: &Node, here: &LabEndpoint, there: &LabEndpoint) -> Result<()> {
    let before = memory(node)?;
    let mut captures: Vec<_> =
        (0..8).map(|_| Capture::start(node, here, &["-w", "-"])).collect::<Result<_>>()?;
    expect_error(node, &["capture", &name(here), "-w", "-"], &["8 captures"])?;
    captures[..4].iter().try_for_each(|capture| capture.signal(Signal::SIGSTOP))?;
    tcp_transfer(&here.netns, &there.netns, there.ip4(), 200 << 20)?;
    tcp_transfer(&there.netns, &here.netns, here.ip6(), 200 << 20)?;
    exchange(here, there, 50_000)?;
    let grown = memory(node)?.saturating_sub(before);
    println!("8 captures have taken {grown} kB of the agent's memory");
    ensure!(grown < 32 << 10, "the agent has grown by {grown} kB");

    for capture in captures.split_off(4) {
        let own = memory_of_process(capture.child.id())?;
        ensure!(own < 32 << 10, "overlayctl has {own} kB");
        capture.signal(Signal::SIGINT)?;
        let said = capture.end(1)?;
        ensure!(said.contains("nobody reads") && counts(&said)?.1 > 50_000, "{said}");
    }
    drop(captures);
    eventually("the agent closes its packet sockets", TIMEOUT, || {
        let sockets = here.netns.output(Command::new("ss").args(["--packet", "--no-header"]))?;
        ensure!(sockets.is_empty(), "{sockets}");
        Ok(())
    })
}

pub(crate) fn ends_with_its_reader_and_its_agent(
    lab: &Lab,
    node: &Node,
    here: &LabEndpoint,
    there: &LabEndpoint,
) -> Result<()> {
    let mut capture = Capture::start(node, here, &["-w", "-"])?;
    drop(capture.stdout()?);
    exchange(here, there, 1)?;
    capture.end(0)?;

    let pipe = lab.folder().join("pipe");
    command::output(Command::new("mkfifo").arg(&pipe))?;
    let flags = ["-c", "2", "-w", &pipe.display().to_string()];
    let reader = std::thread::spawn(move || tshark(std::fs::File::open(pipe)?, &["frame.len"]));
    let capture = Capture::start(node, here, &flags)?;
    exchange(here, there, 1)?;
    capture.end(0)?;
    ensure!(reader.join().expect("it does not panic")?.len() == 2);

    let said = Capture::start(node, here, &["-w", "/dev/full"])?.end(1)?;
    ensure!(said.contains("/dev/full: No space") && said.contains("hint: "), "{said}");

    let capture = Capture::start(node, here, &["-w", "-"])?;
    node.stop()?;
    let said = capture.end(1)?;
    ensure!(said.contains("overlayd has stopped") && !node.socket().exists(), "{said}");
    node.start()?;

    let capture = Capture::start(node, here, &["-w", "-"])?;
    here.netns.delete()?;
    let said = capture.end(0)?;
    ensure!(said.contains("is gone"), "{said}");
    expect_error(node, &["capture", &name(here), "-w", "-"], &["has no interface"])
}
