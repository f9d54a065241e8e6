//! What an agent uses while nothing changes.

use std::time::{Duration, Instant};

use anyhow::Result;
use overlay_harness::{Node, Topology};

use crate::Effort;
use crate::agent::{cpu_time, megabytes, resident_megabytes};
use crate::beside::Labs;
use crate::report::{median, progress};

/// Rest is measured for so many times the effort's idle time. It must cover the agent's rare tasks, too.
const REST_FACTOR: u32 = 3;
const NODES: u8 = 3;

pub(crate) fn print(effort: &Effort) -> Result<()> {
    progress("forming a cluster of three");
    let labs = Labs::new(Topology::of(NODES).default_flow_table().without_capture())?;
    for lab in labs.all() {
        lab.form_cluster()?;
        lab.all_nodes()[0].ctl(&["network", "create", "bench"])?;
        for node in lab.all_nodes() {
            lab.attach(node, "bench", node.name(), &[])?;
        }
    }
    let nodes: Vec<_> = labs.all().iter().flat_map(|lab| lab.all_nodes()).collect();
    let all = AtRest::measure(&nodes, effort)?;
    for (cluster, version) in all.chunks(NODES.into()).zip(["", ", beside"]) {
        let (manager, worker) = (cluster[0], AtRest::median(&cluster[1..]));
        let title = format!("overlayd at rest, in a cluster of three{version}");
        println!("\n{title:<56}{:>8}{:>8}{:>8}", "manager", "worker", "goal");
        let row = |title: &str, figure: fn(&AtRest) -> f64, goal: &str| {
            println!("{title:<56}{:>8.2}{:>8.2}{goal:>8}", figure(&manager), figure(&worker));
        };
        row("CPU, % of one core", |it| it.cpu_percent, "≤ 0.3");
        row("resident memory, MiB", |it| it.resident, "≤ 30");
        row("of that, not pages of files, MiB", |it| it.anonymous, "");
    }
    Ok(())
}

#[derive(Clone, Copy)]
pub(crate) struct AtRest {
    pub(crate) cpu_percent: f64,
    /// In MiB, as is the next field.
    pub(crate) resident: f64,
    /// The part that the kernel cannot read again from a file. The rest is mostly the program.
    anonymous: f64,
}

impl AtRest {
    /// Measures the agents of these nodes, all at the same time.
    pub(crate) fn measure(nodes: &[&Node], effort: &Effort) -> Result<Vec<Self>> {
        progress("watching idle agents");
        std::thread::sleep(effort.idle);
        let before = nodes.iter().copied().map(cpu_time).collect::<Result<Vec<_>>>()?;
        let started = Instant::now();
        std::thread::sleep(effort.idle * REST_FACTOR);
        let elapsed = started.elapsed();
        progress("");
        let of = |(node, before): (&Node, Duration)| {
            let used = cpu_time(node)?.saturating_sub(before);
            Ok(Self {
                cpu_percent: used.div_duration_f64(elapsed) * 100.0,
                resident: resident_megabytes(node.pid()?)?,
                anonymous: megabytes(node.pid()?, "RssAnon:")?,
            })
        };
        nodes.iter().copied().zip(before).map(of).collect()
    }

    pub(crate) fn median(all: &[Self]) -> Self {
        let of = |figure: fn(&Self) -> f64| median(&all.iter().map(figure).collect::<Vec<_>>());
        Self {
            cpu_percent: of(|it| it.cpu_percent),
            resident: of(|it| it.resident),
            anonymous: of(|it| it.anonymous),
        }
    }
}
