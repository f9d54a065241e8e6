//! The share of its limit that one TCP stream gets between two nodes, with each congestion control and in each direction.

use std::time::Duration;

use anyhow::Result;
use overlay_harness::traffic::Ping;
use overlay_harness::world::delay_cable;
use overlay_harness::{Lab, LabEndpoint, Topology, eventually, goodput};

use crate::Effort;
use crate::report::progress;

const GOAL: std::ops::RangeInclusive<f64> = 0.9..=1.05;

/// The delay of each direction in milliseconds, and the limits in Mbit/s that are measured with it.
const PATHS: [(u64, &[u32]); 2] = [(0, &[1, 10, 50, 100, 1000]), (20, &[1, 10, 50])];

const COLUMNS: [(&str, &str); 4] = [("out", "cubic"), ("in", "cubic"), ("out", "bbr"), ("in", "bbr")];

/// Up to this limit in Mbit/s, the streams of a row run at the same time. Faster ones would compete for the processor.
const MAX_TOGETHER: u32 = 10;

pub(crate) fn print(effort: &Effort) -> Result<()> {
    // The burst at the start is 2.5 % of ten seconds.
    let time = Duration::from_secs(if effort.is_rough { 2 } else { 10 });
    let titles =
        COLUMNS.map(|(direction, congestion)| format!("{:>12}", format!("{direction}, {congestion}")));
    println!("\n{:<36}{}", "share of a limit on bandwidth", titles.concat());
    for (delay, limits) in PATHS {
        progress("making the lab");
        let lab = Lab::new(Topology::of(2).without_capture())?;
        let [n1, n2] = lab.nodes();
        let _cable = (delay > 0).then(|| delay_cable(&lab, n2, Duration::from_millis(delay))).transpose()?;
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "bench"])?;
        let other = lab.attach(n2, "bench", "other", &[])?;
        for &limit in limits {
            progress(&format!("{limit} Mbit/s"));
            let mut streams = Vec::new();
            for (direction, congestion) in COLUMNS {
                let label = format!("overlay.bandwidth.{direction}={limit}mbit");
                let name = format!("{direction}-{congestion}-{limit}");
                let limited = lab.attach(n1, "bench", &name, &["--label", &label])?;
                eventually("the nodes know both ends", Duration::from_secs(10), || {
                    Ping::to(other.ip4()).all_answered(&limited.netns)
                })?;
                streams.push((limited, direction, congestion));
            }
            let mut shares = Vec::new();
            for together in streams.chunks(if limit <= MAX_TOGETHER { COLUMNS.len() } else { 1 }) {
                shares.extend(measure(together, &other, time)?.iter().map(|it| it / f64::from(limit) / 1e6));
            }
            progress("");
            let remark = if effort.is_rough || shares.iter().all(|it| GOAL.contains(it)) {
                String::new()
            } else {
                format!("   misses the goal of {} to {}", GOAL.start(), GOAL.end())
            };
            let cells = Vec::from_iter(shares.iter().map(|share| format!("{share:>12.2}"))).concat();
            println!("{:<36}{cells}{remark}", format!("{limit} Mbit/s, {delay} ms each way"));
        }
    }
    Ok(())
}

/// Runs streams at the same time, and returns their bits per second.
fn measure(streams: &[(LabEndpoint, &str, &str)], other: &LabEndpoint, time: Duration) -> Result<Vec<f64>> {
    std::thread::scope(|scope| {
        let threads = Vec::from_iter(streams.iter().map(|(limited, direction, congestion)| {
            let (from, to) = if *direction == "out" { (limited, other) } else { (other, limited) };
            scope.spawn(move || goodput(&from.netns, (&to.netns, to.ip4()), congestion, time))
        }));
        threads.into_iter().map(|thread| thread.join().expect("a stream does not panic")).collect()
    })
}
