//! The agent's persistent state: a few small values, each stored under a [`Key`], in one crash-safe file (redb) in the
//! state directory.
//!
//! Every write is on the disk when its call returns. The calls block, so asynchronous code makes them in
//! `spawn_blocking`, except while the agent starts. This module does not know what the values mean.

pub mod ban_lists;
mod copy_on_write;
mod edits;
mod error;
mod file;
pub(crate) mod format;
pub mod migrations;
mod names;
#[cfg(test)]
pub(crate) mod testing;

use std::fmt;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use overlay_api::model::Level;
use parking_lot::RwLock;
use redb::{Database, ReadableDatabase as _, ReadableTable, TableError};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::copy_on_write::CopyOnWrite;
pub use self::edits::Edit;
use self::edits::{EDITED_FORMAT, EDITS};
pub use self::error::{NEW_LOG_HINT, StoreError};
pub(crate) use self::file::{
    begin_write, checked_database, open_private, redb_error, redb_open_error, remove_if_exists,
};
pub use self::format::{FILE, LOG_FILE, NewerFormat};
use self::format::{FORMAT_KEY, VALUES, WRITER_KEY};
pub use self::names::{YIELDED_PORTS_FILE, is_own};
use crate::version;

/// The size of redb's cache, in bytes. With its default of 1 GiB, it keeps large values in memory that are read only once.
const CACHE_SIZE: usize = 1 << 20;

/// The key of a stored value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// The number of the format.
    Format,
    /// The version of the agent that last opened the file.
    Writer,
    /// The node's id, certificate and private key.
    Identity,
    /// The identity that this node had before a worker took over with a new CA.
    FormerIdentity,
    /// This node's replica of the intent that the managers hold.
    IntentReplica,
    /// The changes to the intent since [`Key::IntentReplica`] was written.
    IntentChanges,
    /// The revision and the mark of the last of those changes.
    IntentMark,
    /// The address of an interface of this node, if the advertised address is translated to it.
    ListenAddr,
    /// The endpoints that are attached on this node.
    Attachments,
    /// The endpoints that were detached because other nodes have their addresses.
    Evicted,
    /// The generation of the last boot; see [`Store::next_generation`].
    Generation,
    /// The packet mark by which the data path recognises its own packets.
    GuardMark,
    /// The secret key with which this node signs its facts.
    FactsSecret,
    /// The keys of this node's tunnel.
    TunnelKeys,
    /// Present if this node has a Raft log, and so may have voted in elections.
    RaftLog,
    /// Present if this node is or has been in a cluster, and so does not join one by itself.
    WasMember,
    /// The node's address, and the host on which it last had it.
    Home,
    /// What this node keeps of an earlier epoch for its endpoints.
    Leftovers,
    /// The nodes that this manager has yet to tell where it is.
    Recall,
    /// The managers that lack changes of this node's replica.
    Forks,
    /// For how long this manager has known of each removed node.
    RemovedFor,
    /// The findings and changes of the last day, for the dashboard.
    Journal,
    /// Who has talked to whom, of the containers that policies select.
    ConnectionRecords,
    /// The addresses under which other nodes may still know a former container.
    Quarantine,
    /// The highest claim to each floating address that this node has known.
    Claims,
    /// The ticket with which this ephemeral worker returns after its removal.
    Ticket,
    /// Present while the managers reject this node, and it serves no clients.
    LockedOut,
    /// The bans that this node and others have made without the managers.
    Bans,
    /// The addresses and bridges of the nodes' hosts.
    Hosts,
    /// The ports and the clients of Docker's containers that have a list of clients. Docker does not answer while it starts them.
    Restricted,
}

