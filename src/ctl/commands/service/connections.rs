//! The part of `overlayctl service stats` that shows what has become of attempts to connect.

use std::collections::BTreeMap;
use std::time::Duration;

use overlay_api::{ConnectionStats, NodeConnections, Outcomes, ServiceStats, routes};
use serde::Serialize;

use crate::client::Client;
use crate::error::Error;
use crate::output::TableArgs;

/// The figures that belong to the services which are shown.
#[derive(Default)]
pub(super) struct Connections {
    stats: ConnectionStats,
}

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

impl Connections {
    pub(super) fn request(client: &Client) -> Result<Self, Error> {
        Ok(Self { stats: client.call(routes::CONNECTION_STATS.request())? })
    }

    pub(super) fn json<'a>(&'a self, service: &'a ServiceStats) -> ServiceJson<'a> {
        let backends = service
            .backends
            .iter()
            .filter_map(|it| Some((it.id.to_string(), *self.stats.backends.get(&it.id)?)));
        let ingress = self
            .stats
            .nodes
            .iter()
            .filter_map(|it| Some((it.hostname.as_str(), *it.ingress.get(&service.id)?)));
        ServiceJson {
            service,
            connections: OfService { backends: backends.collect(), ingress: ingress.collect() },
        }
    }

    /// The table of attempts, and that of endpoints' drops. With an earlier response and its age, they have rates. The nodes' ways
    /// out belong to no service, so they are shown only if `is_whole`.
    pub(super) fn tables(
        &self,
        services: &[ServiceStats],
        is_whole: bool,
        before: Option<(&Self, Duration)>,
        shown: TableArgs,
    ) -> String {
        let earlier = before
            .map(|(before, _)| BTreeMap::from_iter(before.attempts(services, is_whole)))
            .unwrap_or_default();
        let number = |count: u64| {
            before.map_or(count, |(_, time)| (count as f64 / time.as_secs_f64()).round() as u64).to_string()
        };
        let rows = self.attempts(services, is_whole).into_iter().filter(|(_, it)| it.attempts > 0).map(
            |(place, outcomes)| {
                let it = outcomes.since(earlier.get(&place).copied().unwrap_or_default());
                let [attempts, answered, refused, unanswered] =
                    [it.attempts, it.answered, it.refused, it.unanswered].map(number);
                let time = it
                    .mean_micros()
                    .map_or("-".to_owned(), |micros| format!("{:.2} ms", micros as f64 / 1000.0));
                let [service, at, node] = place;
                [service, at, node, attempts, answered, refused, unanswered, time]
            },
        );
        let (mut text, rows) = (String::new(), Vec::from_iter(rows));
        if !rows.is_empty() {
            let attempts = if before.is_some() { "ATTEMPTS/S" } else { "ATTEMPTS" };
            text = format!(
                "\n{}",
                shown.table(
                    ["SERVICE", "AT", "NODE", attempts, "ANSWERED", "REFUSED", "UNANSWERED", "ANSWER TIME"],
                    rows
                )
            );
        }
        let is_shown = |name: &str| {
            is_whole || services.iter().flat_map(|it| &it.backends).any(|it| it.name.as_str() == name)
        };
        let mut drops = Vec::new();
        for NodeConnections { hostname, drops: of_node, .. } in
            self.stats.nodes.iter().filter(|_| before.is_none())
        {
            for (endpoint, reasons) in of_node.iter().filter(|(endpoint, _)| is_shown(endpoint)) {
                drops.extend(reasons.iter().map(|(reason, packets)| {
                    [endpoint.clone(), hostname.clone(), packets.to_string(), reason.clone()]
                }));
            }
        }
        if !drops.is_empty() {
            text = format!("{text}\n{}", shown.table(["ENDPOINT", "NODE", "DROPPED", "REASON"], drops));
        }
        text
    }

    fn attempts(&self, services: &[ServiceStats], is_whole: bool) -> Vec<(Place, Outcomes)> {
        let (ConnectionStats { backends, nodes, .. }, mut rows) = (&self.stats, Vec::new());
        let place = |service: &str, at: &str, node: &str| [service, at, node].map(str::to_owned);
        for ServiceStats { id, name, backends: its, .. } in services {
            rows.extend(its.iter().filter_map(|it| {
                Some((place(name.as_str(), it.name.as_str(), &it.hostname), *backends.get(&it.id)?))
            }));
            rows.extend(nodes.iter().filter_map(|it| {
                Some((place(name.as_str(), "(ingress)", &it.hostname), *it.ingress.get(id)?))
            }));
        }
        rows.extend(
            nodes.iter().filter(|_| is_whole).map(|it| (place("-", "(outside)", &it.hostname), it.outside)),
        );
        rows
    }
}
