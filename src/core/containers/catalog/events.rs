//! Docker's events. They are the difference between the catalog that a reader knows and the current one, so no events
//! queue up for a slow reader: it skips the states in between.
//!
//! Proxies read the list again only after `start`, `die` and `health_status`. So a container *starts* when it is offered
//! or has changed, and *dies* when it is not offered any more.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use super::containers::{Catalog, Container};
use super::error::DockerApiError;
use super::filters::Filters;

const FILTERS: [&str; 5] = ["container", "event", "label", "scope", "type"];

/// A request for events.
#[derive(Debug)]
pub struct Subscription {
    filters: Filters,
    /// When the stream ends, as the time since the Unix epoch.
    pub until: Option<Duration>,
}

impl Subscription {
    pub(super) fn parse(filters: &str, until: &str) -> Result<Self, DockerApiError> {
        let time = |text: &str| {
            let time = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
            time.ok_or_else(|| {
                DockerApiError::invalid(format!("until={text}"), "give the seconds since 1970")
            })
        };
        let until = (!until.is_empty()).then(|| time(until)).transpose()?;
        Ok(Self { filters: Filters::parse(filters, &FILTERS)?, until })
    }

    /// Returns the events that lead from `old` to `new`, one line each. `now` is the time since the Unix epoch.
    pub fn events(
        &self,
        old: &Catalog,
        new: &Catalog,
        now: Duration,
    ) -> impl Iterator<Item = String> + use<> {
        let gone = old.containers.values().filter(|container| !new.containers.contains_key(&container.id));
        let changed = new.containers.values().filter_map(|container| {
            let old = old.containers.get(&container.id);
            (old != Some(container)).then(|| (action(old, container), container))
        });
        let events = changed.chain(gone.map(|container| ("die".to_owned(), container)));
        let wanted = events.filter(|(action, container)| self.wants(action, container));
        let wanted: Vec<_> = wanted.map(|(action, container)| (action, Arc::clone(container))).collect();
        wanted.into_iter().map(move |(action, container)| line(&action, &container, now))
    }

    fn wants(&self, action: &str, container: &Container) -> bool {
        let filters = &self.filters;
        filters.pass("type", |kind| kind == "container")
            && filters.pass("scope", |scope| scope == "local")
            && filters.pass("event", |event| action == event || action.split(':').next() == Some(event))
            && filters.pass("container", |start| {
                container.id.starts_with(start) || container.name.as_str().starts_with(start)
            })
            && filters.pass_labels(&container.labels)
    }
}

fn action(old: Option<&Arc<Container>>, new: &Container) -> String {
    let is_same_otherwise = |old: &Arc<Container>| Container { health: old.health, ..new.clone() } == **old;
    match new.health {
        Some(health) if old.is_some_and(is_same_otherwise) => format!("health_status: {health}"),
        _ => "start".to_owned(),
    }
}

fn line(action: &str, container: &Container, now: Duration) -> String {
    let mut attributes = json!(container.labels);
    attributes["name"] = json!(container.name);
    let event = json!({
        "Type": "container",
        "Action": action,
        "Actor": {"ID": container.id, "Attributes": attributes},
        "scope": "local",
        "time": now.as_secs(),
        "timeNano": u64::try_from(now.as_nanos()).unwrap_or_default(),
        // Older clients read only these.
        "status": action,
        "id": container.id,
    });
    format!("{event}\n")
}
