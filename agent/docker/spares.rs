//! Lists, starts and stops this host's spares for the agent, finds the containers of projects that have failed, and stops
//! outdated ones.

use std::collections::BTreeSet;

use anyhow::Result;
use overlay_api::ContainerSpec;
use overlay_core::cluster::model::release::REVISION_LABEL;
use overlay_core::services::declared::Declared;
use overlay_core::spares::SPARE_LABEL;
use serde::Deserialize;
use serde_json::json;

use super::api::Dockerd;
use super::containers::Container;

/// A spare, as Docker lists it.
#[derive(Debug, Clone)]
pub struct SpareContainer {
    /// `PROJECT/SERVICE`.
    pub service: String,
    /// Its id and the name for its endpoints.
    pub spec: ContainerSpec,
    /// The names of its networks.
    pub networks: Vec<String>,
    /// Whether it has processes.
    pub runs: bool,
}

#[derive(Deserialize)]
struct Listed {
    #[serde(flatten)]
    container: Container,
    #[serde(rename = "State")]
    state: String,
    /// Such as `Exited (1) 5 seconds ago`. The list has the exit code nowhere else.
    #[serde(rename = "Status", default)]
    status: String,
}

/// Returns each `PROJECT/SERVICE` with a regular container that has exited with a code other than 0.
///
/// # Errors
/// Docker does not answer.
pub async fn failed_services() -> Result<BTreeSet<String>> {
    let filters = json!({"label": [REVISION_LABEL, "com.docker.compose.oneoff=False"], "status": ["exited", "restarting"]});
    let mut listed: Vec<Listed> = Dockerd::new().containers(&filters).await?;
    listed.retain(|entry| !entry.status.contains("(0)") && !entry.container.labels.contains_key(SPARE_LABEL));
    Ok(listed.iter().filter_map(|entry| service_of(&entry.container)).collect())
}

/// Stops a container, however long that takes.
///
/// # Errors
/// Docker refuses.
pub async fn stop(container: &str) -> Result<()> {
    Dockerd::new().switch(container, "stop").await
}

fn service_of(container: &Container) -> Option<String> {
    let label = |key: &str| container.labels.get(&format!("com.docker.compose.{key}"));
    Some(format!("{}/{}", label("project")?, label("service")?))
}

impl SpareContainer {
    /// The spares that have all their files.
    ///
    /// # Errors
    /// Docker does not answer.
    pub async fn list() -> Result<Vec<Self>> {
        let listed: Vec<Listed> = Dockerd::new().containers(&json!({"label": [SPARE_LABEL]})).await?;
        let read = |Listed { container, state, .. }: Listed| {
            container.labels.get(SPARE_LABEL).filter(|name| *name == container.name())?;
            Some(Self {
                service: service_of(&container)?,
                spec: container.spec(Declared::default()),
                networks: container.networks().cloned().collect(),
                runs: ["running", "paused"].contains(&state.as_str()),
            })
        };
        Ok(listed.into_iter().filter_map(read).collect())
    }

    /// Starts or stops the container, however long that takes.
    ///
    /// # Errors
    /// Docker refuses.
    pub async fn set_running(&self, runs: bool) -> Result<()> {
        Dockerd::new().switch(&self.spec.id, if runs { "start" } else { "stop" }).await
    }
}