impl Key {
    /// The key in the file. These names stay as they are: existing files contain them.
    const fn name(self) -> &'static str {
        match self {
            Self::Format => FORMAT_KEY,
            Self::Writer => WRITER_KEY,
            Self::ConnectionRecords => "talks",
            Self::Claims => "claims",
            Self::Ticket => "ticket",
            Self::LockedOut => "locked-out",
            Self::Bans => "bans",
            Self::Hosts => "hosts",
            Self::Restricted => "restricted",
            Self::Quarantine => "quarantine",
            Self::RemovedFor => "removed-for",
            Self::Identity => "identity",
            Self::IntentReplica => "intent-copy",
            Self::IntentChanges => "intent-changes",
            Self::IntentMark => "intent-mark",
            Self::ListenAddr => "listen-addr",
            Self::Attachments => "attachments",
            Self::Evicted => "evicted",
            Self::Generation => "generation",
            Self::GuardMark => "guard-mark",
            Self::FactsSecret => "facts-secret",
            Self::TunnelKeys => "tunnel-keys",
            Self::RaftLog => "managers-log",
            Self::WasMember => "was-member",
            Self::Home => "home",
            Self::Leftovers => "leftovers",
            Self::FormerIdentity => "former-identity",
            Self::Forks => "forks",
            Self::Recall => "recall",
            Self::Journal => "journal",
        }
    }
}

/// The open store. Clones share it. When the last clone is dropped, the file is closed, and another agent may open it.
#[derive(Clone)]
pub struct Store {
    /// `None` while the database is being reopened, and after reopening has failed.
    database: Arc<RwLock<Option<Database>>>,
    open: Arc<dyn Fn() -> Result<Database, StoreError> + Send + Sync>,
    path: Arc<Path>,
}

/// The values whose lists get [edits](Store::edit).
const EDITED: [Key; 2] = [Key::Attachments, Key::Quarantine];

impl Store {
    /// Opens the store in `state_dir`. The directory and the file are created if they are missing, and only their owner
    /// may read them. Files of an earlier format, the managers' log too, are migrated first.
    ///
    /// # Errors
    /// Every kind of [`StoreError`].
    pub fn open(state_dir: &Path) -> Result<Self, StoreError> {
        migrations::migrate(state_dir)?;
        let dir = state_dir.to_owned();
        let path = state_dir.join(FILE);
        let file = path.clone();
        let opened_before = AtomicBool::new(false);
        let open = move || {
            // Later, a missing file means that its file system is not mounted. A new one would hide the node's identity.
            let opened = open_private(&dir, &file, !opened_before.swap(true, Ordering::Relaxed));
            let opened = opened.map_err(|error| StoreError::io(&file, error))?;
            checked_database(&file, || Database::builder().set_cache_size(CACHE_SIZE).create_file(opened))
        };
        Self::open_with(open, &path)
    }

    /// Opens the store of an agent that does not run or is frozen. It takes no lock, so the agent may start meanwhile, and all
    /// changes stay in memory.
    ///
    /// # Errors
    /// The file is missing or damaged, or has a later format.
    pub fn inspect(state_dir: &Path) -> Result<Self, StoreError> {
        let path = state_dir.join(FILE);
        let file = path.clone();
        let open = move || {
            let backend = File::open(&file).and_then(CopyOnWrite::new);
            let backend = backend.map_err(|error| StoreError::io(&file, error))?;
            checked_database(&file, || Database::builder().create_with_backend(backend))
        };
        let database = Arc::new(RwLock::new(Some(open()?)));
        let store = Self { database, open: Arc::new(open), path: path.as_path().into() };
        let format: u32 = store.get(Key::Format)?.unwrap_or_default();
        NewerFormat::check(format % EDITED_FORMAT, store.get(Key::Writer)?)
            .map_err(|newer| StoreError::Newer { path, newer })?;
        Ok(store)
    }

    /// Writes the lists whole that a killed agent has left with edits.
    ///
    /// # Errors
    /// As [`Store::inspect`] and [`Store::open`].
    pub fn compact(state_dir: &Path) -> Result<(), StoreError> {
        let store = Self::inspect(state_dir)?;
        if EDITED.into_iter().any(|key| store.has_edits(key)) {
            Self::open(state_dir).map(drop)
        } else {
            Ok(())
        }
    }

    fn open_with(
        open: impl Fn() -> Result<Database, StoreError> + Send + Sync + 'static,
        path: &Path,
    ) -> Result<Self, StoreError> {
        let database = Arc::new(RwLock::new(Some(open()?)));
        let store = Self { database, open: Arc::new(open), path: path.into() };
        store.write(|batch| {
            let format = batch.get(Key::Format)?.unwrap_or(u32::from(Level::BASE.format()));
            batch.put(Key::Format, &(format % EDITED_FORMAT))?;
            batch.put(Key::Writer, &version::current())
        })?;
        for key in EDITED.into_iter().filter(|key| store.has_edits(*key)) {
            if let Err(error) = store.get::<serde_json::Value>(key).and_then(|whole| store.put(key, &whole)) {
                tracing::warn!(%error, key = key.name(), "cannot store the whole value");
            }
        }
        Ok(store)
    }

