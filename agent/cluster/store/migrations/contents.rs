//! The whole contents of a file of the state directory, in memory and not interpreted.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableError};

use crate::store::copy_on_write::CopyOnWrite;
use crate::store::error::StoreError;
use crate::store::file::{checked_database, drop_cached_pages, redb_error, unless_damaged};
use crate::store::format::{LOG, VALUES};

/// The tables of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) values: BTreeMap<String, Vec<u8>>,
    pub(super) entries: BTreeMap<u64, Vec<u8>>,
}

/// A file as it was found. No agent can open it while this value exists.
pub(super) struct Original {
    pub(super) path: PathBuf,
    pub(super) contents: Contents,
    _lock: Flock<File>,
}

impl Original {
    /// Checks and reads a whole file, if it exists.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, StoreError> {
        Self::open(path, |file| {
            let database = checked_database(path, || Database::builder().create_with_backend(file))?;
            Contents::read(&database).map_err(|error| redb_error(path, error))
        })
    }

    /// Reads only the values of these keys, and does not check them.
    pub(super) fn peek(path: &Path, keys: &[&str]) -> Result<Option<Self>, StoreError> {
        Self::open(path, |file| {
            let read = || Contents::read_values(&Database::builder().create_with_backend(file)?, keys);
            unless_damaged(path, read)?.map_err(|error| redb_error(path, error))
        })
    }

    fn open(
        path: &Path,
        read: impl FnOnce(CopyOnWrite) -> Result<Contents, StoreError>,
    ) -> Result<Option<Self>, StoreError> {
        let failed = |error: io::Error| StoreError::io(path, error);
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.map_err(failed)?,
        };
        let lock = Flock::lock(file, FlockArg::LockExclusiveNonblock).map_err(|(_, errno)| match errno {
            Errno::EWOULDBLOCK => StoreError::Busy { path: path.to_owned() },
            errno => failed(errno.into()),
        })?;
        drop_cached_pages(&lock).map_err(failed)?;
        // By its name, because another agent may have replaced the file before this one got the lock.
        let file = File::open(path).and_then(CopyOnWrite::new).map_err(failed)?;
        Ok(Some(Self { path: path.to_owned(), contents: read(file)?, _lock: lock }))
    }
}

impl Contents {
    fn read(database: &Database) -> Result<Self, redb::Error> {
        let transaction = database.begin_read()?;
        let mut contents = Self::default();
        if let Some(table) = if_present(transaction.open_table(VALUES))? {
            for pair in table.iter()? {
                let (key, value) = pair?;
                contents.values.insert(key.value().to_owned(), value.value().to_vec());
            }
        }
        if let Some(table) = if_present(transaction.open_table(LOG))? {
            for pair in table.iter()? {
                let (index, entry) = pair?;
                contents.entries.insert(index.value(), entry.value().to_vec());
            }
        }
        Ok(contents)
    }

    fn read_values(database: &Database, keys: &[&str]) -> Result<Self, redb::Error> {
        let mut contents = Self::default();
        if let Some(table) = if_present(database.begin_read()?.open_table(VALUES))? {
            for key in keys {
                contents
                    .values
                    .extend(table.get(key)?.map(|value| ((*key).to_owned(), value.value().to_vec())));
            }
        }
        Ok(contents)
    }

    /// Makes an empty file a database with these contents.
    pub(super) fn write(&self, file: File) -> Result<(), redb::Error> {
        let database = Database::builder().create_file(file)?;
        let transaction = database.begin_write()?;
        for (key, value) in &self.values {
            transaction.open_table(VALUES)?.insert(key.as_str(), value.as_slice())?;
        }
        for (index, entry) in &self.entries {
            transaction.open_table(LOG)?.insert(index, entry.as_slice())?;
        }
        Ok(transaction.commit()?)
    }
}

/// A later format may have a table of the same name with other types.
fn if_present<T>(table: Result<T, TableError>) -> Result<Option<T>, TableError> {
    match table {
        Err(TableError::TableDoesNotExist(_) | TableError::TableTypeMismatch { .. }) => Ok(None),
        table => table.map(Some),
    }
}
