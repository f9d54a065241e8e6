//! How long commands take in a cluster with three managers, with real agents and real disks.
//!
//! The time runs from a request at the local API of one manager to its response. By then, a majority of the managers
//! has synced the command to disk, and the manager that got the request has applied it. The test runs with almost no
//! intent, and with the intent of a large cluster, which another node then joins.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology};

use crate::agent::{cpu_time, milliseconds};
use crate::report::{percentile, progress};

/// The number of commands at each of two managers. They create and remove a network and a service in turn.
const COMMANDS: usize = 500;
/// The size of a large cluster's intent.
const NETWORKS: usize = 1_000;
const SERVICES: usize = 5_000;
/// The number of parallel requests that create this intent.
const PARALLEL_REQUESTS: usize = 16;

pub(crate) fn print() -> Result<()> {
    let lab = Lab::new(Topology::of(4).without_capture())?;
    progress("forming a cluster of three managers");
    let [leader, other, third, joiner] = lab.nodes::<4>();
    lab.form_managers_of(&[leader, other, third])?;
    let title = format!("{COMMANDS} commands, three managers, ms");
    println!("\n{title:<56}{:>8}{:>8}{:>8}", "p50", "p99", "CPU");
    send_request(leader, "POST /v1/networks", r#"{"name":"home"}"#)?;
    let with_small = time_commands("almost no intent", [leader, other, third])?;
    let large = format!("{NETWORKS} networks, {SERVICES} services");
    let started = Instant::now();
    create_many(leader, NETWORKS, |number| ("POST /v1/networks", format!(r#"{{"name":"net{number}"}}"#)))?;
    create_many(leader, SERVICES, |number| {
        let network = number % NETWORKS;
        ("POST /v1/services", format!(r#"{{"name":"service{number}","networks":["net{network}"]}}"#))
    })?;
    let made = milliseconds(started) / 1_000.0;
    let with_large = time_commands(&large, [leader, other, third])?;
    let [time, cpu] = [0, 1].map(|figure| with_large[figure] / with_small[figure]);
    println!("{:<56}{time:>8.2}{cpu:>16.2}", "large to small, at the leader (goal: 1)");
    println!("{:<56}{made:>8.1}", format!("creating them, {PARALLEL_REQUESTS} at a time, s"));

    progress("a node joins");
    joiner.start()?;
    let token = leader.ctl(&["cluster", "join-token", "-q", "worker"])?;
    let started = Instant::now();
    joiner.join_cluster(token.trim(), other)?;
    joiner.wait_ready(READY_TIMEOUT)?;
    let ready = milliseconds(started);
    progress("");
    println!("{:<56}{ready:>8.0}", "time until a node that joins is ready, ms");
    Ok(())
}

/// Returns the median time of a command at the leader, and the CPU time of all three managers for one.
fn time_commands(intent: &str, managers @ [leader, other, _]: [&Node; 3]) -> Result<[f64; 2]> {
    let used = || managers.into_iter().map(cpu_time).sum::<Result<Duration>>();
    let mut figures = Vec::new();
    for (target, manager) in [("at the leader", leader), ("at another manager", other)] {
        let row = format!("{intent}, {target}");
        progress(&row);
        let before = used()?;
        let times = commands(manager)?;
        let cpu = (used()? - before).as_secs_f64() * 1e3 / COMMANDS as f64;
        progress("");
        println!("{row:<56}{:>8.1}{:>8.1}{cpu:>8.1}", percentile(&times, 50), percentile(&times, 99));
        figures.push([percentile(&times, 50), cpu]);
    }
    Ok(figures[0])
}

/// Creates `count` objects with parallel requests.
fn create_many(
    manager: &Node,
    count: usize,
    build_request: impl Fn(usize) -> (&'static str, String) + Sync,
) -> Result<()> {
    thread::scope(|scope| {
        let build_request = &build_request;
        let worker = |first: usize| {
            scope.spawn(move || {
                (first..count).step_by(PARALLEL_REQUESTS).try_for_each(|number| {
                    let (head, body) = build_request(number);
                    if number % 100 == 0 {
                        progress(&format!("{head}: {number} of {count}"));
                    }
                    send_request(manager, head, &body)
                })
            })
        };
        let workers: Vec<_> = (0..PARALLEL_REQUESTS).map(worker).collect();
        workers
            .into_iter()
            .try_for_each(|worker| worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Returns how long each command took, in milliseconds.
fn commands(manager: &Node) -> Result<Vec<f64>> {
    (0..COMMANDS)
        .map(|number| {
            let started = Instant::now();
            match number % 4 {
                0 => send_request(manager, "POST /v1/networks", r#"{"name":"bench"}"#)?,
                1 => send_request(manager, "DELETE /v1/networks/bench", "")?,
                2 => send_request(manager, "POST /v1/services", r#"{"name":"bench","networks":["home"]}"#)?,
                _ => send_request(manager, "DELETE /v1/services/bench", "")?,
            }
            Ok(milliseconds(started))
        })
        .collect()
}

fn send_request(manager: &Node, request: &str, body: &str) -> Result<()> {
    let mut stream = UnixStream::connect(manager.socket())?;
    let head = "HTTP/1.0\r\nHost: overlayd\r\nConnection: close\r\nContent-Type: application/json";
    write!(stream, "{request} {head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    ensure!(
        response.split(' ').nth(1).is_some_and(|status| status.starts_with('2')),
        "{request}: {response}"
    );
    Ok(())
}
