//! Writes and reads backups.

use overlay_api::model::Level;
use overlay_api::{Backup, hex};
use overlay_core::cluster::intent::State;
use overlayd_kernel::clock::unix_seconds;
use ring::digest::{SHA256, digest};

use crate::managers::error::BackupError;
use crate::managers::raft::{ManagerRole, RaftRequestError};
use crate::store::NewerFormat;
use crate::store::migration::compat::format1;
use crate::version;

/// Makes a backup of the managers' whole state, as this manager knows it.
///
/// # Errors
/// This node is not a manager, or its manager role does not run.
pub async fn backup(role: &ManagerRole) -> Result<Backup, RaftRequestError> {
    let mut state = role.state().await?;
    // Managers that were upgraded apart mark one version differently, and a restore begins a new history.
    state.intent.mark = None;
    // The nodes may return and get other labels before the backup is restored.
    state.absent = Default::default();
    let text =
        serde_json::to_string(&state).map_err(|error| RaftRequestError::NotExecuted(error.to_string()))?;
    let level = state.intent.level();
    let cluster = state.intent.cluster.map(|cluster| cluster.id).unwrap_or_default();
    Ok(Backup {
        // Release 98b5dfd restores no backup with another number than its own.
        format: if level <= Level::BASE { Backup::FORMAT } else { level.format().into() },
        version: version::current().to_owned(),
        taken_at: unix_seconds(),
        cluster,
        sha256: checksum(&text),
        state: text,
    })
}

fn checksum(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()).as_ref())
}

/// Reads the managers' state from a backup.
pub(in crate::managers) fn state_of(backup: &Backup) -> Result<State, BackupError> {
    NewerFormat::check(backup.format, Some(backup.version.clone())).map_err(BackupError::Newer)?;
    if checksum(&backup.state) != backup.sha256 {
        return Err(BackupError::Damaged("its checksum is wrong".to_owned()));
    }
    let damaged = |error: serde_json::Error| BackupError::Damaged(error.to_string());
    let mut state = serde_json::from_str(&backup.state).map_err(damaged)?;
    format1::json::convert_backup(&mut state);
    serde_json::from_value(state).map_err(damaged)
}
