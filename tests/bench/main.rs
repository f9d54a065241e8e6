//! `make bench` compares the overlay with the bare underlay, with the classic layout of a bridge and a VXLAN device,
//! and with the *floor*. The floor is the least work that tc programs can do for a tunnel on this kernel: no lookups
//! and no checks. All four are measured alternately in one run.
//!
//! The absolute numbers depend on the machine; only the ratios can be compared. Each number is the median of its
//! rounds. `BENCH_QUICK=1` uses fewer and shorter rounds, which is enough to see that everything works. `BESIDE` adds
//! [another version](beside) as a column.
//!
//! The first argument selects the measurements whose name contains it, or names one of the other parts: see [`main`]. `packets` and
//! `published` take a second argument, which selects among their own measurements. `services` and `intent` time only the core: they
//! need an optimized build, but neither root nor a lab.

mod agent;
mod attaching;
mod bandwidth;
mod beside;
mod big_tcp;
mod compare;
mod crowd;
mod docker;
mod floor_programs;
mod host;
mod intent;
mod managers;
mod measure;
mod multicast;
mod names;
mod netkit;
mod outside;
mod packets;
mod paths;
mod policies;
mod programs;
mod published;
mod reconcile;
mod report;
mod restart;
mod services;
mod tunnel;

use std::time::Duration;

use anyhow::Result;
use overlay_harness::{Lab, Topology};

use crate::compare::measure_all;
use crate::measure::ClientServer;
use crate::paths::NetworkPaths;

/// How many rounds each measurement takes, and how long they last.
#[derive(Clone, Copy)]
struct Effort {
    /// The number of rounds. It is odd, so that the median is the value of one round.
    rounds: usize,
    /// The number of rounds of the `packets` measurements.
    packet_rounds: usize,
    /// The duration of one round that sends streams or packets.
    duration: Duration,
    /// The number of requests in one round that measures latency.
    round_trips: usize,
    attaches: usize,
    idle: Duration,
    /// Whether the figures are too rough to be kept.
    is_rough: bool,
}

impl Effort {
    fn from_env() -> Self {
        if std::env::var_os("BENCH_QUICK").is_some_and(|value| !value.is_empty()) {
            let duration = Duration::from_millis(150);
            Self {
                rounds: 3,
                packet_rounds: 11,
                duration,
                round_trips: 1_000,
                attaches: 5,
                idle: Duration::from_secs(2),
                is_rough: true,
            }
        } else {
            let duration = Duration::from_millis(500);
            Self {
                rounds: 9,
                packet_rounds: 51,
                duration,
                round_trips: 5_000,
                attaches: 100,
                idle: Duration::from_secs(10),
                is_rough: false,
            }
        }
    }

    /// Fewer rounds, for tables with many columns.
    fn with_fewer_rounds(self) -> Self {
        Self { rounds: self.rounds.min(7), ..self }
    }

    /// Splits the same total time into shorter rounds. Other load on the machine then affects all paths alike.
    fn with_short_rounds(self) -> Self {
        const SHORTER: usize = 5;
        Self {
            rounds: self.rounds * SHORTER,
            duration: self.duration / SHORTER as u32,
            round_trips: self.round_trips / SHORTER,
            ..self
        }
    }
}

/// A measurement that runs on each path.
#[derive(Clone, Copy)]
struct Measurement {
    name: &'static str,
    unit: &'static str,
    /// The name of each value that a run returns, and the overlay's goal as a ratio to the bare underlay.
    figures: &'static [(&'static str, Option<f64>)],
    run: fn(&ClientServer, &Effort) -> Result<Vec<f64>>,
}

const ROUND_TRIP: Measurement = Measurement {
    name: "TCP request/response",
    unit: "us",
    figures: &[("p50", Some(1.19)), ("p99", None)],
    run: |ends, effort| measure::tcp_round_trips(ends, effort.round_trips),
};

const CONNECTIONS: Measurement = Measurement {
    name: "new connections",
    unit: "1/s",
    figures: &[("", None)],
    run: |ends, effort| measure::connections(ends, effort.duration),
};

const PACKETS: Measurement = Measurement {
    name: "64 B UDP packets",
    unit: "M/s",
    figures: &[("", Some(0.80))],
    run: |ends, effort| measure::flood(ends, effort.duration),
};

