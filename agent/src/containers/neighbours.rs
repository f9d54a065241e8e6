//! Tells the gateway what only this host's Docker knows about names: who is on its bridges, and the links, priorities and
//! resolvers of each container.
//!
//! Docker's resolver cannot tell. It passes a name that it does not have on to the outside, so asking it first would show
//! the cluster's names to other resolvers, and make them wait for these.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use overlay_api::model::CONTAINER_LABEL;
use overlay_core::containers::names::{DockerConnection, DockerContainer, DockerContainers};
use overlayd_docker::api::{Dockerd, is_missing};
use overlayd_docker::containers::Container;
use overlayd_docker::details::{Connection, Details};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::node::state::AgentState;

/// The pause before Docker is asked again for its events.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Starts a task that runs as long as the agent. Docker is asked only once one of its containers has an endpoint.
pub(crate) fn watch(mut state: watch::Receiver<Arc<AgentState>>) -> watch::Receiver<Arc<DockerContainers>> {
    let (known, receiver) = watch::channel(Arc::default());
    let has_containers = |state: &Arc<AgentState>| {
        state.attachments.values().any(|attachment| attachment.endpoint.labels.contains_key(CONTAINER_LABEL))
    };
    tokio::spawn(async move {
        while state.wait_for(has_containers).await.is_ok() {
            // Docker may be about to restart.
            drop(follow_events(&Dockerd::new(), &known).await);
            sleep(RETRY_INTERVAL).await;
        }
    });
    receiver
}

async fn follow_events(dockerd: &Dockerd, known: &watch::Sender<Arc<DockerContainers>>) -> Result<()> {
    let mut events =
        dockerd.events_with_networks(&["start", "die", "rename", "connect", "disconnect"]).await?;
    let mut all = DockerContainers::new();
    // What has happened before.
    let running: Vec<Container> = dockerd.containers(&json!({"status": ["running", "paused"]})).await?;
    for container in running {
        update(dockerd, &container.id, &mut all).await?;
    }
    loop {
        if **known.borrow() != all {
            known.send_replace(Arc::new(all.clone()));
        }
        let Some(event) = events.next().await? else { return Ok(()) };
        update(dockerd, event.container(), &mut all).await?;
    }
}

async fn update(dockerd: &Dockerd, id: &str, all: &mut DockerContainers) -> Result<()> {
    match dockerd.inspect::<Details>(id).await {
        Ok(details) if details.state.running => all.insert(id.to_owned(), container(&details)),
        Err(error) if !is_missing(&error) => return Err(error),
        _ => all.remove(id),
    };
    Ok(())
}

fn container(details: &Details) -> DockerContainer {
    let networks = details.network_settings.networks.iter();
    DockerContainer {
        connections: networks.map(|(network, settings)| (network.clone(), connection(settings))).collect(),
        has_own_resolvers: details.host_config.dns.iter().flatten().next().is_some(),
    }
}

fn connection(settings: &Connection) -> DockerConnection {
    let addresses = [&settings.ip_address, &settings.ipv6_address];
    DockerConnection {
        addresses: addresses.into_iter().filter_map(|address| address.parse().ok()).collect(),
        names: settings.dns_names.iter().flatten().map(|name| name.to_ascii_lowercase()).collect(),
        links: settings.links.iter().flatten().map(|text| link(&text.to_ascii_lowercase())).collect(),
        priority: settings.gw_priority,
        has_gateway: !settings.gateway.is_empty(),
    }
}

/// Returns the alias and the target of a link: `TARGET`, `TARGET:ALIAS`, or `/TARGET:/CONTAINER/ALIAS`.
fn link(text: &str) -> (String, String) {
    let (target, alias) = text.split_once(':').unwrap_or((text, text));
    let last_part = |path: &str| path.rsplit('/').next().unwrap_or_default().to_owned();
    (last_part(alias), last_part(target))
}
