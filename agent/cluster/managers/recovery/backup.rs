//! Writes and reads backups.

use std::collections::BTreeMap;
use std::path::Path;

use overlay_api::model::{Ban, Name};
use overlay_api::{ApiError, Backup, ErrorCode, hex};
use overlay_core::cluster::intent::State;
use overlayd_kernel::clock::unix_seconds;
use ring::digest::{SHA256, digest};

use crate::managers::raft::{ManagerRole, RaftRequestError};
use crate::store::migrations::format1;
use crate::store::{NewerFormat, ban_lists};
use crate::version;

/// The text of each list of bans.
pub(super) type BanLists = BTreeMap<Name, String>;

/// Makes a backup of the managers' whole state, as this manager knows it. It also has the lists of bans from the state directory.
///
/// # Errors
/// This node is not a manager, its manager role does not run, or it lacks a list.
pub fn backup(role: &ManagerRole, state_dir: &Path) -> Result<Backup, RaftRequestError> {
    let mut state = State::clone(&*role.state()?);
    // Managers that were upgraded apart mark one version differently, and a restore begins a new history.
    state.intent.mark = None;
    // The nodes may return and get other labels before the backup is restored.
    state.absent = Default::default();
    let unwritable = |error: serde_json::Error| RaftRequestError::NotExecuted(error.to_string());
    let mut text = serde_json::to_string(&state).map_err(unwritable)?;
    let read = |(name, digest): (&Name, &str)| {
        let missing =
            || RaftRequestError::NotExecuted(format!("this manager has yet to get the ban list {name}"));
        Ok((name.clone(), ban_lists::read(state_dir, name, digest).ok_or_else(missing)?))
    };
    let lists: BanLists =
        state.intent.bans.values().filter_map(Ban::list).map(read).collect::<Result<_, _>>()?;
    if !lists.is_empty() {
        // They are a further field of the same object.
        text.pop();
        text = format!("{text},\"ban_lists\":{}}}", serde_json::to_string(&lists).map_err(unwritable)?);
    }
    let level = state.intent.level();
    let cluster = state.intent.cluster.map(|cluster| cluster.id).unwrap_or_default();
    Ok(Backup {
        format: level.format().into(),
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
pub(in crate::managers) fn state_of(backup: &Backup) -> Result<State, ApiError> {
    NewerFormat::check(backup.format, Some(backup.version.clone())).map_err(|newer| {
        ApiError::new(ErrorCode::Invalid, format!("the backup {newer}")).hint(NewerFormat::HINT)
    })?;
    if checksum(&backup.state) != backup.sha256 {
        return Err(damaged("its checksum is wrong"));
    }
    let mut state = serde_json::from_str(&backup.state).map_err(damaged)?;
    format1::json::convert_backup(&mut state);
    // The store reads bytes too. Reading from a `Value` would copy the readers of all types.
    serde_json::from_slice(state.to_string().as_bytes()).map_err(damaged)
}

/// Reads the lists of bans from a backup.
pub(super) fn ban_lists_of(backup: &Backup) -> Result<BanLists, ApiError> {
    #[derive(serde::Deserialize)]
    struct Further {
        #[serde(default)]
        ban_lists: BanLists,
    }
    let further: Further = serde_json::from_str(&backup.state).map_err(damaged)?;
    Ok(further.ban_lists)
}

/// The error for a backup that has changed since it was written, or is incomplete.
pub(super) fn damaged(cause: impl std::fmt::Display) -> ApiError {
    ApiError::new(ErrorCode::Invalid, format!("the backup is damaged: {cause}"))
        .hint("use another copy of it, or an older backup")
}
