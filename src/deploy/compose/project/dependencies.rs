//! Which services need which, for the commands that also work without a file.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Condition;
use crate::compose::json::{entries, text};
use crate::compose::{ComposeContainer, SurveyedHost};

/// The label with a container's `depends_on`. Compose gets one service at a time, so it leaves its own label empty.
pub(super) const DEPENDENCIES_LABEL: &str = "overlay.compose.depends-on";
const OF_COMPOSE: &str = "com.docker.compose.depends_on";

/// An entry of `depends_on`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Need {
    pub(crate) condition: Condition,
    /// Whether the service restarts with the other one.
    pub(crate) restarts: bool,
}

/// What each service needs, as far as that is known.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Dependencies(BTreeMap<String, BTreeMap<String, Need>>);

/// The value of [`DEPENDENCIES_LABEL`]: Compose's format, with `required` as a fourth field.
pub(super) fn label(depends_on: &Value) -> String {
    let entry = |(other, on): (&String, &Value)| {
        format!("{other}:{}:{}:{}", text(&on["condition"]), on["restart"] == true, on["required"] != false)
    };
    // A label without a value would not differ from the missing one of 0.2.0.
    format!("{},", Vec::from_iter(entries(depends_on).map(entry)).join(","))
}

fn parse(label: &str) -> BTreeMap<String, Need> {
    let entry = |entry: &str| {
        let mut fields = entry.split(':');
        let other = fields.next().filter(|other| !other.is_empty())?;
        let [condition, restart, required] = [(); 3].map(|()| fields.next().unwrap_or_default());
        let condition = Condition::new(condition, required != "false");
        Some((other.to_owned(), Need { condition, restarts: restart == "true" }))
    };
    label.split(',').filter_map(entry).collect()
}

impl Dependencies {
    /// Reads what `docker compose config --format json` prints.
    pub fn read(config: &str) -> Self {
        let document: Value = serde_json::from_str(config).unwrap_or_default();
        let services = entries(&document["services"]);
        Self(services.map(|(name, it)| (name.clone(), parse(&label(&it["depends_on"])))).collect())
    }

    /// Reads the labels of the containers. Of a service's containers, the one that has started last counts.
    pub fn of_containers(hosts: &[SurveyedHost]) -> Self {
        let mut containers = Vec::from_iter(hosts.iter().flat_map(SurveyedHost::containers));
        containers.sort_by_key(|container| container.started());
        let read = |container: &ComposeContainer| {
            let label = match container.revision() {
                "" => container.label(OF_COMPOSE),
                _ => Some(container.label(DEPENDENCIES_LABEL)).filter(|it| !it.is_empty())?,
            };
            Some((container.service().to_owned(), parse(label)))
        };
        Self(containers.into_iter().filter_map(read).collect())
    }

    /// Takes the services of which nothing is known from another source.
    #[must_use]
    pub fn or(self, mut other: Self) -> Self {
        other.0.extend(self.0);
        other
    }

    /// The services whose needs are known.
    pub fn services(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Adds a dependency for each container in another's namespace, which would lose its network with that one's restart.
    pub(crate) fn add_joins(&mut self, hosts: &[SurveyedHost]) {
        for containers in hosts.iter().map(SurveyedHost::containers) {
            for joiner in containers {
                for other in containers.iter().filter(|it| joiner.joined().any(|id| id == it.id)) {
                    let need = Need { condition: Condition::new("", true), restarts: true };
                    let needs = self.0.entry(joiner.service().to_owned()).or_default();
                    needs.entry(other.service().to_owned()).or_insert(need).restarts = true;
                }
            }
        }
    }

    /// Each service with one that it needs.
    pub(crate) fn edges(&self) -> impl Iterator<Item = (&str, &str, Need)> {
        let edges = self.0.iter().map(|(service, needs)| {
            needs.iter().map(move |(other, need)| (service.as_str(), other.as_str(), *need))
        });
        edges.flatten()
    }

    /// The services in groups, each of which needs only those before it. Labels of different releases can lead in a circle,
    /// whose services then form the last group.
    pub(crate) fn levels(&self, services: &BTreeSet<&str>) -> Vec<Vec<String>> {
        let mut open: BTreeSet<&str> = self.0.keys().map(String::as_str).collect();
        open.extend(services.iter().copied());
        let mut levels = Vec::new();
        while !open.is_empty() {
            let is_free = |service: &&str| {
                self.0.get(*service).is_none_or(|needs| needs.keys().all(|it| !open.contains(it.as_str())))
            };
            let free = BTreeSet::from_iter(open.iter().copied().filter(is_free));
            let level = if free.is_empty() { open.clone() } else { free };
            open.retain(|service| !level.contains(service));
            levels.push(Vec::from_iter(
                level.into_iter().filter(|it| services.contains(it)).map(str::to_owned),
            ));
        }
        levels
    }
}
