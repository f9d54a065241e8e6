//! Containers that users attach by `endpoint attach --container`, beside the networks that Docker gives them. The agent attaches them
//! again when they start, and forgets them when they are removed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use overlay_api::model::{Attachment, CONTAINER_LABEL, ContainerInfo, ContainerState, EndpointId};
use overlay_api::{ApiError, EndpointAttach, ErrorCode};
use overlayd_docker::api::{Dockerd, is_missing};
use overlayd_docker::details::{Details, State};
use overlayd_kernel::netns;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

use crate::eventloop::Request;
use crate::node::state::AgentState;

/// The pause before Docker is asked again for its events.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Completes a request that names a container.
///
/// # Errors
/// The container does not run, or Docker does not.
pub(crate) async fn complete(request: &mut EndpointAttach) -> Result<(), ApiError> {
    let Some(container) = request.container.take() else { return Ok(()) };
    let details = match Dockerd::find() {
        Some(dockerd) => dockerd.inspect::<Details>(&container).await,
        None => Err(anyhow!("this host has no Docker")),
    };
    let details = details.map_err(|error| {
        if is_missing(&error) {
            return ApiError::new(ErrorCode::NotFound, format!("Docker has no container {container}"))
                .hint("`docker ps` lists the containers of this host that run");
        }
        ApiError::new(ErrorCode::Unavailable, format!("cannot find the container {container}: {error}"))
            .hint("start Docker with `systemctl start docker`; for containers of other runtimes, use --netns")
    })?;
    if !details.state.running {
        return Err(ApiError::new(ErrorCode::Conflict, format!("container {container} does not run"))
            .hint(format!("start it with `docker start {container}`")));
    }
    request.netns = details.state.pid.to_string();
    // Nobody follows the state and the health of such a container.
    request.container_info =
        Some(ContainerInfo { state: ContainerState::Running, health: None, ..details.info() });
    request.labels.insert(CONTAINER_LABEL.to_owned(), details.id);
    Ok(())
}

/// Runs as long as the agent. Docker is asked only while there are such containers.
pub(crate) async fn follow(requests: mpsc::Sender<Request>, mut state: watch::Receiver<Arc<AgentState>>) {
    while state.wait_for(|state| attached(state).next().is_some()).await.is_ok() {
        // Docker may be about to restart.
        drop(follow_events(&requests, &Dockerd::new(), &state).await);
        sleep(RETRY_INTERVAL).await;
    }
}

async fn follow_events(
    requests: &mpsc::Sender<Request>,
    dockerd: &Dockerd,
    state: &watch::Receiver<Arc<AgentState>>,
) -> Result<()> {
    let mut events = dockerd.events(&["start", "destroy"]).await?;
    // What has happened before.
    let before = Arc::clone(&state.borrow());
    let containers: BTreeSet<&String> = attached(&before).filter_map(Attachment::container).collect();
    for container in containers {
        update(requests, dockerd, container, &before).await?;
    }
    while let Some(event) = events.next().await? {
        let now = Arc::clone(&state.borrow());
        update(requests, dockerd, &event.subject.id, &now).await?;
    }
    Ok(())
}

/// The containers that users have attached.
fn attached(state: &AgentState) -> impl Iterator<Item = &Attachment> {
    let all = state.attachments.values().chain(state.missing.values());
    all.filter(|attachment| attachment.container().is_some())
}

/// Attaches a container that runs, and detaches one that was removed.
async fn update(
    requests: &mpsc::Sender<Request>,
    dockerd: &Dockerd,
    container: &String,
    state: &AgentState,
) -> Result<()> {
    let endpoints = attached(state).filter(|attachment| attachment.container() == Some(container));
    let endpoints: Vec<EndpointId> = endpoints.map(|attachment| attachment.endpoint.id).collect();
    if endpoints.is_empty() {
        return Ok(());
    }
    match dockerd.inspect::<Details>(container).await {
        // A container that ends at this moment has no namespace.
        Ok(Details { state: State { running: true, pid, .. }, .. }) => {
            if let Ok(netns) = netns::resolve(&pid.to_string()) {
                requests.send(Request::ContainerStarted { container: container.clone(), netns }).await?;
            }
        }
        Ok(_) => {}
        Err(error) if is_missing(&error) => {
            for endpoint in endpoints {
                // Nobody waits for the answer.
                requests.send(Request::Detach(endpoint, oneshot::channel().0)).await?;
            }
        }
        Err(error) => return Err(error),
    }
    Ok(())
}
