//! What a worker's data path costs its host: the memory of its maps, and the CPU time of a restart.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result};
use overlay_abi::map;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology};

use crate::agent::cpu_time;
use crate::report::{median, progress};

const ROUNDS: usize = 7;

pub(crate) fn print() -> Result<()> {
    let lab = Lab::new(Topology::of(2).default_flow_table().without_capture())?;
    lab.form_cluster()?;
    let [manager, worker] = lab.nodes();
    manager.ctl(&["network", "create", "bench"])?;
    manager.ctl(&["service", "create", "web", "--network", "bench", "--publish", "8080:80"])?;
    let _backend = lab.attach(worker, "bench", "web1", &["--service", "web"])?;
    let (mut same, mut other) = (Vec::new(), Vec::new());
    for round in 1..=ROUNDS {
        progress(&format!("restart {round} of {ROUNDS}"));
        same.push(restart(worker, || Ok(()))?);
        // Programs on another map are verified again, like those of another build.
        let pin = worker.pins().into_iter().find(|pin| pin.ends_with(map::DROPS)).context("no map DROPS")?;
        other.push(restart(worker, || Ok(fs::remove_file(pin)?))?);
    }
    progress("");
    let (same, other) = (median(&same), median(&other));
    println!("\n{:<56}{:>8}{:>8}", "a worker with one published service", "", "goal");
    println!("{:<56}{:>8.1}{:>8}", "BPF maps, MiB", map_memory(worker)?, 32);
    println!("{:<56}{other:>8.0}", "CPU of a restart that loads its programs, ms");
    println!("{:<56}{same:>8.0}", "CPU of a restart that takes them over, ms");
    println!("{:<56}{:>8.2}{:>8}", "ratio", same / other, 0.2);
    Ok(())
}

/// Returns the agent's CPU time until it is ready again, in milliseconds.
fn restart(node: &Node, while_stopped: impl FnOnce() -> Result<()>) -> Result<f64> {
    node.stop()?;
    while_stopped()?;
    node.start()?;
    node.wait_ready(READY_TIMEOUT)?;
    Ok(cpu_time(node)?.as_secs_f64() * 1e3)
}

/// The kernel's account of all maps that the agent has open, in MiB.
fn map_memory(node: &Node) -> Result<f64> {
    let mut maps = BTreeMap::new();
    for file in fs::read_dir(format!("/proc/{}/fdinfo", node.pid()?))? {
        // The agent may have closed it.
        let info = fs::read_to_string(file?.path()).unwrap_or_default();
        let field = |name| info.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u32>().ok());
        maps.extend(field("map_id:").zip(field("memlock:")));
    }
    Ok(maps.into_values().map(f64::from).sum::<f64>() / f64::from(1 << 20))
}
