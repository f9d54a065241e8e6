//! Tells the gateway what only this host's Docker knows about names: who is on its bridges, and the links, priorities and
//! resolvers of each container.
//!
//! Docker's resolver cannot tell. It passes a name that it does not have on to the outside, so asking it first would show
//! the cluster's names to other resolvers, and make them wait for these.

use std::sync::Arc;

use anyhow::Result;
use overlay_api::model::CONTAINER_LABEL;
use overlay_core::containers::names::DockerContainers;
use overlayd_docker::{ContainerEvent, EventHandler, Inspection};
use overlayd_kernel::process::tasks;
use tokio::sync::watch;

use crate::node::state::AgentState;

/// Starts a task that runs as long as the agent. Docker is asked only once one of its containers has an endpoint.
pub(crate) fn watch(state: watch::Receiver<Arc<AgentState>>) -> watch::Receiver<Arc<DockerContainers>> {
    let (known, receiver) = watch::channel(Arc::default());
    tasks::spawn("Docker containers", overlayd_docker::follow(Neighbours { state, known }));
    receiver
}

struct Neighbours {
    state: watch::Receiver<Arc<AgentState>>,
    known: watch::Sender<Arc<DockerContainers>>,
}

impl EventHandler for Neighbours {
    const ACTIONS: &[&str] = &["start", "die", "rename", "connect", "disconnect"];

    async fn wait_for_need(&mut self) -> bool {
        let has_containers = |state: &Arc<AgentState>| {
            state
                .attachments
                .values()
                .any(|attachment| attachment.endpoint.labels.contains_key(CONTAINER_LABEL))
        };
        self.state.wait_for(has_containers).await.is_ok()
    }

    async fn catch_up(&mut self) -> Result<()> {
        self.update(DockerContainers::new(), overlayd_docker::running_containers().await?).await
    }

    async fn handle(&mut self, event: ContainerEvent) -> Result<()> {
        let all = DockerContainers::clone(&self.known.borrow());
        self.update(all, vec![event.container().to_owned()]).await
    }
}

impl Neighbours {
    /// Publishes `all`, with what Docker says now about the containers with these ids.
    async fn update(&self, mut all: DockerContainers, ids: Vec<String>) -> Result<()> {
        for id in ids {
            match overlayd_docker::inspect(&id).await? {
                Inspection::Running(container) => all.insert(id, container.names),
                Inspection::Stopped | Inspection::Missing => all.remove(&id),
            };
        }
        if **self.known.borrow() != all {
            self.known.send_replace(Arc::new(all));
        }
        Ok(())
    }
}
