//! The part of `overlayctl service stats` that shows what has become of attempts to connect.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_api::{ConnectionStats, Outcomes, ServiceStats};
use serde::Serialize;

use crate::output::TableArgs;

/// A service in JSON.
#[derive(Serialize)]
pub(super) struct ServiceJson<'a> {
    #[serde(flatten)]
    service: &'a ServiceStats,
    connections: OfService<'a>,
}

#[derive(Serialize)]
struct OfService<'a> {
    /// By the backend's id.
    backends: BTreeMap<String, Outcomes>,
    /// By the node's host name.
    ingress: BTreeMap<&'a str, Outcomes>,
}

/// A row: its service, the place and the node.
type Place = [String; 3];

pub(super) fn json<'a>(stats: &'a ConnectionStats, service: &'a ServiceStats) -> ServiceJson<'a> {
    let backends =
        service.backends.iter().filter_map(|it| Some((it.id.to_string(), *stats.backends.get(&it.id)?)));
    let ingress =
        stats.nodes.iter().filter_map(|it| Some((it.hostname.as_str(), *it.ingress.get(&service.id)?)));
    let connections = OfService { backends: backends.collect(), ingress: ingress.collect() };
    ServiceJson { service, connections }
}

/// The table of attempts, and that of endpoints' drops. With an earlier response and its age, they have rates. The nodes' ways
/// out belong to no service, so they are shown only if `is_whole`.
pub(super) fn tables(
    stats: &ConnectionStats,
    services: &[ServiceStats],
    is_whole: bool,
    before: Option<(&ConnectionStats, Duration)>,
    shown: TableArgs,
) -> String {
    let earlier = before.into_iter().flat_map(|(before, _)| attempts(before, services, is_whole));
    let earlier = BTreeMap::from_iter(earlier);
    let number = |count: u64| {
        before.map_or(count, |(_, time)| (count as f64 / time.as_secs_f64()).round() as u64).to_string()
    };
    let mut rows = Vec::new();
    for (place, outcomes) in attempts(stats, services, is_whole).into_iter().filter(|(_, it)| it.attempts > 0)
    {
        let new = outcomes.since(earlier.get(&place).copied().unwrap_or_default());
        let [attempts, answered, refused, unanswered] =
            [new.attempts, new.answered, new.refused, new.unanswered].map(number);
        let time =
            new.mean_micros().map_or("-".to_owned(), |micros| format!("{:.2} ms", micros as f64 / 1000.0));
        let [service, at, node] = place;
        rows.push([service, at, node, attempts, answered, refused, unanswered, time]);
    }
    let attempts = if before.is_some() { "ATTEMPTS/S" } else { "ATTEMPTS" };
    let titles = ["SERVICE", "AT", "NODE", attempts, "ANSWERED", "REFUSED", "UNANSWERED", "ANSWER TIME"];
    let is_shown = |name: &str| {
        is_whole || services.iter().flat_map(|it| &it.backends).any(|it| it.name.as_str() == name)
    };
    let mut drops = Vec::new();
    for node in stats.nodes.iter().filter(|_| before.is_none()) {
        for (endpoint, reasons) in node.drops.iter().filter(|(endpoint, _)| is_shown(endpoint)) {
            drops.extend(reasons.iter().map(|(reason, packets)| {
                [endpoint.clone(), node.hostname.clone(), packets.to_string(), reason.clone()]
            }));
        }
    }
    further_table(titles, rows, shown)
        + &further_table(["ENDPOINT", "NODE", "DROPPED", "REASON"], drops, shown)
}

/// A table after an empty line, or nothing if it has no rows.
pub(super) fn further_table<const N: usize>(
    titles: [&str; N],
    rows: Vec<[String; N]>,
    shown: TableArgs,
) -> String {
    if rows.is_empty() { String::new() } else { format!("\n{}", shown.table(titles, rows)) }
}

fn attempts(stats: &ConnectionStats, services: &[ServiceStats], is_whole: bool) -> Vec<(Place, Outcomes)> {
    let mut rows = Vec::new();
    let mut add = |place: [&str; 3], outcomes: Option<&Outcomes>| {
        rows.extend(outcomes.map(|outcomes| (place.map(str::to_owned), *outcomes)));
    };
    for ServiceStats { id, name, backends, .. } in services {
        for backend in backends {
            add([name.as_str(), backend.name.as_str(), &backend.hostname], stats.backends.get(&backend.id));
        }
        for node in &stats.nodes {
            add([name.as_str(), "(ingress)", &node.hostname], node.ingress.get(id));
        }
    }
    for node in stats.nodes.iter().filter(|_| is_whole) {
        add(["-", "(outside)", &node.hostname], Some(&node.outside));
    }
    rows
}
