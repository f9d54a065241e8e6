//! The Raft library's log, stored in the [`Journal`].
//!
//! Every write is on disk before the library hears that it is complete, except the index up to which the log is
//! committed: the library finds that out again after a restart. Disk access runs on threads for blocking code.

use std::fmt::Debug;
use std::ops::RangeBounds;

use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    AnyError, LogId, LogState, OptionalSend, RaftLogId as _, RaftLogReader, StorageError, StorageIOError,
    Vote,
};

use super::journal::{Journal, key};
use crate::managers::raft::types::{BlockingRuntime as _, IntentTypeConfig};
use crate::store::StoreError;

/// The most log entries in one request to another manager, in bytes. A single entry may be larger.
const MAX_BATCH_SIZE: usize = 1 << 20;

/// The log. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore<C: IntentTypeConfig> {
    me: C::NodeId,
    journal: Journal,
}

impl<C: IntentTypeConfig> LogStore<C> {
    /// The log of manager `me`, in an open journal.
    pub(crate) const fn new(me: C::NodeId, journal: Journal) -> Self {
        Self { me, journal }
    }
}

/// Runs `work`, which accesses the journal and blocks.
pub(super) async fn access_journal<C: IntentTypeConfig, T: Send + 'static>(
    journal: &Journal,
    work: impl FnOnce(&Journal) -> Result<T, StoreError> + Send + 'static,
) -> Result<T, AnyError> {
    let journal = journal.clone();
    match C::AsyncRuntime::run_blocking(move || work(&journal)).await {
        Ok(done) => done.map_err(|error| AnyError::new(&error)),
        // redb panics if a page that it has verified before is inconsistent.
        Err(cause) => Err(AnyError::error(cause)),
    }
}

impl<C: IntentTypeConfig> LogStore<C> {
    async fn access<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Journal) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, AnyError> {
        access_journal::<C, T>(&self.journal, work).await
    }

    async fn read(
        &self,
        range: impl RangeBounds<u64>,
        max_bytes: usize,
    ) -> Result<Vec<C::Entry>, StorageError<C::NodeId>> {
        let range = (range.start_bound().cloned(), range.end_bound().cloned());
        let entries = self.access(move |journal| journal.entries(range, max_bytes)).await;
        Ok(entries.map_err(StorageIOError::read_logs)?)
    }
}

impl<C: IntentTypeConfig> RaftLogReader<C> for LogStore<C> {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: R,
    ) -> Result<Vec<C::Entry>, StorageError<C::NodeId>> {
        self.read(range, usize::MAX).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<C::Entry>, StorageError<C::NodeId>> {
        self.read(start..end, MAX_BATCH_SIZE).await
    }
}

impl<C: IntentTypeConfig> RaftLogStorage<C> for LogStore<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<C>, StorageError<C::NodeId>> {
        let state = self.access(|journal| {
            let purged: Option<LogId<C::NodeId>> = journal.get(key::PURGED)?;
            let last: Option<C::Entry> = journal.last_entry()?;
            Ok((purged, last.map(|entry| entry.get_log_id().clone())))
        });
        let (last_purged_log_id, last) = state.await.map_err(StorageIOError::read_logs)?;
        Ok(LogState { last_log_id: last.or_else(|| last_purged_log_id.clone()), last_purged_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<C::NodeId>) -> Result<(), StorageError<C::NodeId>> {
        let vote = vote.clone();
        let saved = self.access(move |journal| journal.put(key::VOTE, &vote)).await;
        Ok(saved.map_err(StorageIOError::write_vote)?)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<C::NodeId>>, StorageError<C::NodeId>> {
        let vote = self.access(|journal| journal.get(key::VOTE)).await;
        let vote: Option<Vote<C::NodeId>> = vote.map_err(StorageIOError::read_vote)?;
        // The library lets a leader that restarts continue to lead. But such a leader may not know all entries that it
        // had committed, and would answer reads without them. So this vote makes it stand for election again, after
        // which it knows them.
        Ok(vote.map(|vote| match vote.leader_id().voted_for() {
            Some(leader) if leader == self.me => Vote::new(vote.leader_id().get_term(), leader),
            _ => vote,
        }))
    }

    async fn save_committed(
        &mut self,
        committed: Option<LogId<C::NodeId>>,
    ) -> Result<(), StorageError<C::NodeId>> {
        let saved = self.access(move |journal| journal.put_without_sync(key::COMMITTED, &committed)).await;
        Ok(saved.map_err(StorageIOError::write_logs)?)
    }

    async fn read_committed(&mut self) -> Result<Option<LogId<C::NodeId>>, StorageError<C::NodeId>> {
        let read = self.access(|journal| journal.get::<Option<LogId<C::NodeId>>>(key::COMMITTED)).await;
        Ok(read.map_err(StorageIOError::read_logs)?.flatten())
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<C>) -> Result<(), StorageError<C::NodeId>>
    where
        I: IntoIterator<Item = C::Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let indexed = |entry: C::Entry| (entry.get_log_id().index, entry);
        let entries: Vec<_> = entries.into_iter().map(indexed).collect();
        let appended = self.access(move |journal| journal.append(entries.into_iter())).await;
        appended.map_err(StorageIOError::write_logs)?;
        callback.log_io_completed(Ok(()));
        Ok(())
    }

    async fn truncate(&mut self, log_id: LogId<C::NodeId>) -> Result<(), StorageError<C::NodeId>> {
        let truncated = self.access(move |journal| journal.truncate(log_id.index)).await;
        Ok(truncated.map_err(StorageIOError::write_logs)?)
    }

    async fn purge(&mut self, log_id: LogId<C::NodeId>) -> Result<(), StorageError<C::NodeId>> {
        let purged = self.access(move |journal| journal.purge(log_id.index, &log_id)).await;
        Ok(purged.map_err(StorageIOError::write_logs)?)
    }
}
