//! `overlayctl service stats`

use std::io::{self, Write};
use std::time::{Duration, Instant};

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::model::{Name, ServiceId};
use overlay_api::{BackendStats, Counts, DropCount, ServiceStats, Stats, routes};
use overlay_core::cluster::awaited;

use super::connections::{self, further_table};
use crate::client::Client;
use crate::error::Error;
use crate::list::Comparison::{Part, Start, Whole};
use crate::list::{Filtered, Filters, Key, Repeat, WatchArgs, texts};
use crate::output::{Console, ListFormat, TableArgs, json};

#[derive(Debug, Args)]
#[command(mut_arg("watch", |watch| watch.help(WATCH_HELP)))]
pub(crate) struct StatsArgs {
    /// Service: a name, an id, or an id prefix [default: all services]
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    service: Option<String>,
    #[command(flatten)]
    filters: Filters<StatsRow>,
    #[command(flatten)]
    shown: TableArgs,
    #[command(flatten)]
    watch: WatchArgs,
}

const WATCH_HELP: &str =
    "Show rates per second, and keep them up to date, until Ctrl-C; JSON always has the counters";

/// A backend as filters see it, or a service that has none.
#[derive(Debug)]
struct StatsRow {
    id: ServiceId,
    name: Name,
    backend: Option<BackendStats>,
}

impl Filtered for StatsRow {
    const KEYS: &[Key<Self>] = &[
        Key("id", Start, |row| texts([row.id])),
        Key("name", Part, |row| texts([&row.name])),
        Key("backend", Whole, |row| texts(row.backend.iter().map(|backend| &backend.name))),
        Key("node", Whole, |row| texts(row.backend.iter().map(|backend| &backend.hostname))),
    ];
}

pub(super) const STATS_EXAMPLES: &str = "\
Examples:
  overlayctl service stats
  overlayctl service stats web --watch
  overlayctl service stats -o json | jq '.[] | {name, drops}'";

pub(crate) fn run(client: &Client, args: &StatsArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let is_whole = args.service.is_none() && args.filters.is_empty();
    let read = |progress: &mut dyn Write| {
        let stats = request(client, args, progress)?;
        let has_any = !stats.services.is_empty() || is_whole && args.shown.format == ListFormat::Table;
        let attempts = has_any.then(|| client.call(routes::CONNECTION_STATS.request())).transpose()?;
        Ok::<_, Error>((stats, attempts.unwrap_or_default(), Instant::now()))
    };
    let mut before = None;
    if args.watch.watch && args.shown.format == ListFormat::Table {
        before = Some(read(&mut io::sink())?);
        args.watch.pause();
    }
    args.watch.show(client, args.shown.format, Repeat::Always, console, |console| {
        let (stats, connections, now) = read(console.progress)?;
        let attempts =
            |before| connections::tables(&connections, &stats.services, is_whole, before, args.shown);
        let text = match (&before, args.shown.format) {
            (_, ListFormat::Json) => {
                json(&Vec::from_iter(stats.services.iter().map(|it| connections::json(&connections, it))))?
            }
            (None, _) => counters(&stats, args.shown) + &attempts(None),
            (Some((earlier, its_connections, then)), _) => {
                rates(earlier, &stats, now - *then, args.shown)
                    + &attempts(Some((its_connections, now - *then)))
            }
        };
        if let Some(before) = &mut before {
            *before = (stats, connections, now);
        }
        console.print(&text)
    })
}

fn request(client: &Client, args: &StatsArgs, progress: &mut dyn Write) -> Result<Stats, Error> {
    let mut stats: Stats = match &args.service {
        Some(service) => client.call(routes::SERVICE_STATS.request(service))?,
        None => client.call(routes::STATS.request())?,
    };
    stats.services.retain_mut(|ServiceStats { id, name, backends, .. }| {
        let passes = |backend| args.filters.pass(&StatsRow { id: *id, name: name.clone(), backend });
        if backends.is_empty() {
            return passes(None);
        }
        backends.retain(|backend| passes(Some(backend.clone())));
        !backends.is_empty()
    });
    let missing = stats.missing.iter().map(|node| (node.hostname.as_str(), node.cause.as_str()));
    let down = stats.down.iter().map(|hostname| (hostname.as_str(), "it is down"));
    for (nodes, cause) in awaited::by_cause(missing.chain(down)) {
        writeln!(progress, "warning: the counters of {nodes} are missing: {cause}")?;
    }
    Ok(stats)
}

/// `service stats`.
pub(in crate::commands) fn counters(stats: &Stats, shown: TableArgs) -> String {
    tables(
        ["SERVICE", "BACKEND", "NODE", "FLOWS", "PACKETS", "BYTES"],
        ["SERVICE", "DROPPED", "REASON", "MEANING"],
        stats,
        shown,
    )
}

/// `service stats --watch`: the rates per second between two responses, which are `time` apart.
pub(in crate::commands) fn rates(before: &Stats, now: &Stats, time: Duration, shown: TableArgs) -> String {
    let mut stats = now.clone();
    for service in &mut stats.services {
        let before = before.services.iter().find(|before| before.id == service.id);
        per_second(before, service, time);
    }
    tables(
        ["SERVICE", "BACKEND", "NODE", "FLOWS/S", "PACKETS/S", "BYTES/S"],
        ["SERVICE", "DROPPED/S", "REASON", "MEANING"],
        &stats,
        shown,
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
fn tables(backends: [&str; 6], drops: [&str; 4], stats: &Stats, shown: TableArgs) -> String {
    let (mut rows, mut dropped) = (Vec::new(), Vec::new());
    for service in &stats.services {
        for BackendStats { name, hostname, counts, .. } in &service.backends {
            let [flows, packets, bytes] =
                [counts.flows, counts.packets, counts.bytes].map(|it| it.to_string());
            rows.push([service.name.to_string(), name.to_string(), hostname.clone(), flows, packets, bytes]);
        }
        for (reason, DropCount { packets, meaning }) in &service.drops {
            dropped.push([service.name.to_string(), packets.to_string(), reason.clone(), meaning.clone()]);
        }
    }
    shown.table(backends, rows) + &further_table(drops, dropped, shown)
}
