//! Clusters of 10 and of 100 real agents on one machine: how long a node takes to join, how soon all nodes reach a new
//! endpoint, and what each agent uses. All agents share the machine's cores, so the times grow with the work of all together.

use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::socket::bind_udp;
use overlay_harness::{Lab, LabEndpoint, Node, Topology};

use crate::Effort;
use crate::agent::{PORT, TIMEOUT, cpu_time, milliseconds, with_echo_servers};
use crate::idle::AtRest;
use crate::report::{median, percentile, progress};

const SIZES: [u8; 2] = [10, 100];
const MANAGERS: usize = 3;
const ATTACHES: usize = 11;
/// Peers that have not responded are asked again after this time.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The time in which the agents finish what a change has started, such as the repetitions of a push.
const AFTERMATH: Duration = Duration::from_millis(500);

const NEIGHBOURS_LIMIT: &str = "/proc/sys/net/ipv4/neigh/default/gc_thresh3";

/// The name of a figure, and its value.
type Row = (&'static str, f64);

pub(crate) fn print(effort: &Effort) -> Result<()> {
    // All namespaces share this limit. Each node has an entry for each peer, and so has each probe.
    let (limit, needed) = (std::fs::read_to_string(NEIGHBOURS_LIMIT)?, 2 * u32::from(SIZES[1]).pow(2));
    if limit.trim().parse::<u32>()? < needed {
        println!("\n{} real agents were not measured; hint: write {needed} to {NEIGHBOURS_LIMIT}", SIZES[1]);
        return Ok(());
    }
    for size in SIZES {
        let rows = measure(size, effort)?;
        println!("\n{size} real agents, {MANAGERS} of them managers");
        for (name, value) in rows {
            println!("{name:<64}{value:>8.2}");
        }
    }
    Ok(())
}

fn measure(size: u8, effort: &Effort) -> Result<Vec<Row>> {
    let lab = Lab::new(Topology::of(size).without_capture())?;
    let (managers, workers) = lab.all_nodes().split_at(MANAGERS);
    lab.form_managers_of(&managers.iter().collect::<Vec<_>>())?;
    let joins = time_joins(&managers[0], workers)?;
    let followed = workers.iter().map(|node| Ok(node.status()?.manager.map(|manager| manager.addr.ip())));
    let followed = followed.collect::<Result<Vec<_>>>()?;
    let followers = |manager: &Node| followed.iter().filter(|addr| **addr == Some(manager.addr())).count();
    let most_followers = managers.iter().map(followers).max().unwrap_or_default();

    progress("attaching an endpoint to each node");
    managers[0].ctl(&["network", "create", "bench", "--subnet", "10.77.0.0/16"])?;
    let peers = lab.all_nodes().iter().map(|node| lab.attach(node, "bench", node.name(), &[]));
    let peers = peers.collect::<Result<Vec<_>>>()?;
    let (rest, manager_rest) = {
        let all = AtRest::measure(&lab.all_nodes().iter().collect::<Vec<_>>(), effort)?;
        (AtRest::median(&all[MANAGERS..]), AtRest::median(&all[..MANAGERS]))
    };
    let (reached, cpu) =
        with_echo_servers(&peers, || time_attaches(&lab, workers, &peers, rest.cpu_percent))?;
    Ok(vec![
        ("join until the node is ready, median of the last five, ms", median(&joins[joins.len() - 5..])),
        (
            "share of the workers that follow the busiest manager",
            most_followers as f64 / workers.len() as f64,
        ),
        ("attach until all nodes have responded, median, ms", median(&reached)),
        ("the same, max", percentile(&reached, 100)),
        ("CPU time of another worker for that endpoint, ms", cpu),
        ("a worker at rest: CPU, % of one core", rest.cpu_percent),
        ("a worker at rest: resident memory, MiB", rest.resident),
        ("a manager at rest: CPU, % of one core", manager_rest.cpu_percent),
        ("a manager at rest: resident memory, MiB", manager_rest.resident),
    ])
}

/// Lets one worker join after the other. Returns how long each took until it was ready, in milliseconds.
fn time_joins(manager: &Node, workers: &[Node]) -> Result<Vec<f64>> {
    let token = manager.ctl(&["cluster", "join-token", "-q", "worker"])?;
    let time_join = |node: &Node| {
        progress(&format!("{} joins", node.name()));
        node.start()?;
        let started = Instant::now();
        node.join_cluster(token.trim(), manager)?;
        node.wait_ready(READY_TIMEOUT)?;
        Ok(milliseconds(started))
    };
    workers.iter().map(time_join).collect()
}

/// Attaches endpoints to the first worker. Returns how long each took from the start of the command until all peers had responded,
/// and the CPU time that the other workers' agents needed for one, beyond `idle_percent`. All are in milliseconds.
fn time_attaches(
    lab: &Lab,
    workers: &[Node],
    peers: &[LabEndpoint],
    idle_percent: f64,
) -> Result<(Vec<f64>, f64)> {
    let (node, others) = (&workers[0], &workers[1..]);
    let used = || others.iter().map(cpu_time).sum::<Result<Duration>>();
    let (mut reached, mut cpu) = (Vec::new(), Vec::new());
    for number in 1..=ATTACHES {
        progress(&format!("attach {number} of {ATTACHES}"));
        let name = format!("probe{number}");
        let netns = lab.namespace(&name)?;
        let (before, started) = (used()?, Instant::now());
        node.attach(&netns, "bench", &name, &[])?;
        wait_for_all(&netns.run(|| bind_udp(("0.0.0.0".parse::<IpAddr>()?, 0)))?, peers)?;
        reached.push(milliseconds(started));
        std::thread::sleep(AFTERMATH);
        let each = used()?.saturating_sub(before).as_secs_f64() * 1e3 / others.len() as f64;
        cpu.push(each - milliseconds(started) * idle_percent / 100.0);
    }
    progress("");
    Ok((reached, median(&cpu)))
}

/// Sends requests until each peer has responded.
fn wait_for_all(socket: &UdpSocket, peers: &[LabEndpoint]) -> Result<()> {
    let mut silent: Vec<IpAddr> = peers.iter().map(LabEndpoint::ip4).collect();
    socket.set_read_timeout(Some(RETRY_INTERVAL))?;
    let deadline = Instant::now() + TIMEOUT;
    while !silent.is_empty() {
        ensure!(Instant::now() < deadline, "no response from {silent:?} within {TIMEOUT:?}");
        for peer in &silent {
            socket.send_to(b"?", (*peer, PORT))?;
        }
        while !silent.is_empty()
            && let Ok((_, from)) = socket.recv_from(&mut [0; 1])
        {
            silent.retain(|peer| *peer != from.ip());
        }
    }
    Ok(())
}
