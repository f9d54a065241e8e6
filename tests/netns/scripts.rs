//! Runs the scripts in `netns-scripts` as users do.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::binaries;
use overlay_harness::command::output;

#[test]
fn the_demo_runs_and_shows_its_results() -> Result<()> {
    let output_text = output(script("demo.sh")?.env("OVERLAY_LAB", unique("demo")))?;
    for text in [
        "overlayctl cluster init",
        "overlayctl network create mynet",
        "4789",
        "vni",
        "0% packet loss",
        "sold bread to 198.51.100.100",
        "sold wine to [2001:",
        "xdp_redirect: ",
        "On n3, the interface of a container is down: web3",
    ] {
        ensure!(output_text.contains(text), "the demo does not show {text:?}:\n{output_text}");
    }
    expect_lab_removed(&unique("demo"))
}

#[test]
fn an_interactive_lab_starts_and_stops() -> Result<()> {
    let name = unique("play");
    let lab = |arguments: &[&str]| output(script("lab.sh")?.args(arguments).env("OVERLAY_LAB", &name));
    let result = lab(&["up"]).and_then(|_| lab(&["shell", "n2", "overlayctl", "node", "ls"]));
    let down = lab(&["down"]);
    let nodes = result?;
    ensure!(["n1", "n2", "n3"].iter().all(|node| nodes.contains(node)), "{nodes}");
    down?;
    expect_lab_removed(&name)
}

fn script(name: &str) -> Result<Command> {
    let programs: PathBuf =
        binaries::overlayd()?.parent().context("the program has no parent folder")?.into();
    let mut command = Command::new(binaries::workspace().join("netns-scripts").join(name));
    command.env("OVERLAY_BIN_DIR", programs);
    Ok(command)
}

/// A name for a lab that no other test run uses.
fn unique(purpose: &str) -> String {
    format!("{purpose}{}", std::process::id())
}

fn expect_lab_removed(lab: &str) -> Result<()> {
    let namespaces = output(Command::new("ip").args(["netns", "list"]))?;
    let mounts = std::fs::read_to_string("/proc/self/mounts")?;
    let files = output(Command::new("find").args(["/etc", "-maxdepth", "2", "-path", "/etc/netns/*"]))?;
    let all = [&namespaces, &mounts, &files].into_iter().flat_map(|list| list.lines());
    let left: Vec<_> = all.filter(|line| line.contains(lab)).collect();
    ensure!(left.is_empty(), "the lab left {left:?} behind");
    Ok(())
}
