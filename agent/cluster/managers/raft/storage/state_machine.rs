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
use overlay_core::cluster::intent::{AbsentNodes, Intent, Reply, Secrets, State, Trail, apply};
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
    applied: Option<LogId<C::NodeId>>,
    membership: Membership<C>,
    state: State,
    trail: watch::Sender<Trail>,
    intent: watch::Sender<Arc<Intent>>,
    secrets: watch::Sender<Arc<Secrets>>,
    absent: watch::Sender<AbsentNodes>,
}

impl<C: IntentTypeConfig> StateMachine<C> {
    /// Starts from the last snapshot in the journal. Blocks.
    ///
    /// # Errors
    /// The journal cannot be read, or the snapshot is damaged or of another version.
    pub(crate) fn open(journal: Journal) -> Result<Self, StoreError> {
        let (applied, membership, state, trail) = match read_snapshot(&journal)? {
            None => (None, StoredMembership::default(), State::default(), Trail::default()),
            Some((contents, _)) => {
                (contents.last_log_id, contents.membership, contents.state, contents.trail)
            }
        };
        Ok(Self {
            journal,
            snapshots: SnapshotWriter::default(),
            applied,
            membership,
            intent: watch::Sender::new(Arc::new(state.intent.clone())),
            secrets: watch::Sender::new(Arc::new(state.secrets.clone())),
            absent: watch::Sender::new(state.absent.clone()),
            state,
            trail: watch::Sender::new(trail),
        })
    }

    /// The current intent, and each later one. The sender ends with the state machine.
    pub(crate) fn intent(&self) -> watch::Receiver<Arc<Intent>> {
        self.intent.subscribe()
    }

    /// The current secrets, and all later ones. The sender ends with the state machine.
    pub(crate) fn secrets(&self) -> watch::Receiver<Arc<Secrets>> {
        self.secrets.subscribe()
    }

    /// The records of absent nodes. Each change is here before its intent is published.
    pub(crate) fn absent(&self) -> watch::Receiver<AbsentNodes> {
        self.absent.subscribe()
    }

    /// The marks of the latest versions. Each is here before its intent is published.
    pub(crate) fn trail(&self) -> watch::Receiver<Trail> {
        self.trail.subscribe()
    }

    /// The current state.
    #[cfg(test)]
    pub(crate) const fn state(&self) -> &State {
        &self.state
    }

    /// The last log entry that was applied.
    pub(crate) fn applied(&self) -> Option<&LogId<C::NodeId>> {
        self.applied.as_ref()
    }

    /// Ends the state machine, and returns its state.
    pub(crate) fn into_state(self) -> State {
        self.state
    }

    /// Publishes the new state. Every change, also one of the secrets, raises the intent's version.
    fn publish(&self) {
        if self.state.secrets != **self.secrets.borrow() {
            self.secrets.send_replace(Arc::new(self.state.secrets.clone()));
        }
        self.absent.send_replace(self.state.absent.clone());
        self.intent.send_replace(Arc::new(self.state.intent.clone()));
    }

    fn apply_entry(&mut self, payload: EntryPayload<C>, log_id: &LogId<C::NodeId>) -> CommandResult {
        let outcome = match payload {
            EntryPayload::Normal(command) => {
                let before = self.state.intent.version;
                let outcome = apply(&mut self.state, &command);
                if self.state.intent.version != before {
                    self.trail.send_modify(|trail| trail.extend(&mut self.state.intent, &command));
                }
                outcome
            }
            EntryPayload::Blank => Ok(Reply::Done),
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id.clone()), membership);
                Ok(Reply::Done)
            }
        };
        CommandResult { version: self.state.intent.version, outcome }
    }
}

impl<C: IntentTypeConfig> RaftStateMachine<C> for StateMachine<C> {
    type SnapshotBuilder = SnapshotBuilder<C>;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<C::NodeId>>, Membership<C>), StorageError<C::NodeId>> {
        Ok((self.applied.clone(), self.membership.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<CommandResult>, StorageError<C::NodeId>>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let before = self.state.intent.version;
        let mut results = Vec::new();
        for entry in entries {
            results.push(self.apply_entry(entry.payload, &entry.log_id));
            // The level may rise at the moment when this node goes back to an earlier version.
            if let Err(error) = self.state.intent.level().check_supported() {
                return Err(StorageIOError::apply(entry.log_id, AnyError::new(&error)).into());
            }
            self.applied = Some(entry.log_id);
        }
        if self.state.intent.version != before {
            self.publish();
        }
        Ok(results)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<C> {
        let contents = SnapshotContents {
            last_log_id: self.applied.clone(),
            membership: self.membership.clone(),
            state: self.state.clone(),
            trail: self.trail.borrow().clone(),
        };
        SnapshotBuilder {
            journal: self.journal.clone(),
            snapshots: self.snapshots.clone(),
            contents: contents.into(),
        }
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
        self.applied = contents.last_log_id;
        self.membership = contents.membership;
        self.state = contents.state;
        self.trail.send_replace(contents.trail);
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
