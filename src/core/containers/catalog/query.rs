//! The requests that read the catalog once.

use std::iter::once;
use std::sync::Arc;

use overlay_api::model::{ExposedPort, HealthState, Name, PortRange};
use serde_json::Value;

use super::containers::{Catalog, Container, Interface};
use super::error::DockerApiError;
use super::filters::Filters;
use super::json;
use crate::cluster::model::Network;

const CONTAINER_FILTERS: [&str; 7] = ["expose", "health", "id", "label", "name", "network", "status"];
const NETWORK_FILTERS: [&str; 6] = ["driver", "id", "label", "name", "scope", "type"];

/// JSON in pieces. They are made as the client reads them, so a long list takes little memory.
pub type Answer = Box<dyn Iterator<Item = String> + Send>;

/// A request that reads the catalog once.
#[derive(Debug)]
pub struct Query(pub(super) Subject);

#[derive(Debug)]
pub(super) enum Subject {
    Info,
    Containers { filters: Filters, limit: usize },
    Container(String),
    Networks(Filters),
    Network(String),
}

impl Subject {
    /// A limit that is not positive means none, as in Docker.
    pub(super) fn containers(filters: &str, limit: &str) -> Result<Self, DockerApiError> {
        let number = if limit.is_empty() { Ok(0) } else { limit.parse::<i64>() };
        let number =
            number.map_err(|_| DockerApiError::invalid(format!("limit={limit}"), "give a number"))?;
        let limit = usize::try_from(number).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        Ok(Self::Containers { filters: Filters::parse(filters, &CONTAINER_FILTERS)?, limit })
    }

    pub(super) fn networks(filters: &str) -> Result<Self, DockerApiError> {
        Filters::parse(filters, &NETWORK_FILTERS).map(Self::Networks)
    }
}

impl Query {
    /// Whether the client learns from the answer which containers exist.
    pub const fn lists_containers(&self) -> bool {
        matches!(self.0, Subject::Containers { .. })
    }

    /// Returns the body of the response.
    ///
    /// # Errors
    /// The request names nothing, or several things.
    pub fn answer(&self, catalog: &Catalog) -> Result<Answer, DockerApiError> {
        let (containers, networks) = (catalog.containers.values(), catalog.networks.values());
        let value = match &self.0 {
            Subject::Containers { filters, limit } => {
                let found = containers.filter(|container| container_passes(filters, container));
                return Ok(list(found.take(*limit).cloned().collect(), json::summary));
            }
            Subject::Networks(filters) => {
                let found = networks.filter(|network| network_passes(filters, network));
                return Ok(list(found.cloned().collect(), json::network));
            }
            Subject::Container(reference) => json::details(match catalog.containers.get(reference) {
                Some(container) => container,
                None => find("container", reference, containers, |it| (it.id.clone(), &it.name))?,
            }),
            Subject::Network(reference) => {
                json::network(find("network", reference, networks, |it| (it.id.to_string(), &it.name))?)
            }
            Subject::Info => json::info(catalog),
        };
        Ok(Box::new(once(format!("{value}\n"))))
    }
}

fn list<T: Send + Sync + 'static>(items: Vec<Arc<T>>, show: fn(&T) -> Value) -> Answer {
    let items = items.into_iter().enumerate().map(move |(index, item)| {
        let comma = if index == 0 { "" } else { "," };
        format!("{comma}{}", show(&item))
    });
    Box::new(once("[".to_owned()).chain(items).chain(once("]\n".to_owned())))
}

/// Finds an object by its name, or else by the start of its id.
fn find<'a, T>(
    kind: &'static str,
    reference: &str,
    all: impl Iterator<Item = &'a Arc<T>> + Clone,
    id_and_name: impl Fn(&T) -> (String, &Name),
) -> Result<&'a Arc<T>, DockerApiError> {
    let mut found: Vec<_> = all.clone().filter(|it| id_and_name(it).1.as_str() == reference).collect();
    if found.is_empty() {
        found = all.filter(|it| id_and_name(it).0.starts_with(reference)).collect();
    }
    match found[..] {
        [one] => Ok(one),
        [] => Err(DockerApiError::NotFound { kind, reference: reference.to_owned() }),
        _ => Err(DockerApiError::Ambiguous { kind, reference: reference.to_owned() }),
    }
}

fn container_passes(filters: &Filters, container: &Container) -> bool {
    let is_in = |wanted: &str, Interface { network, .. }: &Interface| {
        network.name.as_str() == wanted || network.id.to_string().starts_with(wanted)
    };
    filters.pass("status", |status| status == "running")
        && filters.pass("id", |start| container.id.starts_with(start))
        && filters.pass("health", |health| health == container.health.map_or("none", HealthState::as_str))
        && filters.pass("network", |wanted| container.interfaces.iter().any(|it| is_in(wanted, it)))
        && filters.pass("expose", |wanted| container.ports.iter().any(|port| is_among(*port, wanted)))
        && filters.pass_labels(&container.labels)
        && filters.pass_name(container.name.as_str())
}

/// `ports` is like `80`, `53/udp` or `8000-8080/tcp`.
fn is_among(exposed: ExposedPort, ports: &str) -> bool {
    let (range, protocol) = ports.split_once('/').unwrap_or((ports, "tcp"));
    protocol == exposed.protocol.as_str()
        && range.parse::<PortRange>().is_ok_and(|range| range.contains(exposed.port))
}

fn network_passes(filters: &Filters, network: &Network) -> bool {
    filters.pass("driver", |driver| driver == json::DRIVER)
        && filters.pass("scope", |scope| scope == "local")
        && filters.pass("type", |kind| kind == "custom")
        && filters.pass("id", |start| network.id.to_string().starts_with(start))
        && filters.pass_labels(&network.labels)
        && filters.pass_name(network.name.as_str())
}
