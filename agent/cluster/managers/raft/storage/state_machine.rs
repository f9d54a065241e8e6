//! The Raft library's state machine: it applies committed commands to the managers' state, which is in memory.
//!
//! After a restart, it starts from the last snapshot, and applies the committed log entries after it again. A command
//! that the intent refuses is a log entry like any other. The refusal is its result.

use std::io::Cursor;
use std::sync::Arc;

use openraft::storage::RaftStateMachine;
use openraft::{
    AnyError, EntryPayload, LogId, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StorageError,
    StorageIOError, StoredMembership,
};
use overlay_core::cluster::intent::{Intent, Reply, State, Trail, apply};
use tokio::sync::watch;

use super::journal::Journal;
use super::log_store::access_journal;
use super::snapshot::SnapshotContents;
use super::snapshot_store::{SnapshotWriter, read_snapshot};
use crate::managers::raft::types::{CommandResult, IntentTypeConfig};
use crate::store::StoreError;

type Membership<C> = StoredMembership<<C as openraft::RaftTypeConfig>::NodeId, openraft::EmptyNode>;
type Meta<C> = SnapshotMeta<<C as openraft::RaftTypeConfig>::NodeId, openraft::EmptyNode>;

/// The state after the applied log entries.
pub(crate) struct StateMachine<C: IntentTypeConfig> {
    journal: Journal,
    snapshots: SnapshotWriter<C::NodeId>,
    current: SnapshotContents<C::NodeId>,
    state: watch::Sender<Arc<State>>,
    trail: watch::Sender<Trail>,
    intent: watch::Sender<Arc<Intent>>,
}

impl<C: IntentTypeConfig> StateMachine<C> {
    /// Starts from the last snapshot in the journal. Blocks.
    ///
    /// # Errors
    /// The journal cannot be read, or the snapshot is damaged or of another version.
    pub(crate) fn open(journal: Journal) -> Result<Self, StoreError> {
        let current = read_snapshot(&journal)?.map(|(contents, _)| contents).unwrap_or_default();
        let (snapshots, state, trail, intent) = Default::default();
        let machine = Self { journal, snapshots, current, state, trail, intent };
        machine.publish();
        Ok(machine)
    }

    /// The current intent, and each later one. The sender ends with the state machine.
    pub(crate) fn intent(&self) -> watch::Receiver<Arc<Intent>> {
        self.intent.subscribe()
    }

    /// The whole state. Each change is here before its intent is published.
    pub(crate) fn watch_state(&self) -> watch::Receiver<Arc<State>> {
        self.state.subscribe()
    }

    /// The marks of the latest versions. Each is here before its intent is published.
    pub(crate) fn trail(&self) -> watch::Receiver<Trail> {
        self.trail.subscribe()
    }

    /// The current state.
    #[cfg(test)]
    pub(crate) const fn state(&self) -> &State {
        &self.current.state
    }

    /// Publishes the new state. Every change, also one of the secrets, raises the intent's version.
    fn publish(&self) {
        let SnapshotContents { state, trail, .. } = &self.current;
        self.state.send_replace(Arc::new(state.clone()));
        self.trail.send_replace(trail.clone());
        self.intent.send_replace(Arc::new(state.intent.clone()));
    }

    fn apply_entry(&mut self, payload: EntryPayload<C>, log_id: &LogId<C::NodeId>) -> CommandResult {
        let SnapshotContents { membership, state, trail, .. } = &mut self.current;
        let outcome = match payload {
            EntryPayload::Normal(command) => {
                let before = state.intent.version;
                let outcome = apply(state, &command);
                if state.intent.version != before {
                    trail.extend(&mut state.intent, &command);
                }
                outcome
            }
            EntryPayload::Blank => Ok(Reply::Done),
            EntryPayload::Membership(new) => {
                *membership = StoredMembership::new(Some(log_id.clone()), new);
                Ok(Reply::Done)
            }
        };
        CommandResult { version: state.intent.version, outcome }
    }
}

impl<C: IntentTypeConfig> RaftStateMachine<C> for StateMachine<C> {
    type SnapshotBuilder = SnapshotBuilder<C>;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<C::NodeId>>, Membership<C>), StorageError<C::NodeId>> {
        Ok((self.current.last_log_id.clone(), self.current.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<CommandResult>, StorageError<C::NodeId>>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let before = self.current.state.intent.version;
        let mut results = Vec::new();
        for entry in entries {
            results.push(self.apply_entry(entry.payload, &entry.log_id));
            // The level may rise at the moment when this node goes back to an earlier version.
            if let Err(error) = self.current.state.intent.level().check_supported() {
                return Err(StorageIOError::apply(entry.log_id, AnyError::new(&error)).into());
            }
            self.current.last_log_id = Some(entry.log_id);
        }
        if self.current.state.intent.version != before {
            self.publish();
        }
        Ok(results)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<C> {
        let contents = Arc::new(self.current.clone());
        SnapshotBuilder { journal: self.journal.clone(), snapshots: self.snapshots.clone(), contents }
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, StorageError<C::NodeId>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &Meta<C>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), StorageError<C::NodeId>> {
        let bytes = snapshot.into_inner();
        let signature = Some(meta.signature());
        let contents = SnapshotContents::<C::NodeId>::decode(&bytes)
            .map_err(|error| StorageIOError::write_snapshot(signature.clone(), AnyError::new(&error)))?;
        let (snapshots, last) = (self.snapshots.clone(), contents.last_log_id.clone());
        let stored =
            access_journal::<C, _>(&self.journal, move |journal| snapshots.write(journal, last, &bytes));
        stored.await.map_err(|error| StorageIOError::write_snapshot(signature, error))?;
        self.current = contents;
        self.publish();
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<C>>, StorageError<C::NodeId>> {
        let read = access_journal::<C, _>(&self.journal, |journal| {
            Ok(read_snapshot::<C::NodeId>(journal)?.map(|(contents, bytes)| (contents.meta(&bytes), bytes)))
        });
        let snapshot = read.await.map_err(|error| StorageIOError::read_snapshot(None, error))?;
        Ok(snapshot.map(|(meta, bytes)| Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) }))
    }
}

/// Writes a snapshot of the state at one moment, while the state machine applies later entries.
pub(crate) struct SnapshotBuilder<C: IntentTypeConfig> {
    journal: Journal,
    snapshots: SnapshotWriter<C::NodeId>,
    contents: Arc<SnapshotContents<C::NodeId>>,
}

impl<C: IntentTypeConfig> RaftSnapshotBuilder<C> for SnapshotBuilder<C> {
    async fn build_snapshot(&mut self) -> Result<Snapshot<C>, StorageError<C::NodeId>> {
        let (snapshots, contents) = (self.snapshots.clone(), Arc::clone(&self.contents));
        let built = access_journal::<C, _>(&self.journal, move |journal| {
            let bytes = contents.encode().map_err(|error| journal.damaged(error.to_string()))?;
            snapshots.write(journal, contents.last_log_id.clone(), &bytes)?;
            Ok((contents.meta(&bytes), bytes))
        });
        let (meta, bytes) = built.await.map_err(|error| StorageIOError::write_snapshot(None, error))?;
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(bytes)) })
    }
}
