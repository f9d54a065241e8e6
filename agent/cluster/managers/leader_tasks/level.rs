//! Raises a cluster that has come from an old release or an old backup to level 7. Only operators raise it further.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::Level;
use overlay_core::cluster::intent::Command;
use tokio::time::sleep;
use tracing::{debug, info};

use crate::follower::IntentLog;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until all members support level 7, and ends when the cluster has it.
pub async fn raise_to_seventh_level(log: Arc<dyn IntentLog>) {
    let mut intents = log.watch();
    loop {
        let is_possible = intents.wait_for(|intent| intent.check_level(Level::SEVENTH).is_ok());
        if !is_possible.await.is_ok_and(|intent| intent.level() < Level::SEVENTH) {
            return;
        }
        match log.propose(Command::RaiseLevel(Level::SEVENTH)).await {
            Ok(_) => return info!("raised the cluster to level 7, which all members support"),
            Err(error) => debug!(%error, "cannot raise the cluster to level 7 yet"),
        }
        sleep(RETRY_INTERVAL).await;
    }
}
