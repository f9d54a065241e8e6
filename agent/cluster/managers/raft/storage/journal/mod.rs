//! The journal: the managers' file. It contains the Raft log's entries, and single values such as the vote and the last
//! snapshot.
//!
//! Every write is on disk when its call returns, unless the method says otherwise. All calls block. The journal does
//! not interpret what it stores.

pub(super) mod key;

use std::fmt;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use overlay_api::model::Level;
use overlay_core::cluster::codec;
use redb::backends::FileBackend;
use redb::{
    Database, Durability, ReadableDatabase as _, ReadableTable as _, StorageBackend, StorageError, Table,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::store::format::{FORMAT_KEY, LOG, VALUES, WRITER_KEY};
use crate::store::{
    LOG_FILE, NewerFormat, StoreError, begin_write, checked_database, migrations, open_private, redb_error,
    redb_open_error, remove_if_exists,
};
use crate::version;

/// The format of a new file. A later level shows in its snapshot or its entries.
const FORMAT: u8 = Level::BASE.format();
/// The size of redb's cache, in bytes. Little besides the end of the log is read more than once.
const CACHE_SIZE: usize = 8 << 20;
/// How long to wait until a Raft library that has just stopped closes the file, and how often to try.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

type Values<'a> = Table<'a, &'static str, &'static [u8]>;
type Log<'a> = Table<'a, u64, &'static [u8]>;

/// The open file. Clones share it, and the last one closes it.
#[derive(Clone)]
pub(crate) struct Journal {
    database: Arc<Database>,
    path: Arc<Path>,
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Journal").field(&self.path).finish()
    }
}

impl Journal {
    /// Opens the file in `state_dir`, or creates it. Only its owner may read it. If the Raft library has just stopped,
    /// this waits until the last of its tasks has closed the file.
    ///
    /// # Errors
    /// Every kind of [`StoreError`].
    pub(crate) fn open(state_dir: &Path) -> Result<Self, StoreError> {
        Self::open_when_closed(state_dir, true)
    }

    /// Opens the file in `state_dir`, as [`Journal::open`] does, but creates none if it is missing or empty.
    ///
    /// # Errors
    /// As [`Journal::open`], and [`StoreError::Missing`].
    pub(crate) fn open_existing(state_dir: &Path) -> Result<Self, StoreError> {
        Self::open_when_closed(state_dir, false)
    }

    fn open_when_closed(state_dir: &Path, create: bool) -> Result<Self, StoreError> {
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        loop {
            match Self::open_once(state_dir, create) {
                Err(StoreError::Busy { .. }) if Instant::now() < deadline => sleep(RETRY_INTERVAL),
                outcome => return outcome,
            }
        }
    }

    fn open_once(state_dir: &Path, create: bool) -> Result<Self, StoreError> {
        let path = Self::path(state_dir);
        let io = |error: io::Error| StoreError::io(&path, error);
        let file = match open_private(state_dir, &path, create) {
            Err(error) if !create && error.kind() == io::ErrorKind::NotFound => {
                return Err(StoreError::Missing { path });
            }
            opened => opened.map_err(io)?,
        };
        if !create && file.metadata().map_err(io)?.len() == 0 {
            return Err(StoreError::Missing { path });
        }
        let backend = FileBackend::new(file).map_err(|error| redb_open_error(&path, error))?;
        Self::with_backend(backend, &path)
    }

    /// Opens a journal on any kind of storage. `name` stands for the file in errors.
    ///
    /// # Errors
    /// As [`Journal::open`].
    pub(crate) fn with_backend(backend: impl StorageBackend, name: &Path) -> Result<Self, StoreError> {
        let open = || Database::builder().set_cache_size(CACHE_SIZE).create_with_backend(backend);
        Self::new(checked_database(name, open)?, name.to_owned())
    }

    /// Deletes the file in `state_dir`, if there is one, and its copies.
    ///
    /// # Errors
    /// [`StoreError::Io`].
    pub(crate) fn remove(state_dir: &Path) -> Result<(), StoreError> {
        let path = Self::path(state_dir);
        migrations::remove_leftovers(&path)?;
        remove_if_exists(&path)
    }

