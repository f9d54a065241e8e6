//! `overlayctl service stats`

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::{BackendStats, Counts, ServiceStats, Stats, routes};

use crate::client::Client;
use crate::error::Error;
use crate::output::{ListFormat, json, table};
use crate::parse;

#[derive(Debug, Args)]
pub(crate) struct StatsArgs {
    /// Service: a name, an id, or an id prefix [default: all services]
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    service: Option<String>,
    /// Show rates per second, and update them continuously
    #[arg(long)]
    watch: bool,
    /// Time between two updates
    #[arg(long, value_name = "TIME", default_value = "2", value_parser = parse::seconds, requires = "watch")]
    interval: Duration,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t, conflicts_with = "watch")]
    format: ListFormat,
}

pub(super) const STATS_EXAMPLES: &str = "\
Examples:
  overlayctl service stats
  overlayctl service stats web --watch
  overlayctl service stats -o json | jq '.[] | {name, drops}'";

pub(crate) fn run(
    client: &Client,
    args: &StatsArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    if args.watch {
        return watch(client, args, out, progress);
    }
    let stats = request(client, args, progress)?;
    let text = match args.format {
        ListFormat::Table => counters(&stats),
        ListFormat::Json => json(&stats.services)?,
    };
    Ok(out.write_all(text.as_bytes())?)
}

/// Prints the rates since the previous request, again and again, until the user stops the command.
fn watch(
    client: &Client,
    args: &StatsArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let mut before = (request(client, args, progress)?, Instant::now());
    loop {
        thread::sleep(args.interval);
        let now = (request(client, args, progress)?, Instant::now());
        let text = rates(&before.0, &now.0, now.1 - before.1);
        writeln!(out, "{text}")?;
        out.flush()?;
        before = now;
    }
}

fn request(client: &Client, args: &StatsArgs, progress: &mut dyn Write) -> Result<Stats, Error> {
    let stats: Stats = match &args.service {
        Some(service) => client.call(routes::SERVICE_STATS.request(service))?,
        None => client.call(routes::STATS.request())?,
    };
    for node in &stats.missing {
        let (hostname, cause) = (&node.hostname, &node.cause);
        writeln!(progress, "warning: the counters of the node {hostname} are missing: {cause}")?;
    }
    for hostname in &stats.down {
        writeln!(progress, "warning: the counters of the node {hostname} are missing: it is down")?;
    }
    Ok(stats)
}

/// `service stats`.
pub(in crate::commands) fn counters(stats: &Stats) -> String {
    tables(
        ["SERVICE", "BACKEND", "NODE", "FLOWS", "PACKETS", "BYTES"],
        ["SERVICE", "DROPPED", "REASON", "MEANING"],
        stats,
    )
}

/// `service stats --watch`: the rates per second between two responses, which are `time` apart.
pub(in crate::commands) fn rates(before: &Stats, now: &Stats, time: Duration) -> String {
    let mut stats = now.clone();
    for service in &mut stats.services {
        let before = before.services.iter().find(|before| before.id == service.id);
        per_second(before, service, time);
    }
    tables(
        ["SERVICE", "BACKEND", "NODE", "FLOWS/S", "PACKETS/S", "BYTES/S"],
        ["SERVICE", "DROPPED/S", "REASON", "MEANING"],
        &stats,
    )
}

/// Replaces the counters by rates per second. A counter that is new, or that has restarted from 0, is compared with 0.
fn per_second(before: Option<&ServiceStats>, service: &mut ServiceStats, time: Duration) {
    let rate = |before: u64, now: u64| {
        (now.checked_sub(before).unwrap_or(now) as f64 / time.as_secs_f64()).round() as u64
    };
    for backend in &mut service.backends {
        let before = before.and_then(|before| before.backends.iter().find(|before| before.id == backend.id));
        let before = before.map(|before| before.counts).unwrap_or_default();
        let Counts { flows, packets, bytes } = &mut backend.counts;
        *flows = rate(before.flows, *flows);
        *packets = rate(before.packets, *packets);
        *bytes = rate(before.bytes, *bytes);
    }
    for (reason, drop) in &mut service.drops {
        let before = before.and_then(|before| before.drops.get(reason));
        drop.packets = rate(before.map_or(0, |before| before.packets), drop.packets);
    }
    service.drops.retain(|_, drop| drop.packets > 0);
}

/// A table of the backends, and a table of the drops if there are any.
fn tables(backends: [&str; 6], drops: [&str; 4], stats: &Stats) -> String {
    let rows = stats.services.iter().flat_map(|service| {
        service.backends.iter().map(|BackendStats { name, hostname, counts, .. }| {
            let Counts { flows, packets, bytes } = counts;
            let counts = [flows, packets, bytes].map(ToString::to_string);
            let [flows, packets, bytes] = counts;
            [service.name.to_string(), name.to_string(), hostname.clone(), flows, packets, bytes]
        })
    });
    let mut text = table(backends, rows);
    let mut dropped = stats
        .services
        .iter()
        .flat_map(|service| {
            service.drops.iter().map(|(reason, drop)| {
                let (name, packets) = (service.name.to_string(), drop.packets.to_string());
                [name, packets, reason.clone(), drop.meaning.clone()]
            })
        })
        .peekable();
    if dropped.peek().is_some() {
        text.push('\n');
        text.push_str(&table(drops, dropped));
    }
    text
}
