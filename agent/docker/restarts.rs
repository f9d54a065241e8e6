//! Starts containers whose restart has failed because the agent or this driver was away. Docker does not try again.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Error, Result};
use serde_json::{Value, json};
use tracing::{info, warn};

use super::api::{Dockerd, is_transient};
use super::containers::Container;

/// Begins the error that Docker gets, and keeps with the container.
const AGENT_AWAY: &str = "Overlay's agent is not ready";

/// Docker's own error if it has waited for this driver in vain.
const DRIVER_AWAY: &str = r#"plugin "overlayd" not found"#;

/// Whether Docker may have got one of these errors.
static HAS_FAILED: AtomicBool = AtomicBool::new(true);

/// The text for Docker when a call has failed.
pub(super) fn describe(error: &Error) -> String {
    if !is_transient(error) {
        return format!("{error:#}");
    }
    HAS_FAILED.store(true, Ordering::Relaxed);
    format!("{AGENT_AWAY}: {error:#}")
}

/// Tries again, now that the agent answers. If it is still too early, the next call does.
pub(super) async fn resume(dockerd: &Dockerd) -> Result<()> {
    if !HAS_FAILED.swap(false, Ordering::Relaxed) {
        return Ok(());
    }
    let stopped: Vec<Container> = dockerd.containers(&json!({"status": ["exited"]})).await?;
    for Container { id, .. } in stopped {
        if let Err(error) = start_if_failed(dockerd, &id).await {
            warn!(container = id, error = format!("{error:#}"), "cannot start the container again");
        }
    }
    Ok(())
}

async fn start_if_failed(dockerd: &Dockerd, id: &str) -> Result<()> {
    let details: Value = dockerd.inspect(id).await?;
    let error = details["State"]["Error"].as_str().unwrap_or_default();
    if details["HostConfig"]["RestartPolicy"]["Name"] != "no"
        && [AGENT_AWAY, DRIVER_AWAY].iter().any(|cause| error.contains(cause))
    {
        info!(container = id, "starting the container, because Docker could not while Overlay was away");
        dockerd.start(id).await?;
    }
    Ok(())
}
