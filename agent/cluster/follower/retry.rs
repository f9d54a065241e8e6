//! Proposes commands whose result nobody waits for.

use std::sync::Arc;
use std::time::Duration;

use overlay_core::cluster::intent::Command;
use tracing::{debug, warn};

use super::error::ProposeError;
use super::intent_log::IntentLog;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Proposes `command` until the managers accept or refuse it. The command must be idempotent: a manager whose response
/// was lost may have executed it.
pub async fn retry_until_accepted(log: Arc<dyn IntentLog>, command: Command) {
    loop {
        match log.propose(command.clone()).await {
            Ok(_) => return,
            // The same intent would refuse the command again. The caller decides anew when the intent has changed.
            Err(ProposeError::Refused(error)) => {
                return warn!(%error, ?command, "the managers refused a command");
            }
            Err(error) => debug!(%error, ?command, "no manager has accepted the command yet"),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
