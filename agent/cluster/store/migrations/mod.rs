//! Brings what earlier releases have stored to today's format, and keeps the agent away from later formats.
//!
//! No file is changed in place. Its copy `NAME.format-N`, and then its successor, are each written as `NAME.partial`,
//! synced and renamed. So after a crash or with a full disk, each file is either the old one or the new one, and the next
//! start does the rest.
//!
//! | module | is |
//! |---|---|
//! | `contents` | reads a file without changing it, and writes a new one |
//! | [`format1`] | the reader of format 1 |

mod contents;
pub mod format1;
#[cfg(test)]
mod tests;

use std::fs::File;
use std::io;
use std::path::Path;

use overlay_core::cluster::codec;
use overlay_files::replace_via;
use tracing::{error, info};

use self::contents::{Contents, Original};
use super::edits::EDITED_FORMAT;
use super::error::StoreError;
use super::file::remove_if_exists;
use super::format::{FILE, FORMAT_KEY, LOG_FILE, NewerFormat, WRITER_KEY};
use super::names::{copy_of, partial};

/// Migrates the files in `state_dir`. If one of them has a later format, none is changed.
pub(super) fn migrate(state_dir: &Path) -> Result<(), StoreError> {
    if is_current(state_dir).unwrap_or(false) {
        return Ok(());
    }
    let store = Original::read(&state_dir.join(FILE))?;
    // A log that cannot be read stops only the manager role, which reports it.
    let log = Original::read(&state_dir.join(LOG_FILE)).ok().flatten();
    if let Some(store) = &store {
        check_format(store, from_json)?;
    }
    if let Some(log) = &log
        && is_log_of_format1(log)?
    {
        match format1::log::convert(&log.contents) {
            Ok(new) => replace(log, format1::FORMAT, &new)?,
            Err(cause) => error!(cause = format!("{cause:#}"), "{} is damaged", log.path.display()),
        }
    }
    if let Some(store) = &store
        && let Some(new) = format1::json::convert_store(&store.contents)
    {
        replace(store, format1::FORMAT, &new)?;
    }
    Ok(())
}

/// Whether there is nothing to do, as at most starts. This reads few pages and verifies none, so any other result needs a closer
/// look.
fn is_current(state_dir: &Path) -> Result<bool, StoreError> {
    let keys = [FORMAT_KEY, format1::json::INTENT, format1::json::CHANGES];
    if let Some(store) = Original::peek(&state_dir.join(FILE), &keys)? {
        check_format(&store, from_json)?;
        if format1::json::convert_store(&store.contents).is_some() {
            return Ok(false);
        }
    }
    let log = Original::peek(&state_dir.join(LOG_FILE), &[FORMAT_KEY])?;
    log.map_or(Ok(true), |log| Ok(!is_log_of_format1(&log)?))
}

fn is_log_of_format1(log: &Original) -> Result<bool, StoreError> {
    Ok(check_format(log, |bytes| codec::decode(bytes).ok())? == Some(format1::FORMAT.into()))
}

fn from_json(bytes: &[u8]) -> Option<serde_json::Value> {
    serde_json::from_slice(bytes).ok()
}

/// Removes the copies of a file whose secrets this node must forget.
pub(crate) fn remove_leftovers(file: &Path) -> Result<(), StoreError> {
    [copy_of(file, format1::FORMAT), partial(file)].iter().try_for_each(|file| remove_if_exists(file))
}

/// Returns the number of a file's format, if it has one, and refuses a later format.
fn check_format(
    file: &Original,
    decode: fn(&[u8]) -> Option<serde_json::Value>,
) -> Result<Option<u32>, StoreError> {
    let value = |key| decode(file.contents.values.get(key)?);
    let format: Option<u32> = value(FORMAT_KEY).and_then(|format| serde_json::from_value(format).ok());
    let writer = value(WRITER_KEY).and_then(|writer| serde_json::from_value(writer).ok());
    NewerFormat::check(format.unwrap_or_default() % EDITED_FORMAT, writer)
        .map_err(|newer| StoreError::Newer { path: file.path.clone(), newer })?;
    Ok(format)
}

fn replace(old: &Original, format: u8, new: &Contents) -> Result<(), StoreError> {
    let (path, copy, partial) = (&old.path, copy_of(&old.path, format), partial(&old.path));
    let replaced =
        replace_via(&partial, &copy, 0o600, |file| io::copy(&mut File::open(path)?, file).map(drop))
            .and_then(|()| {
                replace_via(&partial, path, 0o600, |file| {
                    new.write(file.try_clone()?).map_err(io::Error::other)
                })
            });
    if let Err(error) = replaced {
        let cause = format!("cannot migrate it from format {format}: {error}");
        return Err(StoreError::Io { path: path.clone(), cause });
    }
    info!(file = %path.display(), copy = %copy.display(), "migrated a file of format {format}");
    Ok(())
}
