//! Real Docker containers on two hosts, in a network of Overlay and in one of Swarm: directly, through a virtual address,
//! and encrypted. The results become README's chart.

mod applications;
mod cluster;

use std::time::Instant;

use anyhow::{Context as _, Result};
use overlay_harness::{Lab, Netns, Topology, binaries};

use self::cluster::{Cluster, NETWORK};
use crate::chart::{Bar, Chart, Scale};
use crate::compare::Goal::ToFirstPath;
use crate::compare::{self, CONNECTIONS, Figure, Label, Measurement, PACKETS, ROUND_TRIP, STREAM};
use crate::paths::{self, NetworkPath, OVERLAY};
use crate::report::progress;
use crate::{Effort, beside, connections};

const OVERLAY_SERVICE: &str = "Overlay, virtual address and policies";
const OVERLAY_ENCRYPTED: &str = "Overlay, the same encrypted";
const SWARM: &str = "Swarm";
const SWARM_SERVICE: &str = "Swarm, virtual address";
const SWARM_ENCRYPTED: &str = "Swarm, the same encrypted";

const BARS: [Bar; 6] = [
    Bar { path: OVERLAY, colour: "#1d4ed8" },
    Bar { path: OVERLAY_SERVICE, colour: "#5b8def" },
    Bar { path: OVERLAY_ENCRYPTED, colour: "#a5c0f7" },
    Bar { path: SWARM, colour: "#7b8794" },
    Bar { path: SWARM_SERVICE, colour: "#9aa5b1" },
    Bar { path: SWARM_ENCRYPTED, colour: "#cbd2d9" },
];

const MEASUREMENTS: [Measurement; 4] = [
    ROUND_TRIP.with_goals(&[(OVERLAY, ToFirstPath(1.15))]),
    CONNECTIONS,
    PACKETS.with_goals(&[(OVERLAY, ToFirstPath(0.75))]),
    STREAM.named("one stream, 64 KB frames").with_goals(&[(OVERLAY, ToFirstPath(0.95))]),
];
const ON_WIRE: Measurement =
    STREAM.named("one stream, 1,500-byte frames").with_goals(&[(OVERLAY, ToFirstPath(0.95))]);

/// The chart that README shows.
const CHART: Chart = Chart {
    file: "docs/swarm.svg",
    title: "Speed between Docker containers on two hosts",
    subtitle: "Longer is faster. Overlay and Swarm each have hosts of their own.",
    scale: Scale::PercentOf("bare hosts"),
    bars: &BARS,
};

/// The containers that one turn of `docker run` starts.
const STARTS: u32 = 2;

/// Runs the sections whose name contains `filter`.
pub(crate) fn print(effort: &Effort, filter: &str) -> Result<()> {
    compare::check_filter(filter, &["chart", "applications", "starts"])?;
    progress("starting machines with Docker");
    let lab = Lab::new(Topology::back_to_back())?;
    let kernel = Kernel::probe(lab.all_nodes()[0].netns());
    let own = binaries::overlayd()?.parent().context("no folder")?.to_owned();
    let mut paths = vec![paths::bare(&lab)?];
    let (mut clusters, mut encrypted_clusters) = (Vec::new(), Vec::new());
    for (programs, is_beside) in [own].into_iter().chain(beside::programs()?).zip([false, true]) {
        let cluster = Cluster::overlay(&programs, false)?;
        let mut of_version = vec![cluster.direct(OVERLAY)?, cluster.guarded_service(OVERLAY_SERVICE)?];
        clusters.push((Label { name: OVERLAY, is_beside }, cluster));
        if kernel.encrypts_both() {
            let cluster = Cluster::overlay(&programs, true)?;
            of_version.push(cluster.guarded_service(OVERLAY_ENCRYPTED)?);
            encrypted_clusters.push(cluster);
        }
        paths.extend(of_version.into_iter().map(|path| NetworkPath { is_beside, ..path }));
    }
    let swarm = Cluster::swarm()?;
    paths.push(swarm.direct(SWARM)?);
    if kernel.has_ipvs {
        paths.push(swarm.swarm_service(SWARM_SERVICE, false)?);
    }
    if kernel.encrypts_both() {
        paths.push(swarm.swarm_service(SWARM_ENCRYPTED, true)?);
    }
    clusters.push((Label { name: SWARM, is_beside: false }, swarm));
    paths.iter().try_for_each(NetworkPath::wait_until_open)?;

    if "chart".contains(filter) {
        print_and_draw(&paths, &kernel.omissions(), effort)?;
    }
    if "applications".contains(filter) {
        paths::limit_frames_to_wire_size(&paths)?;
        applications::print(&paths, lab.folder(), effort)?;
    }
    if "starts".contains(filter) {
        print_starts(&clusters, effort)?;
    }
    Ok(())
}

