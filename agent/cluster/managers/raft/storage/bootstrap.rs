//! Creates a Raft log from a state, and reads the state that a log leads to, while the Raft library does not run.

use std::collections::BTreeMap;
use std::path::Path;

use openraft::{
    CommittedLeaderId, EmptyNode, Entry, EntryPayload, LogId, Membership, StoredMembership, Vote,
};
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::{State, Trail, apply};

use super::journal::{Journal, key};
use super::snapshot::SnapshotContents;
use super::snapshot_store::read_snapshot;
use crate::managers::raft::types::TypeConfig;
use crate::store::StoreError;

/// Creates a log in `journal` that starts with `state` and has `manager` as its only voter. It replaces any other log
/// there. Blocks.
///
/// # Errors
/// The file cannot be written.
pub(in crate::managers) fn create_log(
    journal: &Journal,
    manager: NodeId,
    state: State,
) -> Result<(), StoreError> {
    let first = LogId::new(CommittedLeaderId::new(1, manager), 1);
    let voters = Membership::new(vec![[manager].into()], BTreeMap::from([(manager, EmptyNode {})]));
    let membership = StoredMembership::new(Some(first), voters);
    let contents = SnapshotContents { last_log_id: Some(first), membership, state, trail: Trail::default() };
    let snapshot = contents.encode().map_err(|error| journal.damaged(error.to_string()))?;
    journal.reset(&[
        (key::VOTE, journal.encode("the vote", &Vote::new_committed(1, manager))?),
        (key::COMMITTED, journal.encode("the start", &Some(first))?),
        (key::PURGED, journal.encode("the start", &first)?),
        (key::SNAPSHOT, snapshot),
    ])
}

/// Reads the state after all entries of the log in `state_dir`. They include entries that may never have been
/// committed, because this node cannot tell whether a majority had them. Some of them may have been confirmed to
/// clients, and none of those may be lost. Blocks.
///
/// # Errors
/// The file is missing, damaged or cannot be read.
pub(in crate::managers) fn read_state(state_dir: &Path) -> Result<State, StoreError> {
    let journal = Journal::open_existing(state_dir)?;
    let snapshot = read_snapshot::<NodeId>(&journal)?.map(|(contents, _)| contents);
    let SnapshotContents { last_log_id, mut state, .. } = snapshot.unwrap_or_default();
    let first = last_log_id.map_or(0, |last| last.index + 1);
    for entry in journal.entries::<Entry<TypeConfig>>(first.., usize::MAX)? {
        if let EntryPayload::Normal(command) = entry.payload {
            // A command that is refused changes nothing, as on a running manager.
            drop(apply(&mut state, &command));
        }
    }
    journal.check_format(state.intent.level().format().into())?;
    Ok(state)
}
