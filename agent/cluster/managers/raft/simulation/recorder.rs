//! A state machine that records in the history what it applies.

use std::io::Cursor;

use openraft::storage::RaftStateMachine;
use openraft::{EmptyNode, LogId, OptionalSend, Snapshot, SnapshotMeta, StorageError, StoredMembership};
use overlay_api::model::NodeId;

use super::history::History;
use super::runtime::SimulatedTypeConfig;
use crate::managers::raft::storage::{SnapshotBuilder, StateMachine};
use crate::managers::raft::types::CommandResult;

pub(super) struct RecordingStateMachine {
    machine: StateMachine<SimulatedTypeConfig>,
    history: History,
}

impl RecordingStateMachine {
    pub(super) const fn new(machine: StateMachine<SimulatedTypeConfig>, history: History) -> Self {
        Self { machine, history }
    }
}

type Error = StorageError<NodeId>;

impl RaftStateMachine<SimulatedTypeConfig> for RecordingStateMachine {
    type SnapshotBuilder = SnapshotBuilder<SimulatedTypeConfig>;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId<NodeId>>, StoredMembership<NodeId, EmptyNode>), Error> {
        self.machine.applied_state().await
    }

    async fn apply<I>(&mut self, entries: I) -> Result<Vec<CommandResult>, Error>
    where
        I: IntoIterator<Item = openraft::Entry<SimulatedTypeConfig>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let results = self.machine.apply(entries.clone()).await?;
        self.history.add_applied(entries, &results, self.machine.state());
        Ok(results)
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder<SimulatedTypeConfig> {
        self.machine.get_snapshot_builder().await
    }

    async fn begin_receiving_snapshot(&mut self) -> Result<Box<Cursor<Vec<u8>>>, Error> {
        self.machine.begin_receiving_snapshot().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<NodeId, EmptyNode>,
        snapshot: Box<Cursor<Vec<u8>>>,
    ) -> Result<(), Error> {
        self.machine.install_snapshot(meta, snapshot).await?;
        if let Some(last) = &meta.last_log_id {
            self.history.add_state(last.index, self.machine.state());
        }
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot<SimulatedTypeConfig>>, Error> {
        self.machine.get_current_snapshot().await
    }
}
