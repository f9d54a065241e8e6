//! Real Docker containers on two hosts that are both in a cluster of Overlay and in a swarm.
//!
//! | column | traffic between |
//! |---|---|
//! | swarm | containers in an overlay network of Swarm |
//! | overlay | containers in a network of Overlay |
//! | DNS NAT | the same with `--cap-add NET_ADMIN`, which keep NAT rules for DNS |
//! | plain | namespaces in the same network, without any rules |
//! | hosts | the hosts themselves |

mod applications;
mod chart;
mod cluster;

use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, Result};
use overlay_harness::{Lab, Topology, binaries};

use self::cluster::{BRIDGE, Cluster, OVERLAY, SWARM};
use crate::paths::{self, NetworkPath};
use crate::report::{self, Row, progress};
use crate::{CONNECTIONS, Effort, LARGE, Measurement, PACKETS, ROUND_TRIP, WIRE, beside, compare};

const MEASUREMENTS: [Measurement; 4] = [
    Measurement { figures: &[("p50", Some(1.15))], ..ROUND_TRIP },
    Measurement { figures: &[("", Some(0.85))], ..CONNECTIONS },
    Measurement { figures: &[("", Some(0.75))], ..PACKETS },
    Measurement { figures: &[("", Some(0.95))], ..LARGE[0] },
];
const ON_WIRE: [Measurement; 1] = [Measurement { figures: &[("", Some(0.95))], ..WIRE[0] }];

/// The chart that README shows.
const CHART: &str = "docs/swarm.svg";

/// The containers that one round of `docker run` starts in each network.
const STARTS: u32 = 3;

pub(crate) fn print(effort: &Effort) -> Result<()> {
    progress("starting machines with Docker");
    let (lab, other_lab) = (Lab::new(Topology::back_to_back())?, Lab::new(Topology::back_to_back())?);
    let cluster = Cluster::start(&lab, binaries::overlayd()?.parent().context("no folder")?)?;
    let other = beside::programs()?.map(|programs| Cluster::start(&other_lab, &programs)).transpose()?;
    let mut paths = vec![
        paths::without_agents(&lab, "bare")?,
        cluster.containers("swarm", SWARM, "")?,
        cluster.containers("overlay", OVERLAY, "")?,
        cluster.containers("DNS NAT", OVERLAY, "--cap-add NET_ADMIN")?,
        cluster.namespaces("plain")?,
        NetworkPath::between_hosts("hosts", &lab),
    ];
    paths.extend(other.as_ref().map(|other| other.containers(beside::NAME, OVERLAY, "")).transpose()?);

    let short = effort.with_short_rounds();
    compare::heading("between Docker containers", &paths, &short);
    let mut rows = compare::measure_all(&MEASUREMENTS, "", &paths, &short)?;
    paths::limit_frames_to_wire_size(&paths)?;
    rows.extend(compare::measure_all(&ON_WIRE, "", &paths, &short)?);
    if !effort.is_rough {
        draw(&rows, &binaries::workspace().join(CHART))?;
    }

    applications::print(&paths, lab.folder(), effort)?;

    let mut networks =
        vec![("bridge", &cluster, BRIDGE), ("swarm", &cluster, SWARM), ("overlay", &cluster, OVERLAY)];
    networks.extend(other.as_ref().map(|other| (beside::NAME, other, OVERLAY)));
    print_starts(&networks, effort)
}

fn draw(rows: &[Row], file: &Path) -> Result<()> {
    let titles = [
        "TCP round trips",
        "new connections",
        "64-byte packets",
        "one stream, 64 KB frames",
        "one stream, 1,500-byte frames",
    ];
    let speed = |row: &Row, column| if row.is_time() { row.ratio(column).recip() } else { row.ratio(column) };
    let group = |(title, row)| chart::Group { title, swarm: speed(row, 1), overlay: speed(row, 2) };
    let groups: Vec<_> = titles.into_iter().zip(rows).map(group).collect();
    std::fs::write(file, chart::draw(&groups)).with_context(|| file.display().to_string())
}

/// Prints how long `docker run` takes: until the container runs, and until one that does nothing is removed.
fn print_starts(networks: &[(&str, &Cluster<'_>, &str)], effort: &Effort) -> Result<()> {
    let names: Vec<_> = networks.iter().map(|(name, ..)| *name).collect();
    report::heading("starting a container", effort.rounds, &names);
    for (flag, program) in [("--detach", "sleep infinity"), ("--rm", "true")] {
        let mut row = Row::new("docker run", flag, "ms", Some(1.0), networks.len());
        for round in 1..=effort.rounds {
            progress(&format!("docker run {flag}: round {round} of {}", effort.rounds));
            for ((_, cluster, network), times) in networks.iter().zip(&mut row.rounds) {
                let run = format!("docker run {flag} --label timed --network {network} busybox {program}");
                let started = Instant::now();
                cluster.run(&format!("for _ in $(seq {STARTS}); do {run}; done"))?;
                times.push((started.elapsed() / STARTS).as_secs_f64() * 1e3);
                cluster.run(
                    "docker ps --quiet --filter label=timed | xargs --no-run-if-empty docker rm --force",
                )?;
            }
        }
        progress("");
        row.print();
    }
    Ok(())
}
