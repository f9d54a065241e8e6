//! The files with the prefixes of ban lists. They are large, and other nodes fetch them, so they lie beside the database. A file's name
//! has the digest of its content, so one that is damaged or half written is never used.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use overlay_api::hex;
use overlay_api::model::Name;
use ring::digest::SHA256;

const PREFIX: &str = "ban-list-";

/// The digest of a list's text.
pub fn digest(text: &str) -> String {
    hex::encode(ring::digest::digest(&SHA256, text.as_bytes()).as_ref())
}

/// Reads a version of a list from the state directory, if it is there and whole.
pub fn read(dir: &Path, name: &Name, wanted: &str) -> Option<String> {
    hex::decode::<32>(wanted)?;
    fs::read_to_string(path(dir, name, wanted)).ok().filter(|text| digest(text) == wanted)
}

/// Stores a version of a list beside the others, and returns its digest.
///
/// # Errors
/// The file cannot be written.
pub fn write(dir: &Path, name: &Name, text: &str) -> io::Result<String> {
    let digest = digest(text);
    if read(dir, name, &digest).is_none() {
        let mut file = File::create(path(dir, name, &digest))?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        File::open(dir)?.sync_all()?;
    } else {
        // An old file is removed unless the intent names it, and the intent may be about to.
        File::open(path(dir, name, &digest))?.set_modified(SystemTime::now())?;
    }
    Ok(digest)
}

/// The name, the digest and the age of each stored version.
pub fn all(dir: &Path) -> Vec<(Name, String, Duration)> {
    let version = |entry: fs::DirEntry| {
        let file = entry.file_name().into_string().ok()?;
        let (digest, name) = split(&file)?;
        Some((
            name,
            digest.to_owned(),
            entry.metadata().ok()?.modified().ok()?.elapsed().unwrap_or(Duration::MAX),
        ))
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(version).collect()
}

/// Removes a version. One that stays does no harm.
pub fn remove(dir: &Path, name: &Name, digest: &str) {
    drop(fs::remove_file(path(dir, name, digest)));
}

/// The digest and the list's name in the name of such a file.
pub(super) fn split(file: &str) -> Option<(&str, Name)> {
    let (digest, name) = file.strip_prefix(PREFIX)?.split_once('-')?;
    hex::decode::<32>(digest).and(name.parse().ok()).map(|name| (digest, name))
}

fn path(dir: &Path, name: &Name, digest: &str) -> PathBuf {
    dir.join(format!("{PREFIX}{digest}-{name}"))
}