    /// Runs an operation on the database. After an I/O error, redb refuses all further work on an open database. It is
    /// then opened again and the operation is repeated once, since the disk may have space again.
    fn with_database<T, E: Into<redb::Error>>(
        &self,
        operation: impl Fn(&Database) -> Result<T, E>,
    ) -> Result<T, StoreError> {
        let held = self.database.read();
        if let Some(database) = held.as_ref() {
            match operation(database).map_err(Into::into) {
                Err(redb::Error::PreviousIo) => {}
                outcome => return outcome.map_err(|error| self.error(error)),
            }
        }
        drop(held);
        let mut held = self.database.write();
        // An open database locks its file, so the old one must be closed first.
        drop(held.take());
        let database = held.insert((self.open)()?);
        operation(database).map_err(|error| self.error(error))
    }

    /// The state directory.
    pub fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(&self.path)
    }

    /// Reads the value of a key. `None` if there is none.
    ///
    /// # Errors
    /// Every kind of [`StoreError`]; [`StoreError::Damaged`] also if the value cannot be decoded as a `T`.
    pub fn get<T: DeserializeOwned>(&self, key: Key) -> Result<Option<T>, StoreError> {
        self.with_database(|database| {
            let transaction = database.begin_read()?;
            let edits = match transaction.open_table(EDITS) {
                Err(TableError::TableDoesNotExist(_)) => Vec::new(),
                table => edits_of(&table?, key)?,
            };
            let table = transaction.open_table(VALUES)?;
            let value = table.get(key.name())?;
            Ok::<_, redb::Error>(value.map(|value| self.decode(key, value.value(), &edits)).transpose())
        })?
    }

    /// Changes items of the lists in a stored value. The caller should [`put`](Store::put) it soon, and before the agent stops.
    ///
    /// # Errors
    /// The same as [`Store::put`].
    pub fn edit(&self, key: Key, edits: &[Edit]) -> Result<(), StoreError> {
        self.write(|batch| {
            for edit in edits {
                let json = self.encode(key, edit)?;
                batch.edits.insert(&*edit.row(key.name()), &*json).map_err(|error| self.error(error))?;
            }
            Ok(())
        })
    }

    /// Whether the value is known to have been [edited](Store::edit) since it was written whole.
    pub fn has_edits(&self, key: Key) -> bool {
        let edits = self.with_database(|database| edits_of(&database.begin_read()?.open_table(EDITS)?, key));
        edits.is_ok_and(|edits| !edits.is_empty())
    }

    /// Writes the value of a key and replaces the previous one.
    ///
    /// # Errors
    /// Usually [`StoreError::Io`]. The previous value is then kept.
    pub fn put<T: Serialize>(&self, key: Key, value: &T) -> Result<(), StoreError> {
        self.write(|batch| batch.put(key, value))
    }

    /// Removes a key's value, if there is one.
    ///
    /// # Errors
    /// The same as [`Store::put`].
    pub fn remove(&self, key: Key) -> Result<(), StoreError> {
        self.write(|batch| batch.remove(key))
    }

    /// Makes several changes in one transaction. If `change` fails or the machine crashes, none of them takes effect.
    ///
    /// # Errors
    /// The same as [`Store::put`], and the errors that `change` returns.
    pub fn write<T>(
        &self,
        change: impl FnOnce(&mut WriteBatch<'_>) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let transaction = self.with_database(begin_write)?;
        let outcome = {
            let table = transaction.open_table(VALUES).map_err(|error| self.error(error))?;
            let edits = transaction.open_table(EDITS).map_err(|error| self.error(error))?;
            change(&mut WriteBatch { store: self, table, edits })?
        };
        transaction.commit().map_err(|error| self.error(error))?;
        Ok(outcome)
    }

    /// Returns a number for this boot that is greater than every number it returned before: the current time, or the
    /// last number plus one if the clock went back. The number is on the disk before it is returned.
    ///
    /// # Errors
    /// The same as [`Store::get`] and [`Store::put`].
    pub fn next_generation(&self, now_unix_ms: u64) -> Result<u64, StoreError> {
        self.write(|batch| {
            let last: u64 = batch.get(Key::Generation)?.unwrap_or(0);
            let next = now_unix_ms.max(last.saturating_add(1));
            batch.put(Key::Generation, &next)?;
            Ok(next)
        })
    }

    fn encode(&self, key: Key, value: &impl Serialize) -> Result<Vec<u8>, StoreError> {
        serde_json::to_vec(value)
            .map_err(|error| StoreError::io(&self.path, format!("the value of {}: {error}", key.name())))
    }

    fn decode<T: DeserializeOwned>(
        &self,
        key: Key,
        bytes: &[u8],
        edits: &[Vec<u8>],
    ) -> Result<T, StoreError> {
        if edits.is_empty() {
            return serde_json::from_slice(bytes).map_err(|error| self.damaged(key, error));
        }
        let edits: Result<Vec<Edit>, _> = edits.iter().map(|edit| self.decode(key, edit, &[])).collect();
        let value = edits::apply(self.decode(key, bytes, &[])?, &edits?);
        let value = value.ok_or_else(|| self.damaged(key, "it lacks a list that was edited"))?;
        self.decode(key, &self.encode(key, &value)?, &[])
    }

    /// The error for a value that was read, but makes no sense to its reader.
    pub(crate) fn damaged(&self, key: Key, cause: impl fmt::Display) -> StoreError {
        let cause = format!("the value of {}: {cause}", key.name());
        StoreError::Damaged { path: self.path.to_path_buf(), cause }
    }

    fn error(&self, error: impl Into<redb::Error>) -> StoreError {
        redb_error(&self.path, error.into())
    }
}

