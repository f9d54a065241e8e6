//! Removes the agent's files from the state directory, which others may use too. `packaging/debian/postrm` does the same.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use overlayd_cluster::store::is_own;

/// Removes the agent's files, and then the directory if it is empty. Returns what is left, or `None` if the agent has no
/// files there.
pub(super) fn remove(dir: &Path) -> Result<Option<Vec<PathBuf>>> {
    let list = || fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>();
    let mut paths = match list() {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        paths => paths.context("cannot read the directory")?,
    };
    paths.sort();
    let (own, mut left): (Vec<_>, Vec<_>) = paths.into_iter().partition(|path| is_own(path));
    if own.is_empty() {
        return Ok(None);
    }
    for file in own {
        let target = file.canonicalize().ok().filter(|_| file.is_symlink());
        fs::remove_file(&file).with_context(|| format!("removing {}", file.display()))?;
        left.extend(target);
    }
    // This fails for a symbolic link, and for a mount point, as in a container.
    if fs::remove_dir(dir).is_err_and(|error| error.kind() != ErrorKind::DirectoryNotEmpty) {
        left.push(dir.to_owned());
    }
    Ok(Some(left))
}
