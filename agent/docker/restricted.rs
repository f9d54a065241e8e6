//! Follows the containers with a list of clients for the agent. The driver hears only of those in the cluster's networks.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_api::model::{ImageLabels, Labels};
use overlay_core::services::declared::{ALLOW_FROM, ContainerLabels, NOBODY};
use serde_json::json;
use tokio::sync::mpsc;
use tracing::warn;

use super::api::{Dockerd, is_installed};
use super::containers::Container;
use super::details::Details;
use super::events::{ContainerEvent, EventHandler};

/// Sends the labels with the ports and the clients of each such container that runs, by its id. The function makes the message.
pub struct Restricted<T>(pub mpsc::Sender<T>, pub fn(BTreeMap<String, Labels>) -> T);

impl<T: Send> EventHandler for Restricted<T> {
    const ACTIONS: &[&str] = &["start", "die"];

    async fn wait_for_need(&mut self) -> bool {
        while !is_installed() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        true
    }

    async fn catch_up(&mut self) -> Result<()> {
        let (dockerd, mut found) = (Dockerd::new(), BTreeMap::new());
        let running: Vec<Container> = dockerd.containers(&json!({"status": ["running", "paused"]})).await?;
        for Container { id, labels, image, .. } in running.iter().filter(|it| it.labels.keys().any(is_list)) {
            let details: Details = dockerd.inspect(id).await?;
            let Some(ports) = details.ports_label().filter(|_| details.state.running) else { continue };
            let without_image = |_| ContainerLabels::new(labels, &Labels::new());
            let labels = dockerd.labels(labels, image).await.unwrap_or_else(without_image);
            let read = labels.read(&details.name, [].into_iter(), ImageLabels::Ignore);
            let read = read.inspect_err(|error| warn!(container = id, "its ports may stay closed: {error}"));
            // Nobody can refuse the start of a container with a wrong label.
            let list = read.map_or(Some(NOBODY.to_owned()), |mut it| it.labels.remove(ALLOW_FROM));
            found.extend(list.map(|list| (id.clone(), [ports, (ALLOW_FROM.to_owned(), list)].into())));
        }
        self.0.send(self.1(found)).await.ok().context("the agent stops")
    }

    async fn handle(&mut self, event: ContainerEvent) -> Result<()> {
        let has_list = event.actor.attributes.as_object().is_some_and(|labels| labels.keys().any(is_list));
        if has_list { self.catch_up().await } else { Ok(()) }
    }
}

/// Also finds the usual slips in the label's key.
fn is_list(key: impl AsRef<str>) -> bool {
    key.as_ref().starts_with("overlay.allow")
}