/// Measurements with small packets, for which the maximum frame size does not matter.
const SMALL: [Measurement; 4] = [
    ROUND_TRIP,
    Measurement { figures: &[("", Some(0.83))], ..CONNECTIONS },
    Measurement {
        name: "UDP request/response",
        unit: "us",
        figures: &[("p50", Some(1.15)), ("p99", None)],
        run: |ends, effort| measure::udp_round_trips(ends, effort.round_trips),
    },
    PACKETS,
];

/// Measurements with 64 KB frames on the underlay, as between the ends of a veth pair, or with a network card that
/// segments tunnelled packets.
const LARGE: [Measurement; 2] = [
    Measurement {
        name: "TCP, 64 KB frames, 1 stream",
        unit: "Gbit/s",
        figures: &[("", Some(0.75))],
        run: |ends, effort| measure::streams(ends, 1, effort.duration),
    },
    Measurement {
        name: "TCP, 64 KB frames, 4 streams",
        unit: "Gbit/s",
        figures: &[("", Some(0.75))],
        run: |ends, effort| measure::streams(ends, 4, effort.duration),
    },
];

/// Measurements with frames of at most 1500 bytes on the underlay.
const WIRE: [Measurement; 2] = [
    Measurement {
        name: "TCP, wire, 1 stream",
        unit: "Gbit/s",
        figures: &[("", Some(0.98))],
        run: |ends, effort| measure::streams(ends, 1, effort.duration),
    },
    Measurement {
        name: "TCP, wire, 4 streams",
        unit: "Gbit/s",
        figures: &[("", Some(0.98))],
        run: |ends, effort| measure::streams(ends, 4, effort.duration),
    },
];

fn main() -> Result<()> {
    let effort = Effort::from_env();
    let filter = std::env::args().nth(1).unwrap_or_default();
    let second_filter = std::env::args().nth(2).unwrap_or_default();
    match filter.as_str() {
        "docker" => return docker::print(&effort.with_fewer_rounds()),
        "host" => return host::print(&effort.with_fewer_rounds()),
        "packets" => return packets::print(effort.packet_rounds, &second_filter),
        "published" => return published::print(&effort, &second_filter),
        "agent" => return agent::print(&effort),
        "attaching" => return attaching::print(&effort),
        "bandwidth" => return bandwidth::print(&effort),
        "policies" => return policies::print(&effort.with_short_rounds()),
        "multicast" => return multicast::print(&effort.with_short_rounds()),
        "crowd" => return crowd::print(&effort),
        "netkit" => return netkit::print(&effort.with_short_rounds()),
        "big" => return big_tcp::print(&effort),
        "restart" => return restart::print(),
        "managers" => return managers::print(),
        "names" => return names::print(&effort),
        "outside" => return outside::print(&effort),
        "tunnel" => return tunnel::print(&effort),
        "reconcile" => return reconcile::print(),
        "services" => return services::print(),
        "intent" => return intent::print(),
        _ => {}
    }
    {
        let lab = Lab::new(Topology::back_to_back())?;
        let paths = NetworkPaths::build(&lab)?;
        compare::heading("between endpoints", paths.all(), &effort);
        let small = measure_all(&SMALL, &filter, paths.all(), &effort)?;
        measure_all(&LARGE, &filter, paths.all(), &effort)?;
        paths::limit_frames_to_wire_size(paths.all())?;
        measure_all(&WIRE, &filter, paths.all(), &effort)?;
        paths::reset_offloads(paths.all())?;
        if let Some(round_trip) = small.iter().find(|row| row.is("UDP request/response", "p50")) {
            programs::print(&paths, &effort, round_trip)?;
        }
    }
    if filter.is_empty() {
        docker::print(&effort.with_fewer_rounds())?;
        host::print(&effort.with_fewer_rounds())?;
        big_tcp::print(&effort)?;
        packets::print(effort.packet_rounds, "")?;
        published::print(&effort, "")?;
        outside::print(&effort)?;
        tunnel::print(&effort)?;
        policies::print(&effort.with_short_rounds())?;
        bandwidth::print(&effort)?;
        multicast::print(&effort.with_short_rounds())?;
        agent::print(&effort)?;
        restart::print()?;
        attaching::print(&effort)?;
        names::print(&effort)?;
        managers::print()?;
    }
    Ok(())
}
