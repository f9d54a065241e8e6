//! `make bench` compares Overlay with bare hosts and with other networks. The absolute numbers depend on the machine,
//! so most figures are [ratios within one run](compare).
//!
//! The first argument names one of the [`PARTS`]. Some parts take a second one, which selects among their measurements.
//! `BENCH_QUICK=1` gives rough figures sooner, and `BESIDE` measures [another version](beside) in the same run.

mod agent;
mod attaching;
mod bandwidth;
mod beside;
mod big_tcp;
mod chart;
mod commands;
mod compare;
mod connections;
mod crowd;
mod dashboard;
mod docker;
mod endpoints;
mod fleet;
mod floor_programs;
mod guarded;
mod host;
mod http3;
mod idle;
mod ingress;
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
mod quic;
mod reconcile;
mod report;
mod restart;
mod services;
mod switch;
mod tunnel;
mod virtual_nics;

use std::time::Duration;

use anyhow::{Context as _, Result};

/// A part of the benchmark. It gets the second argument, which may be empty.
type Part = fn(&Effort, &str) -> Result<()>;

/// These run if no part is named.
const PARTS: &[(&str, Part)] = &[
    ("endpoints", endpoints::print),
    ("virtual", virtual_nics::print),
    ("quic", quic::print),
    ("guarded", guarded::print),
    ("connections", connections::print),
    ("tunnel", tunnel::print),
    ("docker", docker::print),
    ("host", |effort, _| host::print(effort)),
    ("big", |effort, _| big_tcp::print(effort)),
    ("packets", |effort, filter| packets::print(effort.packet_rounds, filter)),
    ("published", published::print),
    ("ingress", ingress::print),
    ("outside", |effort, _| outside::print(effort)),
    ("policies", |effort, _| policies::print(effort)),
    ("bandwidth", |effort, _| bandwidth::print(effort)),
    ("multicast", |effort, _| multicast::print(effort)),
    ("agent", |effort, _| agent::print(effort)),
    ("idle", |effort, _| idle::print(effort)),
    ("restart", |_, _| restart::print()),
    ("attaching", |effort, _| attaching::print(effort)),
    ("commands", commands::print),
    ("names", |effort, _| names::print(effort)),
    ("managers", |_, _| managers::print()),
];

/// These need a process of their own, another kernel, or a machine that does nothing else.
const PARTS_BY_NAME: &[(&str, Part)] = &[
    ("reconcile", |_, _| reconcile::print()),
    ("services", |_, _| services::print()),
    ("intent", |_, _| intent::print()),
    ("netkit", |effort, _| netkit::print(effort)),
    ("ingress-instructions", |_, filter| ingress::print_instructions(filter)),
    ("crowd", |effort, _| crowd::print(effort)),
    ("fleet", fleet::print),
    ("fleet-check", |effort, _| fleet::print_check(effort)),
];

/// How many rounds the measurements take, and how long they last. Each number of rounds is odd, so that the median is
/// the value of one round.
#[derive(Clone, Copy)]
struct Effort {
    /// The rounds of measurements that take a few milliseconds each.
    batches: usize,
    /// The rounds of streams, and how long each takes.
    streams: usize,
    stream_time: Duration,
    /// The rounds of measurements that take about a second each.
    rounds: usize,
    /// The rounds of the part `packets`.
    packet_rounds: usize,
    /// The DNS queries in one round.
    lookups: usize,
    attaches: usize,
    idle: Duration,
    /// Whether the figures are too rough to be kept.
    is_rough: bool,
}

impl Effort {
    const FULL: Self = Self {
        batches: 201,
        streams: 21,
        stream_time: Duration::from_millis(100),
        rounds: 7,
        packet_rounds: 51,
        lookups: 5_000,
        attaches: 100,
        idle: Duration::from_secs(10),
        is_rough: false,
    };

    const QUICK: Self = Self {
        batches: 41,
        streams: 5,
        stream_time: Duration::from_millis(100),
        rounds: 3,
        packet_rounds: 11,
        lookups: 1_000,
        attaches: 5,
        idle: Duration::from_secs(2),
        is_rough: true,
    };
}

fn main() -> Result<()> {
    let is_quick = std::env::var_os("BENCH_QUICK").is_some_and(|value| !value.is_empty());
    let effort = if is_quick { Effort::QUICK } else { Effort::FULL };
    let Some(wanted) = std::env::args().nth(1) else {
        return PARTS.iter().try_for_each(|(name, print)| print(&effort, "").context(*name));
    };
    let all = || PARTS.iter().chain(PARTS_BY_NAME);
    let (_, print) = all().find(|(name, _)| *name == wanted).with_context(|| {
        let names: Vec<_> = all().map(|(name, _)| *name).collect();
        format!("there is no part {wanted:?}\nhint: name one of {}", names.join(", "))
    })?;
    print(&effort, &std::env::args().nth(2).unwrap_or_default())
}
