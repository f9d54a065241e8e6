//! Changes to the journal's tables that take effect together or not at all.

use std::ops::RangeBounds;
use std::path::Path;

use redb::WriteTransaction;

use super::key::JournalKey;
use crate::store::format::{LOG, VALUES};
use crate::store::{StoreError, redb_error};

/// Changes that take effect together.
pub(super) struct JournalBatch<'a> {
    /// The journal's file, for errors.
    pub(super) path: &'a Path,
    pub(super) transaction: &'a WriteTransaction,
}

impl JournalBatch<'_> {
    /// Creates the tables if they do not exist, so that readers can rely on them.
    pub(super) fn create_tables(&mut self) -> Result<(), StoreError> {
        self.transaction.open_table(VALUES).map_err(|error| self.failed(error))?;
        self.transaction.open_table(LOG).map_err(|error| self.failed(error))?;
        Ok(())
    }

    pub(super) fn put(&mut self, key: JournalKey, bytes: &[u8]) -> Result<(), StoreError> {
        let mut table = self.transaction.open_table(VALUES).map_err(|error| self.failed(error))?;
        table.insert(key.name(), bytes).map_err(|error| self.failed(error))?;
        Ok(())
    }

    pub(super) fn append(&mut self, entries: Vec<(u64, Vec<u8>)>) -> Result<(), StoreError> {
        let mut table = self.transaction.open_table(LOG).map_err(|error| self.failed(error))?;
        for (index, bytes) in entries {
            table.insert(index, bytes.as_slice()).map_err(|error| self.failed(error))?;
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, range: impl RangeBounds<u64>) -> Result<(), StoreError> {
        let mut table = self.transaction.open_table(LOG).map_err(|error| self.failed(error))?;
        table
            .retain_in((range.start_bound().cloned(), range.end_bound().cloned()), |_, _| false)
            .map_err(|error| self.failed(error))
    }

    fn failed(&self, error: impl Into<redb::Error>) -> StoreError {
        redb_error(self.path, error.into())
    }
}
