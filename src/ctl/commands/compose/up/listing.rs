//! Lists the files at a path that a container mounts.

use std::fs::{self, Metadata};
use std::io;
use std::path::{Path, PathBuf};

/// The limits of one mount, config or secret.
const MAX_BYTES: u64 = 1 << 30;
const MAX_FILES: usize = 100_000;

/// The files, directories and links at a path, in a fixed order. Only the path itself is followed if it is a link, as by a mount.
pub(super) fn walk(root: &Path) -> io::Result<Vec<(PathBuf, Metadata)>> {
    let mut open = match root.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        metadata => vec![(root.to_owned(), metadata?)],
    };
    let mut found = Vec::new();
    let mut bytes = 0;
    while let Some((path, metadata)) = open.pop() {
        if metadata.is_dir() {
            for entry in fs::read_dir(&path)? {
                open.push(entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?);
            }
        } else if !metadata.is_file() && !metadata.is_symlink() {
            continue;
        }
        bytes += metadata.len();
        found.push((path, metadata));
        if bytes > MAX_BYTES || found.len() + open.len() > MAX_FILES {
            let cause = format!("it has more than {} GiB or {MAX_FILES} files", MAX_BYTES >> 30);
            return Err(io::Error::new(io::ErrorKind::FileTooLarge, cause));
        }
    }
    found.sort_by(|(one, _), (other, _)| one.cmp(other));
    Ok(found)
}