fn edits_of(
    table: &impl ReadableTable<&'static str, &'static [u8]>,
    key: Key,
) -> Result<Vec<Vec<u8>>, redb::Error> {
    let rows = edits::rows(key.name());
    table.range(&*rows.start..&*rows.end)?.map(|row| Ok(row?.1.value().to_vec())).collect()
}

/// Changes that take effect together; see [`Store::write`].
pub struct WriteBatch<'a> {
    store: &'a Store,
    table: redb::Table<'a, &'static str, &'static [u8]>,
    edits: redb::Table<'a, &'static str, &'static [u8]>,
}

impl WriteBatch<'_> {
    /// Reads the value of a key, including the changes that this batch has made.
    ///
    /// # Errors
    /// The same as [`Store::get`].
    pub fn get<T: DeserializeOwned>(&self, key: Key) -> Result<Option<T>, StoreError> {
        let value = self.table.get(key.name()).map_err(|error| self.store.error(error))?;
        let edits = edits_of(&self.edits, key).map_err(|error| self.store.error(error))?;
        value.map(|value| self.store.decode(key, value.value(), &edits)).transpose()
    }

    /// Writes the value of a key and replaces the previous one.
    ///
    /// # Errors
    /// The same as [`Store::put`].
    pub fn put<T: Serialize>(&mut self, key: Key, value: &T) -> Result<(), StoreError> {
        let json = self.store.encode(key, value)?;
        self.remove_edits(key)?;
        if json.len() > CACHE_SIZE {
            // redb would hold the former value in memory beside the new one. A removal would merge its page with those of
            // other keys, and each use of these would then copy the large value.
            self.table.insert(key.name(), [].as_slice()).map_err(|error| self.store.error(error))?;
        }
        self.table.insert(key.name(), json.as_slice()).map_err(|error| self.store.error(error))?;
        Ok(())
    }

    /// Removes a key's value, if there is one.
    ///
    /// # Errors
    /// The same as [`Store::put`].
    pub fn remove(&mut self, key: Key) -> Result<(), StoreError> {
        self.table.remove(key.name()).map_err(|error| self.store.error(error))?;
        self.remove_edits(key)
    }

    fn remove_edits(&mut self, key: Key) -> Result<(), StoreError> {
        let rows = edits::rows(key.name());
        self.edits.retain_in(&*rows.start..&*rows.end, |_, _| false).map_err(|error| self.store.error(error))
    }
}

#[cfg(test)]
mod tests;