    /// Whether the file exists.
    pub(crate) fn exists(state_dir: &Path) -> bool {
        Self::path(state_dir).exists()
    }

    fn path(state_dir: &Path) -> PathBuf {
        state_dir.join(LOG_FILE)
    }

    fn new(database: Database, path: PathBuf) -> Result<Self, StoreError> {
        let journal = Self { database: Arc::new(database), path: path.into() };
        // Any write creates the tables if they do not exist, so that readers can rely on them.
        journal.write(Durability::None, |_, _| Ok(()))?;
        let format = journal.get(FORMAT_KEY)?.unwrap_or(u32::from(FORMAT));
        journal.check_format(format)?;
        if format < FORMAT.into() {
            return Err(journal.damaged(format!("its contents of format {format} could not be read")));
        }
        let format = journal.encode("the format", &format)?;
        let writer = journal.encode("the version", &version::current())?;
        journal.write(Durability::Immediate, |values, _| {
            values.insert(FORMAT_KEY, &*format)?;
            values.insert(WRITER_KEY, &*writer).map(drop)
        })?;
        Ok(journal)
    }

    /// Checks that this build reads a format that was found in the file.
    ///
    /// # Errors
    /// [`StoreError::Newer`].
    pub(super) fn check_format(&self, format: u32) -> Result<(), StoreError> {
        NewerFormat::check(format, self.get(WRITER_KEY)?)
            .map_err(|newer| StoreError::Newer { path: self.path.to_path_buf(), newer })
    }

    /// Reads a value. `None` if it was never written.
    ///
    /// # Errors
    /// The file cannot be read, or the value is not a `T`.
    pub(super) fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, StoreError> {
        self.get_bytes(key)?.map(|bytes| self.decode(key, &bytes)).transpose()
    }

