//! Watches this host's Docker. Its silence says nothing about its containers: they outlive a crash, and with `live-restore` also
//! a stop. So the kernel is asked for them meanwhile. Nothing is detached here, and Docker's word counts again when it is back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::EndpointUpdate;
use overlay_api::model::{ContainerInfo, ContainerState, Endpoint};
use overlay_core::cluster::model::Attachment;
use overlay_core::spares::is_stopping;
use overlayd_kernel::netns;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{info, warn};

use crate::node::state::{AgentState, MemberHandle};
use crate::requests::Request;

/// The pause between two questions to Docker.
const INTERVAL: Duration = Duration::from_secs(1);

/// A Docker that has not answered for so long is down.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The time between two looks for failed containers.
const EXIT_INTERVAL: Duration = Duration::from_secs(5);

/// Runs as long as the agent.
pub(crate) async fn monitor(requests: mpsc::Sender<Request>, state: watch::Receiver<Arc<AgentState>>) {
    let (mut has_answered, mut was_down) = (false, false);
    loop {
        sleep(INTERVAL).await;
        // Docker may remove its socket when it stops, and systemd may hold one for a Docker that nobody uses.
        let is_expected = has_answered || has_containers(&state.borrow());
        let answers =
            (is_expected || overlayd_docker::is_installed()) && overlayd_docker::is_answering(TIMEOUT).await;
        has_answered |= answers;
        let is_down = is_expected && !answers;
        if is_down {
            mark_exited(&requests, &state).await;
        }
        match (std::mem::replace(&mut was_down, is_down), is_down) {
            (false, true) => warn!(hint = "`journalctl -u docker` shows why", "Docker does not answer"),
            (true, false) => info!("Docker is no longer down"),
            _ => continue,
        }
        drop(requests.send(Request::DockerDown(is_down)).await);
    }
}

/// Announces the Compose services with a failed container. Runs as long as the agent.
pub(crate) async fn report_exits(requests: mpsc::Sender<Request>, state: watch::Receiver<Arc<AgentState>>) {
    let has_projects = |member: &MemberHandle| !member.intent().projects_on(member.node).projects.is_empty();
    let mut announced = BTreeSet::new();
    loop {
        sleep(EXIT_INTERVAL).await;
        let is_needed = !announced.is_empty() || state.borrow().member.as_ref().is_some_and(has_projects);
        if is_needed
            && let Ok(failed) = overlayd_docker::failed_services().await
            && failed != announced
        {
            announced.clone_from(&failed);
            drop(requests.send(Request::FailedServices(failed)).await);
        }
    }
}

fn has_containers(state: &AgentState) -> bool {
    state.attachments.values().chain(state.missing.values()).any(|it| it.endpoint.is_joined_by_docker())
}

/// Marks the endpoints of exited containers as stopping. Only Docker unmounts a container's network namespace, so the endpoint of one
/// that exits without it stays.
async fn mark_exited(requests: &mpsc::Sender<Request>, state: &watch::Receiver<Arc<AgentState>>) {
    let runs = |it: &Attachment| {
        it.endpoint.is_joined_by_docker() && !it.awaits_handover && !is_stopping(&it.endpoint)
    };
    let running = Vec::from_iter(state.borrow().attachments.values().filter(|it| runs(it)).cloned());
    let namespaces = BTreeSet::from_iter(running.iter().map(|it| it.netns.id));
    let Ok(Ok(empty)) = spawn_blocking(move || netns::without_processes(namespaces)).await else { return };
    for attachment in running {
        // Docker may have come back, and have started the container again.
        let is_unchanged = state.borrow().attachments.get(&attachment.endpoint.id) == Some(&attachment);
        if is_unchanged && empty.contains(&attachment.netns.id) {
            mark_as_stopping(requests, &attachment.endpoint).await;
        }
    }
}

/// Sends new clients to other containers, if there are any.
pub(super) async fn mark_as_stopping(requests: &mpsc::Sender<Request>, endpoint: &Endpoint) {
    let Some(info) = endpoint.container_info.clone() else { return };
    let container_info = Some(ContainerInfo { state: ContainerState::Stopping, ..info });
    let change = EndpointUpdate { container_info, ..EndpointUpdate::default() };
    let (reply, answer) = oneshot::channel();
    drop(requests.send(Request::Update(endpoint.id, change.into(), reply)).await);
    drop(answer.await);
}
