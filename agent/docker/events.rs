//! Follows Docker's events, also across restarts of Docker.

use std::time::Duration;

use anyhow::Result;
use http_body_util::BodyExt as _;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::sleep;
use tracing::debug;

use super::api::Dockerd;

/// The pause before Docker is asked again for its events.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Something that keeps up with Docker's containers. After an error, it catches up again.
pub trait EventHandler {
    /// The actions of the events that it needs, such as `start`.
    const ACTIONS: &[&str];

    /// Waits until it needs events, each time before Docker is asked for them. Returns false if it never will again.
    fn wait_for_need(&mut self) -> impl Future<Output = bool> + Send;

    /// Looks at all containers, because events may have been missed. Later events wait meanwhile.
    fn catch_up(&mut self) -> impl Future<Output = Result<()>> + Send;

    /// Handles one event.
    fn handle(&mut self, event: ContainerEvent) -> impl Future<Output = Result<()>> + Send;
}

/// Gives Docker's events to the handler for as long as it needs them.
pub async fn follow(mut handler: impl EventHandler) {
    while handler.wait_for_need().await {
        if let Err(error) = follow_one_run(&mut handler).await {
            // Docker or the agent may be about to restart. `overlayctl status` reports one that stays away.
            debug!(error = format!("{error:#}"), "cannot follow Docker's events");
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Returns when Docker stops. Its events arrive as lines of JSON.
async fn follow_one_run<H: EventHandler>(handler: &mut H) -> Result<()> {
    let mut body = Dockerd::new().events(H::ACTIONS).await?;
    handler.catch_up().await?;
    let mut received = Vec::new();
    while let Some(frame) = body.frame().await {
        received.extend_from_slice(frame?.data_ref().map_or(&[], |data| data));
        while let Some(end) = received.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = received.drain(..=end).collect();
            handler.handle(serde_json::from_slice(&line)?).await?;
        }
    }
    Ok(())
}

/// Something that has happened to a container.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct ContainerEvent {
    pub(crate) action: String,
    pub(crate) actor: Actor,
}

/// A container or a network.
#[derive(Deserialize)]
pub(crate) struct Actor {
    #[serde(rename = "ID", default)]
    id: String,
    #[serde(rename = "Attributes", default)]
    pub(crate) attributes: Value,
}

impl ContainerEvent {
    /// The id of the container, also if it has joined or left a network.
    pub fn container(&self) -> &str {
        let is_of_network = matches!(self.action.as_str(), "connect" | "disconnect");
        self.actor.attributes["container"].as_str().filter(|_| is_of_network).unwrap_or(&self.actor.id)
    }

    /// The number of the signal, in the event `kill`.
    pub(crate) fn signal(&self) -> Option<i32> {
        self.actor.attributes["signal"].as_str()?.parse().ok()
    }
}