    /// Reads a value's bytes. `None` if it was never written.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(super) fn get_bytes(&self, key: &str) -> Result<Option<Vec<u8>>, StoreError> {
        let transaction = self.database.begin_read().map_err(|error| self.failed(error))?;
        let table = transaction.open_table(VALUES).map_err(|error| self.failed(error))?;
        let bytes = table.get(key).map_err(|error| self.failed(error))?;
        Ok(bytes.map(|bytes| bytes.value().to_vec()))
    }

    /// Writes a value.
    ///
    /// # Errors
    /// The file cannot be written. It is then unknown whether it contains the old value or the new one.
    pub(super) fn put(&self, key: &str, value: &impl Serialize) -> Result<(), StoreError> {
        self.put_bytes(key, &self.encode(key, value)?, Durability::Immediate)
    }

    /// Writes a value without waiting for the disk. The next write of any other method also makes this one durable.
    ///
    /// # Errors
    /// As [`Journal::put`].
    pub(super) fn put_without_sync(&self, key: &str, value: &impl Serialize) -> Result<(), StoreError> {
        self.put_bytes(key, &self.encode(key, value)?, Durability::None)
    }

    /// Writes a value's bytes.
    ///
    /// # Errors
    /// As [`Journal::put`].
    pub(super) fn put_bytes(
        &self,
        key: &str,
        bytes: &[u8],
        durability: Durability,
    ) -> Result<(), StoreError> {
        self.write(durability, |values, _| values.insert(key, bytes).map(drop))
    }

    /// Writes log entries, each under its index.
    ///
    /// # Errors
    /// As [`Journal::put`].
    pub(super) fn append<T: Serialize>(
        &self,
        entries: impl Iterator<Item = (u64, T)>,
    ) -> Result<(), StoreError> {
        let encode = |(index, entry)| Ok((index, self.encode("an entry of the log", &entry)?));
        let entries: Vec<_> = entries.map(encode).collect::<Result<_, StoreError>>()?;
        self.write(Durability::Immediate, |_, log| {
            entries.iter().try_for_each(|(index, bytes)| log.insert(index, &**bytes).map(drop))
        })
    }

    /// Removes the log entries from `index` on.
    ///
    /// # Errors
    /// As [`Journal::put`].
    pub(super) fn truncate(&self, index: u64) -> Result<(), StoreError> {
        self.write(Durability::Immediate, |_, log| log.retain_in(index.., |_, _| false))
    }

    /// Removes the log entries up to `index`, that one included, and writes `purged` as the value
    /// [`key::PURGED`].
    ///
    /// # Errors
    /// As [`Journal::put`].
    pub(super) fn purge(&self, index: u64, purged: &impl Serialize) -> Result<(), StoreError> {
        let purged = self.encode(key::PURGED, purged)?;
        self.write(Durability::Immediate, |values, log| {
            values.insert(key::PURGED, &*purged)?;
            log.retain_in(..=index, |_, _| false)
        })
    }

    /// Removes all log entries, and writes `new_values`.
    ///
    /// # Errors
    /// As [`Journal::put`].
    pub(super) fn reset(&self, new_values: &[(&str, Vec<u8>)]) -> Result<(), StoreError> {
        self.write(Durability::Immediate, |values, log| {
            log.retain(|_, _| false)?;
            new_values.iter().try_for_each(|(key, bytes)| values.insert(key, &**bytes).map(drop))
        })
    }

    /// Reads the first log entries in `range`: as many as have `max_bytes` together, but at least one.
    ///
    /// # Errors
    /// The file cannot be read, or an entry is not a `T`.
    pub(super) fn entries<T: DeserializeOwned>(
        &self,
        range: impl RangeBounds<u64>,
        max_bytes: usize,
    ) -> Result<Vec<T>, StoreError> {
        let transaction = self.database.begin_read().map_err(|error| self.failed(error))?;
        let table = transaction.open_table(LOG).map_err(|error| self.failed(error))?;
        let bounds: (Bound<u64>, Bound<u64>) = (range.start_bound().cloned(), range.end_bound().cloned());
        let (mut entries, mut size) = (Vec::new(), 0);
        for entry in table.range(bounds).map_err(|error| self.failed(error))? {
            let (index, bytes) = entry.map_err(|error| self.failed(error))?;
            size += bytes.value().len();
            if size > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(self.decode(&format!("entry {} of the log", index.value()), bytes.value())?);
        }
        Ok(entries)
    }

    /// Reads the last log entry.
    ///
    /// # Errors
    /// The file cannot be read, or the entry is not a `T`.
    pub(super) fn last_entry<T: DeserializeOwned>(&self) -> Result<Option<T>, StoreError> {
        let transaction = self.database.begin_read().map_err(|error| self.failed(error))?;
        let table = transaction.open_table(LOG).map_err(|error| self.failed(error))?;
        let last = table.last().map_err(|error| self.failed(error))?;
        last.map(|(_, bytes)| self.decode("the last entry of the log", bytes.value())).transpose()
    }

    /// The error for a value that its reader finds damaged.
    pub(super) fn damaged(&self, cause: String) -> StoreError {
        StoreError::Damaged { path: self.path.to_path_buf(), cause }
    }

    /// Makes changes that take effect together or not at all.
    fn write(
        &self,
        durability: Durability,
        change: impl FnOnce(&mut Values<'_>, &mut Log<'_>) -> Result<(), StorageError>,
    ) -> Result<(), StoreError> {
        let commit = || -> Result<(), redb::Error> {
            let mut transaction = begin_write(&self.database)?;
            transaction.set_durability(durability)?;
            change(&mut transaction.open_table(VALUES)?, &mut transaction.open_table(LOG)?)?;
            Ok(transaction.commit()?)
        };
        commit().map_err(|error| self.failed(error))
    }

    /// Encodes `value`, which `what` describes in errors.
    pub(super) fn encode(&self, what: &str, value: &impl Serialize) -> Result<Vec<u8>, StoreError> {
        codec::encode(value)
            .map_err(|error| StoreError::io(&self.path, format!("{what} cannot be written: {error}")))
    }

    fn decode<T: DeserializeOwned>(&self, what: &str, bytes: &[u8]) -> Result<T, StoreError> {
        codec::decode(bytes).map_err(|error| self.damaged(format!("{what}: {error}")))
    }

    fn failed(&self, error: impl Into<redb::Error>) -> StoreError {
        redb_error(&self.path, error.into())
    }
}
