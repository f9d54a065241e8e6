//! The place of the last snapshot in the journal.

use std::sync::Arc;

use openraft::{LogId, NodeId};
use parking_lot::Mutex;
use redb::Durability;

use super::journal::{Journal, key};
use super::snapshot::SnapshotContents;
use crate::store::StoreError;

/// A snapshot, decoded and as it is stored.
type Stored<N> = (SnapshotContents<N>, Vec<u8>);

/// Reads the last snapshot, if there is one. Blocks.
pub(super) fn read_snapshot<N: NodeId>(journal: &Journal) -> Result<Option<Stored<N>>, StoreError> {
    let Some(bytes) = journal.get_bytes(key::SNAPSHOT)? else { return Ok(None) };
    journal.check_format(bytes.first().copied().unwrap_or_default().into())?;
    let contents = SnapshotContents::decode(&bytes).map_err(|error| journal.damaged(error.to_string()))?;
    Ok(Some((contents, bytes)))
}

/// Writes snapshots, but none over a newer one. The Raft library installs the leader's snapshot while this manager may
/// still build its own, and then removes the log entries between the two. Clones share what was written.
#[derive(Clone, Default)]
pub(super) struct SnapshotWriter<N: NodeId> {
    newest: Arc<Mutex<Option<LogId<N>>>>,
}

impl<N: NodeId> SnapshotWriter<N> {
    /// Writes the snapshot of the log up to `last`. Blocks.
    pub(super) fn write(
        &self,
        journal: &Journal,
        last: Option<LogId<N>>,
        bytes: &[u8],
    ) -> Result<(), StoreError> {
        let mut newest = self.newest.lock();
        if last >= *newest {
            journal.put_bytes(key::SNAPSHOT, bytes, Durability::Immediate)?;
            *newest = last;
        }
        Ok(())
    }
}
