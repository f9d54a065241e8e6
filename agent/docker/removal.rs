//! What `docker network rm` means for the cluster.
//!
//! Docker removes its own network whatever the driver answers, and a prune removes all that no container of this host runs in.
//! So only a removal by name is passed on to the agent, and `networks` gives Docker back what the cluster keeps.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Result;
use overlay_api::model::{Name, NetworkId};
use overlay_core::containers::removal::DockerAnswer;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::timeout;
use tracing::info;

use super::NETWORK_OPTION;
use super::api::{DockerNetwork, Dockerd, is_missing};
use super::containers::Container;

/// How long Docker may take to answer. While it starts, it finishes interrupted removals, and answers nobody.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The number of digits in the short form of Docker's ids.
const SHORT_ID: usize = 12;

#[derive(Deserialize)]
pub(crate) struct DeleteNetwork {
    #[serde(rename = "NetworkID")]
    network: String,
}

/// The networks that users have removed by name.
#[derive(Default)]
pub(crate) struct Removals(Mutex<State>);

#[derive(Default)]
struct State {
    /// The cluster's networks by Docker's ids. Docker's list lacks a network before the driver hears of its removal.
    known: BTreeMap<String, NetworkId>,
    requested: Vec<NetworkId>,
}

impl Removals {
    /// From now on, a user who removes this network of Docker means the cluster's.
    pub(crate) async fn watch(&self, docker: &str, network: NetworkId) {
        self.0.lock().await.known.insert(docker.to_owned(), network);
    }

    /// The driver itself is about to remove this network of Docker.
    pub(crate) async fn ignore(&self, docker: &str) {
        self.0.lock().await.known.remove(docker);
    }

    /// Handles Docker's call. Its events do not show every prune: one that is interrupted has none. But Docker runs one prune at a
    /// time, and waits for this call, so a prune that succeeds now proves that the call is part of no other.
    pub(crate) async fn delete_network(&self, dockerd: &Dockerd, request: DeleteNetwork) -> Result<Value> {
        let mut state = self.0.lock().await;
        if let Some(network) = state.known.remove(&request.network) {
            match timeout(TIMEOUT, dockerd.prune_nothing()).await.map_err(Into::into).flatten() {
                Ok(()) => state.requested.push(network),
                Err(cause) => info!(%network, %cause, "this may be a prune, so Docker gets the network back"),
            }
        }
        Ok(json!({}))
    }

    /// Returns each network once.
    pub(crate) async fn take(&self) -> Vec<NetworkId> {
        std::mem::take(&mut self.0.lock().await.requested)
    }
}

/// Asks this host's Docker for the containers in a network, also for those that were only created. This runs in the agent.
pub async fn containers_in(id: NetworkId, name: &Name) -> DockerAnswer {
    let Some(dockerd) = Dockerd::find() else { return DockerAnswer::Absent };
    match timeout(TIMEOUT, list(&dockerd, id, name)).await {
        Ok(Ok(names)) => DockerAnswer::Containers(names),
        Ok(Err(error)) => DockerAnswer::Failed(format!("{error:#}")),
        Err(_) => DockerAnswer::Failed("Docker does not answer".to_owned()),
    }
}

/// The names of the containers in a network.
pub(crate) async fn list(dockerd: &Dockerd, id: NetworkId, name: &Name) -> Result<Vec<String>> {
    let docker_id = match dockerd.network::<DockerNetwork>(name).await {
        Ok(found) if found.options.get(NETWORK_OPTION) == Some(&id.to_string()) => found.id,
        // Docker has another network of this name.
        Ok(_) => return Ok(Vec::new()),
        // Stopped containers still name a network that was removed or pruned.
        Err(error) if is_missing(&error) => String::new(),
        Err(error) => return Err(error),
    };
    // Until its first start, a container names the network as its user did.
    let is_it =
        |given: &String| given == name.as_str() || given.len() >= SHORT_ID && docker_id.starts_with(given);
    let containers: Vec<Container> = dockerd.containers(&json!({})).await?;
    let inside = containers.iter().filter(|container| container.networks().any(is_it));
    Ok(inside.map(|container| container.name().to_owned()).collect())
}
