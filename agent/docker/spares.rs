//! Lists, starts and stops this host's spares for the agent.

use anyhow::Result;
use overlay_api::ContainerSpec;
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
}

impl SpareContainer {
    /// The spares that have all their files.
    ///
    /// # Errors
    /// Docker does not answer.
    pub async fn list() -> Result<Vec<Self>> {
        let listed: Vec<Listed> = Dockerd::new().containers(&json!({"label": [SPARE_LABEL]})).await?;
        let read = |Listed { container, state }: Listed| {
            container.labels.get(SPARE_LABEL).filter(|name| *name == container.name())?;
            let of_compose = |key: &str| container.labels.get(&format!("com.docker.compose.{key}"));
            Some(Self {
                service: format!("{}/{}", of_compose("project")?, of_compose("service")?),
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
