//! What an endpoint with a policy costs the agent: to attach it, and while nothing happens. A node with hundreds of endpoints and one
//! with a tenth of them take turns.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_harness::{Lab, Node, Topology};

use crate::Effort;
use crate::agent::cpu_time;
use crate::report::{median, progress};

/// The numbers of endpoints on the two nodes.
const MANY: usize = 400;
const FEW: usize = 40;

/// The rule of the policy, for both directions.
const RULE: &str = "all port 80";

/// The number of endpoints that are attached in parallel, as when a host's containers start.
const PARALLEL_ATTACHES: usize = 16;

/// How long after an attach the agent's CPU time still counts, since the agent also reacts to events that its own
/// changes cause.
const SETTLE_TIME: Duration = Duration::from_millis(300);

pub(crate) fn print(effort: &Effort) -> Result<()> {
    let lab = Lab::new(Topology::of(2).without_capture())?;
    let nodes = lab.nodes::<2>();
    for node in nodes {
        lab.form_cluster_of(&[node])?;
        node.ctl(&["network", "create", "bench", "--subnet", "10.88.0.0/16"])?;
        node.ctl(&["policy", "create", "bench", "--for", "all", "--in", RULE, "--out", RULE])?;
    }
    let [many, few] = nodes;
    let (_, used_by_few) = attach_many(&lab, few, FEW)?;
    let (took, used) = attach_many(&lab, many, MANY)?;
    println!("\n{:<56}{MANY:>8}{FEW:>8}{:>8}", "a node's endpoints, with a policy", "ratio");
    print_row("CPU time to attach all, s (goal: a ratio of 10)", used, used_by_few);
    let (mut with_many, mut with_few) = (Vec::new(), Vec::new());
    let netns = [lab.namespace("many")?, lab.namespace("few")?];
    for round in 1..=effort.attaches.div_ceil(5) {
        progress(&format!("attach {round}, on both nodes"));
        for ((node, netns), costs) in nodes.iter().zip(&netns).zip([&mut with_many, &mut with_few]) {
            let before = cpu_time(node)?;
            node.attach(netns, "bench", "probe", &[])?;
            std::thread::sleep(SETTLE_TIME);
            costs.push(milliseconds(cpu_time(node)? - before));
            node.ctl(&["endpoint", "detach", "bench/probe"])?;
        }
    }
    print_row("CPU time to attach one more, ms", median(&with_many), median(&with_few));
    progress("watching idle agents");
    let before = [cpu_time(many)?, cpu_time(few)?];
    std::thread::sleep(effort.idle);
    let percent =
        |now: Duration, before: Duration| (now - before).as_secs_f64() / effort.idle.as_secs_f64() * 100.0;
    let [with_many, with_few] = [percent(cpu_time(many)?, before[0]), percent(cpu_time(few)?, before[1])];
    progress("");
    print_row("CPU while idle, % of one core", with_many, with_few);
    println!("{:<56}{took:>8.1}", format!("time to attach {MANY}, {PARALLEL_ATTACHES} at a time, s"));
    Ok(())
}

fn print_row(title: &str, many: f64, few: f64) {
    println!("{title:<56}{many:>8.2}{few:>8.2}{:>8.2}", many / few);
}

/// Attaches many endpoints. Returns how long that takes, and the agent's CPU time, in seconds.
fn attach_many(lab: &Lab, node: &Node, count: usize) -> Result<(f64, f64)> {
    progress("making namespaces");
    let netns =
        (0..count).map(|number| lab.namespace(&format!("c{count}-{number}"))).collect::<Result<Vec<_>>>()?;
    progress("attaching all of them");
    let (next, began, before) = (AtomicUsize::new(0), Instant::now(), cpu_time(node)?);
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
    })?;
    Ok((began.elapsed().as_secs_f64(), (cpu_time(node)? - before).as_secs_f64()))
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
