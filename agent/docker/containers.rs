//! Containers as `docker ps` lists them. Docker answers this also while it waits for the driver.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use overlay_api::model::{CONNECTION_LABEL, CONTAINER_LABEL};
use overlay_api::{ContainerSpec, EndpointRow};
use overlay_core::services::declared::Declared;
use serde::Deserialize;
use serde_json::json;

use super::api::Dockerd;
use super::names;

/// What Docker knows about a container, also while it starts it.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Container {
    pub(crate) id: String,
    names: Vec<String>,
    #[serde(default)]
    pub(crate) labels: BTreeMap<String, String>,
    #[serde(rename = "ImageID")]
    pub(crate) image: String,
    network_settings: NetworkSettings,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NetworkSettings {
    /// By name, also while the container does not run.
    networks: BTreeMap<String, ListedEndpoint>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ListedEndpoint {
    #[serde(default)]
    gw_priority: i64,
}

impl Container {
    pub(crate) fn name(&self) -> &str {
        // The others are links of the default bridge, like `/app/db`.
        self.names.iter().find(|name| name.rfind('/') == Some(0)).unwrap_or(&self.id).trim_start_matches('/')
    }

    pub(crate) fn networks(&self) -> impl Iterator<Item = &String> {
        self.network_settings.networks.keys()
    }

    /// What the agent needs to know before the container runs.
    pub(crate) fn spec(&self, Declared { declaration, labels }: Declared) -> ContainerSpec {
        let mut spec = ContainerSpec::new(self.id.clone(), names::endpoint_name(self.name(), &self.labels));
        (spec.declaration, spec.labels) = (declaration, labels);
        let networks = self.network_settings.networks.iter();
        spec.gateway_priorities =
            networks.map(|(name, settings)| (name.clone(), settings.gw_priority)).collect();
        spec
    }
}

/// The container's id, if Docker attaches this endpoint by the network driver.
pub(crate) fn joined(row: &EndpointRow) -> Option<&String> {
    let labels = &row.endpoint.labels;
    labels.get(CONTAINER_LABEL).filter(|_| labels.contains_key(CONNECTION_LABEL))
}

/// What Docker knows about the container.
pub(crate) async fn find(dockerd: &Dockerd, id: &str) -> Result<Container> {
    let found: Vec<Container> = dockerd.containers(&json!({"id": [id]})).await?;
    found.into_iter().next().context("the container is gone")
}

/// What Docker knows about the container with this name. Its filter finds all names that contain this one.
pub(crate) async fn named(dockerd: &Dockerd, name: &str) -> Result<Container> {
    let found: Vec<Container> = dockerd.containers(&json!({"name": [name]})).await?;
    found.into_iter().find(|container| container.name() == name).context("the container is gone")
}

/// The names of the containers that do not run, by their ids. One that Docker is starting is among them.
pub(crate) async fn not_running(dockerd: &Dockerd) -> Result<BTreeMap<String, String>> {
    let found: Vec<Container> =
        dockerd.containers(&json!({"status": ["created", "exited", "restarting"]})).await?;
    Ok(found.iter().map(|container| (container.id.clone(), container.name().to_owned())).collect())
}

/// The ids of all containers, with the names of the networks that each one is in.
pub(crate) async fn all(dockerd: &Dockerd) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let all: Vec<Container> = dockerd.containers(&json!({})).await?;
    let networks = |container: &Container| container.network_settings.networks.keys().cloned().collect();
    Ok(all.into_iter().map(|container| (container.id.clone(), networks(&container))).collect())
}
