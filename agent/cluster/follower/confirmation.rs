//! Confirms to other nodes what this one has applied. A version that is high enough proves nothing in another history.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use overlay_core::cluster::intent::{Descent, Mark};
use tokio::sync::watch;
use tokio::time::timeout;

use super::intent_log::IntentLog;
use crate::peers::table::APPLIED;
use crate::peers::{Answers, Asker, wait_until_applied};

/// Why a node confirms nothing. The text follows its name.
pub const OTHER_HISTORY: &str = "it has another history than the managers; see `overlayctl doctor`";

/// How long a confirmation waits for a manager's word.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Answers which version of the intent this node has `applied` to its kernel.
pub fn add_applied_answer(answers: &mut Answers, log: Arc<dyn IntentLog>, applied: watch::Receiver<u64>) {
    answers.add(APPLIED, &(log, applied), |(log, mut applied), request, asker| async move {
        let version = wait_until_applied(&mut applied, request.version, request.wait).await;
        check_confirmation(&*log, &asker, request.version, request.mark).await?;
        Ok(version)
    });
}

/// Checks that this node's version may be compared with the `version` of an asker whose intent has this `mark`.
///
/// # Errors
/// This node has another history, or cannot rule that out.
pub async fn check_confirmation(
    log: &dyn IntentLog,
    asker: &Asker,
    version: u64,
    mark: Option<Mark>,
) -> Result<()> {
    let own = Arc::clone(&log.watch().borrow());
    if mark.is_some() && mark == own.mark {
        return Ok(());
    }
    if log.fork().is_some() {
        bail!(OTHER_HISTORY);
    }
    if own.version < version || own.version == version && mark.and(own.mark).is_none() {
        return Ok(());
    }
    match timeout(TIMEOUT, log.descent()).await.unwrap_or(Descent::Undecided) {
        Descent::Forked | Descent::Supersedes => bail!(OTHER_HISTORY),
        Descent::Undecided if asker.is_trusted() && !log.status().borrow().reachable => {
            bail!("it follows no manager")
        }
        _ => Ok(()),
    }
}