/// What Swarm needs of the kernel: IPVS for virtual addresses, and ESP for encryption.
struct Kernel {
    has_ipvs: bool,
    has_esp: bool,
}

impl Kernel {
    fn probe(netns: &Netns) -> Self {
        let ends = "src 192.0.2.1 dst 192.0.2.2 proto esp spi 1";
        let key = format!("0x{}", "01".repeat(20));
        Self {
            has_ipvs: paths::has_ipvs(netns),
            has_esp: netns.ip(&format!("xfrm state add {ends} aead rfc4106(gcm(aes)) {key} 128")).is_ok(),
        }
    }

    /// Overlay can always encrypt, if need be with `wireguard-go`.
    const fn encrypts_both(&self) -> bool {
        self.has_ipvs && self.has_esp
    }

    /// Says which paths are left out, and why.
    fn omissions(&self) -> Vec<&'static str> {
        let mut notes = Vec::new();
        if !self.encrypts_both() {
            notes.push("Nothing is encrypted: this machine's kernel cannot run Swarm's encrypted services.");
        }
        if !self.has_ipvs {
            notes.push("Swarm has no bar for a virtual address, because this kernel has no IPVS.");
        }
        notes
    }
}

fn print_and_draw(paths: &[NetworkPath], notes: &[&str], effort: &Effort) -> Result<()> {
    compare::heading("between Docker containers");
    let results = MEASUREMENTS.iter().map(|measurement| measurement.compare(paths, effort));
    let mut results = results.collect::<Result<Vec<_>>>()?;
    results.insert(1, connections::THOUSAND.compare(paths, effort)?);
    paths::limit_frames_to_wire_size(paths)?;
    results.push(ON_WIRE.compare(paths, effort)?);
    notes.iter().for_each(|note| println!("{note}"));
    if effort.is_rough {
        return Ok(());
    }
    CHART.write(&results, notes)
}

/// Prints how long `docker run` takes: until the container runs, and until one that does nothing is removed.
fn print_starts(clusters: &[(Label, Cluster)], effort: &Effort) -> Result<()> {
    let (_, own) = &clusters[0];
    own.run("docker network create local")?;
    let mut networks = vec![(Label { name: "a bridge", is_beside: false }, own, "local")];
    networks.extend(clusters.iter().map(|(label, cluster)| (*label, cluster, NETWORK)));
    let labels: Vec<_> = networks.iter().map(|(label, ..)| *label).collect();
    compare::heading("starting a container");
    for (command, program) in [("docker run --detach", "sleep infinity"), ("docker run --rm", "true")] {
        let figure = Figure { goals: &[(OVERLAY, ToFirstPath(1.0))], ..Figure::new(command, "ms") };
        figure.compare(&labels, effort.rounds, |index| {
            let (_, cluster, network) = networks[index];
            let run = format!("{command} --label timed --network {network} busybox {program}");
            let started = Instant::now();
            cluster.run(&format!("for _ in $(seq {STARTS}); do {run}; done"))?;
            let time = started.elapsed() / STARTS;
            cluster
                .run("docker ps --quiet --filter label=timed | xargs --no-run-if-empty docker rm --force")?;
            Ok(time.as_secs_f64() * 1e3)
        })?;
    }
    Ok(())
}
