//! Containers that users attach by `endpoint attach --container`, beside the networks that Docker gives them. The agent attaches them
//! again when they start, and forgets them when they are removed.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Result;
use overlay_api::model::{CONTAINER_LABEL, ContainerInfo, ContainerState, EndpointId};
use overlay_api::{ApiError, EndpointAttach, ErrorCode};
use overlay_core::cluster::model::Attachment;
use overlayd_docker::{ContainerEvent, EventHandler, Inspection};
use overlayd_kernel::netns;
use tokio::sync::{mpsc, oneshot, watch};

use crate::node::state::AgentState;
use crate::requests::Request;

/// Completes a request that names a container.
///
/// # Errors
/// The container does not run, or Docker does not.
pub(crate) async fn complete(request: &mut EndpointAttach) -> Result<(), ApiError> {
    let Some(container) = request.container.take() else { return Ok(()) };
    let running = match overlayd_docker::inspect(&container).await {
        Ok(Inspection::Running(running)) => Ok(running),
        Ok(Inspection::Stopped) => {
            Err(ApiError::new(ErrorCode::Conflict, format!("container {container} does not run"))
                .hint(format!("start it with `docker start {container}`")))
        }
        Ok(Inspection::Missing) => {
            Err(ApiError::new(ErrorCode::NotFound, format!("Docker has no container {container}"))
                .hint("`docker ps` lists the containers of this host that run"))
        }
        Err(error) => Err(ApiError::new(
            ErrorCode::Unavailable,
            format!("cannot find the container {container}: {error}"),
        )
        .hint("start Docker with `systemctl start docker`; for containers of other runtimes, use --netns")),
    }?;
    let of_container = overlayd_docker::identity_labels(&running.info.id).await.map_err(|error| {
        ApiError::new(ErrorCode::Unavailable, format!("cannot read the labels of {container}: {error}"))
            .hint("try again")
    })?;
    // Those of the request count more.
    request.labels = of_container.into_iter().chain(std::mem::take(&mut request.labels)).collect();
    request.netns = running.pid.to_string();
    request.labels.insert(CONTAINER_LABEL.to_owned(), running.info.id.clone());
    // Nobody follows the state and the health of such a container.
    request.container_info =
        Some(ContainerInfo { state: ContainerState::Running, health: None, ..running.info });
    Ok(())
}

/// Runs as long as the agent. Docker is asked only while there are such containers.
pub(crate) async fn follow(requests: mpsc::Sender<Request>, state: watch::Receiver<Arc<AgentState>>) {
    overlayd_docker::follow(AttachedByHand { requests, state }).await;
}

struct AttachedByHand {
    requests: mpsc::Sender<Request>,
    state: watch::Receiver<Arc<AgentState>>,
}

impl EventHandler for AttachedByHand {
    const ACTIONS: &[&str] = &["start", "destroy"];

    async fn wait_for_need(&mut self) -> bool {
        self.state.wait_for(|state| attached(state).next().is_some()).await.is_ok()
    }

    async fn catch_up(&mut self) -> Result<()> {
        let containers: BTreeSet<_> =
            attached(&self.state.borrow()).filter_map(Attachment::container).cloned().collect();
        for container in containers {
            self.update(container).await?;
        }
        Ok(())
    }

    async fn handle(&mut self, event: ContainerEvent) -> Result<()> {
        self.update(event.container().to_owned()).await
    }
}

impl AttachedByHand {
    /// Attaches a container that runs, and detaches one that was removed.
    async fn update(&self, container: String) -> Result<()> {
        let state = Arc::clone(&self.state.borrow());
        let endpoints = attached(&state).filter(|attachment| attachment.container() == Some(&container));
        let endpoints: Vec<EndpointId> = endpoints.map(|attachment| attachment.endpoint.id).collect();
        if endpoints.is_empty() {
            return Ok(());
        }
        match overlayd_docker::inspect(&container).await? {
            // A container that ends at this moment has no namespace.
            Inspection::Running(running) => {
                if let Ok(netns) = netns::resolve(&running.pid.to_string()) {
                    self.requests.send(Request::ContainerStarted { container, netns }).await?;
                }
            }
            Inspection::Stopped => {}
            Inspection::Missing => {
                for endpoint in endpoints {
                    // Nobody waits for the answer.
                    self.requests.send(Request::Detach(endpoint, oneshot::channel().0)).await?;
                }
            }
        }
        Ok(())
    }
}

/// The containers that users have attached.
fn attached(state: &AgentState) -> impl Iterator<Item = &Attachment> {
    let all = state.attachments.values().chain(state.missing.values());
    all.filter(|attachment| attachment.container().is_some())
}
