//! What an endpoint with a policy costs its node and a peer: to attach it, and while nothing happens. Each number of endpoints gets a
//! new cluster.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Netns, Node, Topology, eventually};

use crate::Effort;
use crate::agent::cpu_time;
use crate::report::progress;

/// The numbers of endpoints. A rough run leaves out the last.
const COUNTS: [usize; 3] = [40, 400, 4000];

/// Ten times the endpoints may cost so many times the CPU time.
const GOAL: &str = "11";

/// The rows, each with the goal for its ratios.
const ROWS: [(&str, &str); 7] = [
    ("CPU time to attach all, s: the node", GOAL),
    ("CPU time to attach all, s: a peer", GOAL),
    ("CPU time to attach one more, ms: the node", ""),
    ("CPU time to attach one more, ms: a peer", ""),
    ("CPU while idle, % of one core: the node", ""),
    ("CPU while idle, % of one core: a peer", ""),
    ("time to attach all, s", ""),
];

/// The rule of the policy, for both directions.
const RULE: &str = "all port 80";

/// The number of endpoints that are attached in parallel, as when a host's containers start.
const PARALLEL_ATTACHES: usize = 16;

/// How long after an attach the agent's CPU time still counts, since the agent also reacts to events that its own
/// changes cause.
pub(crate) const SETTLE_TIME: Duration = Duration::from_millis(300);

/// The lab keeps each namespace open.
pub(crate) fn allow_most_files() -> Result<()> {
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files)?)
}

pub(crate) fn print(effort: &Effort) -> Result<()> {
    allow_most_files()?;
    let counts = &COUNTS[..COUNTS.len() - usize::from(effort.is_rough)];
    let columns = counts.iter().map(|count| measure(effort, *count)).collect::<Result<Vec<_>>>()?;
    progress("");
    print!("\n{:<44}", "a node's endpoints, with a policy");
    counts.iter().for_each(|count| print!("{count:>8}"));
    counts.windows(2).for_each(|pair| print!("{:>13}", format!("{} to {}", pair[0], pair[1])));
    println!("{:>6}", "goal");
    for (row, (title, goal)) in ROWS.into_iter().enumerate() {
        print!("{title:<44}");
        columns.iter().for_each(|column| print!("{:>8.2}", column[row]));
        columns.windows(2).for_each(|pair| print!("{:>13.1}", pair[1][row] / pair[0][row]));
        println!("{goal:>6}");
    }
    Ok(())
}

/// Returns the values of the [`ROWS`] for so many endpoints.
fn measure(effort: &Effort, count: usize) -> Result<Vec<f64>> {
    let lab = Lab::new(Topology::of(2).without_capture())?;
    // The peer is the manager.
    let [peer, node] = lab.nodes();
    let nodes = [node, peer];
    progress(&format!("making {count} namespaces"));
    let netns = (0..count).map(|number| lab.namespace(&format!("c{number}"))).collect::<Result<Vec<_>>>()?;
    let probe = lab.namespace("probe")?;
    lab.form_cluster()?;
    peer.ctl(&["network", "create", "bench", "--subnet", "10.88.0.0/16"])?;
    peer.ctl(&["policy", "create", "bench", "--for", "all", "--in", RULE, "--out", RULE])?;
    // A peer has entries only for the networks of its own endpoints. A node's first endpoint also loads programs.
    let first = [lab.attach(node, "bench", "first", &[])?, lab.attach(peer, "bench", "peer", &[])?];
    std::thread::sleep(SETTLE_TIME);

    progress(&format!("attaching {count} endpoints"));
    let began = Instant::now();
    let all = cpu_seconds(nodes, SETTLE_TIME, || attach_all(node, &netns))?;
    let took = began.elapsed().saturating_sub(SETTLE_TIME);
    eventually("the peer knows all endpoints", READY_TIMEOUT, || {
        ensure!(peer.endpoints()?.len() == count + first.len());
        Ok(())
    })?;
    let mut rounds = Vec::new();
    for round in 1..=effort.attaches.div_ceil(5) {
        progress(&format!("attach {round}, beside {count} endpoints"));
        rounds
            .push(cpu_seconds(nodes, SETTLE_TIME, || node.attach(&probe, "bench", "probe", &[]).map(drop))?);
        node.ctl(&["endpoint", "detach", "bench/probe"])?;
        std::thread::sleep(SETTLE_TIME);
    }
    // A median would leave out the periodic work.
    let one_more =
        [0, 1].map(|side| rounds.iter().map(|it| it[side] * 1e3).sum::<f64>() / rounds.len() as f64);
    progress("watching idle agents");
    let idle =
        cpu_seconds(nodes, effort.idle, || Ok(()))?.map(|used| used / effort.idle.as_secs_f64() * 100.0);
    Ok([all, one_more, idle].into_iter().flatten().chain([took.as_secs_f64()]).collect())
}

/// The CPU time of both agents during `work` and the pause after it.
pub(crate) fn cpu_seconds(
    [node, peer]: [&Node; 2],
    pause: Duration,
    work: impl FnOnce() -> Result<()>,
) -> Result<[f64; 2]> {
    let before = [cpu_time(node)?, cpu_time(peer)?];
    work()?;
    std::thread::sleep(pause);
    Ok([cpu_time(node)? - before[0], cpu_time(peer)? - before[1]].map(|used| used.as_secs_f64()))
}

fn attach_all(node: &Node, netns: &[Netns]) -> Result<()> {
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        let attach = || -> Result<()> {
            while let Some(netns) = netns.get(next.fetch_add(1, Ordering::Relaxed)) {
                node.attach(netns, "bench", netns.name(), &[])?;
            }
            Ok(())
        };
        let threads: Vec<_> = (0..PARALLEL_ATTACHES).map(|_| scope.spawn(attach)).collect();
        threads
            .into_iter()
            .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
