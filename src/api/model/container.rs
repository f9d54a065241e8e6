//! What a container runtime says about the container of an endpoint.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{HealthState, Labels, Protocol, ServiceDeclaration, text_enum};

/// The container of an endpoint. A container has one endpoint in each of its networks.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ContainerInfo {
    /// The runtime's id of the container.
    pub id: String,
    /// Whether the container runs.
    pub state: ContainerState,
    /// The result of the runtime's own check, if the container has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub health: Option<HealthState>,
    /// Names that lead to the container in this network, beside the endpoint's name and aliases. Others may have them too.
    /// For Docker's containers, the first is the container's name.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dns_names: Vec<String>,
    /// The ports on which the container says that it listens.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub exposed: Vec<ExposedPort>,
    /// Those of the container's labels that other nodes get to know.
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub labels: Labels,
    /// The service that its labels declare.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub declaration: Option<ServiceDeclaration>,
    /// The size in bytes of the labels that were too large to travel. Then `labels` is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub omitted_label_bytes: Option<usize>,
}

impl ContainerInfo {
    /// How many bytes of a container's labels travel at most.
    pub const MAX_LABEL_BYTES: usize = 16 << 10;
    /// How many bytes of labels travel at most for all endpoints of a node.
    pub const MAX_LABEL_BYTES_PER_NODE: usize = 4 << 20;
    /// How many exposed ports travel at most. `EXPOSE 10000-20000` stands for 10,001.
    pub const MAX_EXPOSED: usize = 100;
    /// The label that Overlay gives to a container of Compose which writes to a disk of its host. It always travels.
    pub const OWN_DATA_LABEL: &str = "overlay.own-data";

    /// The size of the labels' keys and values.
    pub fn label_bytes(&self) -> usize {
        self.labels.iter().map(|(key, value)| key.len() + value.len()).sum()
    }

    /// Keeps only what travels to other nodes. `neighbours` are those of the other endpoints on this node.
    pub fn select<'a>(&mut self, prefixes: &LabelPrefixes, neighbours: impl Iterator<Item = &'a Self>) {
        self.labels.retain(|key, _| prefixes.matches(key) || key == Self::OWN_DATA_LABEL);
        let room = Self::MAX_LABEL_BYTES_PER_NODE.saturating_sub(neighbours.map(Self::label_bytes).sum());
        self.limit(room.min(Self::MAX_LABEL_BYTES));
    }

    /// Keeps the lowest exposed ports, and all labels or none. Some of them could be a router without its authentication.
    pub fn limit(&mut self, max_label_bytes: usize) {
        self.exposed.sort_unstable();
        self.exposed.truncate(Self::MAX_EXPOSED);
        let bytes = self.label_bytes();
        if bytes > max_label_bytes {
            self.labels.clear();
            self.omitted_label_bytes = Some(bytes);
        }
    }
}

/// The starts of the keys of those labels that other nodes and proxies get to know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
pub struct LabelPrefixes(Vec<String>);

impl LabelPrefixes {
    /// Whether a label has one of the prefixes. Case does not matter: Traefik takes `Traefik.http…`, too.
    ///
    /// No prefix selects the unsalted digests of a container's settings, against which a reader could test guesses of its passwords.
    pub fn matches(&self, key: &str) -> bool {
        let is_digest = key.ends_with(".compose.config-hash")
            || matches!(key, "overlay.compose.revision" | "overlay.compose.hook" | "docker.release");
        !is_digest
            && self
                .0
                .iter()
                .any(|prefix| key.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix)))
    }
}

impl Default for LabelPrefixes {
    fn default() -> Self {
        Self(["traefik.", "prometheus.", "com.docker.compose."].map(str::to_owned).into())
    }
}

impl ContainerInfo {
    /// The container's health and its reason, if the runtime knows that it can take no clients. No check overrules that.
    pub const fn unready(&self) -> Option<(HealthState, &'static str)> {
        match (self.state, self.health) {
            (ContainerState::Paused, _) => Some((HealthState::Unhealthy, "the container is paused")),
            (ContainerState::Stopping, _) => Some((HealthState::Unhealthy, "the container is stopping")),
            (_, Some(HealthState::Starting)) => {
                Some((HealthState::Starting, "the container's own health check has not passed yet"))
            }
            (_, Some(HealthState::Unhealthy)) => {
                Some((HealthState::Unhealthy, "the container's own health check fails"))
            }
            (ContainerState::Running, Some(HealthState::Healthy) | None) => None,
        }
    }
}

/// A port of a container, as in `EXPOSE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct ExposedPort {
    /// The port.
    pub port: u16,
    /// Its protocol.
    pub protocol: Protocol,
}

text_enum! {
    /// What a container that has a network namespace does.
    "state of a container",
    pub enum ContainerState {
        /// Its processes run.
        #[default]
        Running = "running",
        /// Its processes are frozen.
        Paused = "paused",
        /// It has got the signal to end.
        Stopping = "stopping",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_labels(labels: &[(&str, usize)]) -> ContainerInfo {
        let labels = labels.iter().map(|(key, bytes)| ((*key).to_owned(), "x".repeat(bytes - key.len())));
        ContainerInfo { labels: labels.collect(), ..ContainerInfo::default() }
    }

    fn selected(mut info: ContainerInfo, neighbours: &[ContainerInfo]) -> ContainerInfo {
        info.select(&LabelPrefixes::default(), neighbours.iter());
        info
    }

    #[test]
    fn only_labels_with_a_prefix_travel_and_count() {
        let chosen = [("traefik.enable", 20), ("Traefik.x", 20), ("com.docker.compose.service", 30)];
        let others = [("password", 1 << 20), ("traefik", 20), ("my.traefik.x", 20), ("traefikü", 20)];
        assert_eq!(selected(with_labels(&[&chosen[..], &others].concat()), &[]), with_labels(&chosen));
    }

    #[test]
    fn labels_past_a_limit_are_all_left_out() {
        let omitted = |bytes| ContainerInfo { omitted_label_bytes: Some(bytes), ..ContainerInfo::default() };
        let of_size = |bytes: usize| with_labels(&[("traefik.rule", 20), ("traefik.users", bytes - 20)]);
        let most = ContainerInfo::MAX_LABEL_BYTES;
        assert_eq!(selected(of_size(most), &[]), of_size(most));
        assert_eq!(selected(of_size(most + 1), &[]), omitted(most + 1));

        let neighbours = [of_size(ContainerInfo::MAX_LABEL_BYTES_PER_NODE - 100)];
        assert_eq!(selected(of_size(100), &neighbours), of_size(100));
        assert_eq!(selected(of_size(101), &neighbours), omitted(101));
    }

    #[test]
    fn the_lowest_exposed_ports_travel() {
        let exposed = (80..20_000).rev().map(|port| ExposedPort { port, protocol: Protocol::Udp });
        let info = selected(ContainerInfo { exposed: exposed.collect(), ..ContainerInfo::default() }, &[]);
        assert!(info.exposed.iter().map(|exposed| exposed.port).eq(80..180));
    }
}
