//! Opens redb database files: sets who may read them, checks their content, and translates redb's errors.

use std::fs::{DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::panic::AssertUnwindSafe;
use std::path::Path;

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use redb::{Database, DatabaseError, TransactionError, WriteTransaction};

use super::error::StoreError;
use super::names::is_own;

/// Opens the file `path` in the directory `dir`, and with `create` makes what is missing. Only the owner may read the file,
/// since it holds private keys, and the directory unless others have files in it.
pub(crate) fn open_private(dir: &Path, path: &Path, create: bool) -> io::Result<File> {
    if create {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        if std::fs::read_dir(dir)?.all(|entry| entry.is_ok_and(|entry| is_own(&entry.path()))) {
            std::fs::set_permissions(dir, Permissions::from_mode(0o700))?;
        }
    }
    let file =
        OpenOptions::new().read(true).write(true).create(create).truncate(false).mode(0o600).open(path)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    // A new file survives a power loss only once its directory is synced, too.
    File::open(dir)?.sync_all()?;
    drop_cached_pages(&file)?;
    Ok(file)
}

/// Makes the next reads of a file come from the disk. After a failed fsync(2), Linux keeps the pages that it could not
/// write as clean ones: reads find them, even in another process, and later syncs succeed without them. redb would build
/// on a commit that is not on the disk. Without these pages, it returns to the previous commit, as after a power loss.
pub(super) fn drop_cached_pages(file: &File) -> io::Result<()> {
    // Only clean pages are dropped.
    file.sync_data()?;
    Ok(posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?)
}

/// Begins a transaction whose pages are synced before the header that leads to them. Otherwise the next opening after a
/// failed fsync(2) would read the lost pages, and ext4 answers that with an error until they are written again.
pub(crate) fn begin_write(database: &Database) -> Result<WriteTransaction, TransactionError> {
    let mut transaction = database.begin_write()?;
    transaction.set_two_phase_commit(true);
    Ok(transaction)
}

/// Removes a file, if there is one.
pub(crate) fn remove_if_exists(path: &Path) -> Result<(), StoreError> {
    overlay_files::remove(path).map_err(|error| StoreError::io(path, error))
}

/// Opens a database and verifies the checksums of all its pages, so that later reads meet sound pages only.
pub(crate) fn checked_database(
    path: &Path,
    open: impl FnOnce() -> Result<Database, DatabaseError>,
) -> Result<Database, StoreError> {
    let opened = unless_damaged(path, || {
        let mut database = open()?;
        database.check_integrity()?;
        Ok(database)
    });
    opened?.map_err(|error| redb_open_error(path, error))
}

/// Reads pages whose checksums were not verified. redb panics if one is damaged.
pub(super) fn unless_damaged<T>(path: &Path, read: impl FnOnce() -> T) -> Result<T, StoreError> {
    std::panic::catch_unwind(AssertUnwindSafe(read)).map_err(|_| StoreError::Damaged {
        path: path.to_owned(),
        cause: "its pages are inconsistent".to_owned(),
    })
}

/// Translates an error of redb from opening a database.
pub(crate) fn redb_open_error(path: &Path, error: DatabaseError) -> StoreError {
    match error {
        DatabaseError::DatabaseAlreadyOpen => StoreError::Busy { path: path.to_owned() },
        error => redb_error(path, error.into()),
    }
}

/// Translates an error of redb from reading or writing an open database.
pub(crate) fn redb_error(path: &Path, error: redb::Error) -> StoreError {
    let path = path.to_owned();
    match error {
        // redb reports a file that is not a database as an I/O error of the kind `InvalidData`.
        redb::Error::Io(error) if error.kind() != io::ErrorKind::InvalidData => {
            StoreError::Io { path, cause: error.to_string() }
        }
        error @ redb::Error::PreviousIo => StoreError::Io { path, cause: error.to_string() },
        error => StoreError::Damaged { path, cause: error.to_string() },
    }
}
