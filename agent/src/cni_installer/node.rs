//! Reads and writes the files of a Kubernetes node.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use overlay_api::text::Hinted;
use overlay_core::config::SizeLimit;
use overlay_core::containers::cni_chain::{CONTAINERD_SETTINGS, CniDirectories, FILE, ForeignFile};

use crate::files;

pub(super) const DIRECTORY_HINT: &str =
    "mount the directories that containerd's settings `conf_dir` and `bin_dirs` name";

/// The depth of the deepest file that counts: `multus/results/FILE` in the cache.
const MAX_DEPTH: u8 = 3;

pub(super) fn names(dir: &Path) -> Result<BTreeSet<String>, Hinted> {
    let entries = fs::read_dir(dir).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.map_err(|error| unreadable(dir, &error))?;
    Ok(entries.iter().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// Reads a file. One that is missing is empty.
pub(super) fn read(path: &Path) -> Result<Vec<u8>, Hinted> {
    match files::read(path, SizeLimit::HOST_FILE) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        result => result.map_err(|error| unreadable(path, &error)),
    }
}

/// Reads all files below a directory, except the chain.
pub(super) fn foreign_files(dir: &Path) -> Vec<ForeignFile> {
    let (mut found, mut open) = (Vec::new(), vec![(dir.to_owned(), 0)]);
    while let Some((path, depth)) = open.pop() {
        if path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
            continue;
        }
        match names(&path) {
            Ok(names) if depth < MAX_DEPTH => {
                open.extend(names.iter().filter(|name| *name != FILE).map(|it| (path.join(it), depth + 1)));
            }
            Ok(_) => {}
            Err(_) => {
                let content = files::read(&path, SizeLimit::HOST_FILE).ok();
                found.push(ForeignFile { path, text: content.map(|it| String::from_utf8_lossy(&it).into()) });
            }
        }
    }
    found
}

/// Returns the directory in which containerd looks for plugins, if it is known to use `conf_dir` and not `bin_dir`. The installer has
/// them under other paths than the node, whose files are below `root`.
pub(super) fn other_bin_dir(root: &Path, conf_dir: &Path, bin_dir: &Path) -> Option<PathBuf> {
    let on_node = |path: &Path| root.join(path.strip_prefix("/").unwrap_or(path));
    let identity = |path: &Path| fs::metadata(path).ok().map(|dir| (dir.dev(), dir.ino()));
    CONTAINERD_SETTINGS.iter().find_map(|settings| {
        let text = String::from_utf8(read(&on_node(settings.as_ref())).ok()?).ok()?;
        let named = CniDirectories::from_settings(&text)?;
        let searched: Vec<_> =
            named.bin_dirs.iter().map(|dir| identity(&on_node(dir))).collect::<Option<_>>()?;
        let is_elsewhere = identity(&on_node(&named.conf_dir))? == identity(conf_dir)?
            && !searched.contains(&identity(bin_dir)?);
        named.bin_dirs.into_iter().next().filter(|_| is_elsewhere)
    })
}

pub(super) fn unreadable(path: &Path, error: &io::Error) -> Hinted {
    Hinted::new(format!("cannot read {}: {error}", path.display()), DIRECTORY_HINT)
}

/// Replaces a file atomically, so that containerd never finds a part of it.
pub(super) fn replace(path: &Path, mut content: impl Read, mode: u32) -> Result<()> {
    overlay_files::replace(path, mode, |file| io::copy(&mut content, file).map(drop))
        .with_context(|| format!("cannot write {}", path.display()))
}

pub(super) fn remove(path: &Path) -> Result<()> {
    overlay_files::remove(path).with_context(|| format!("cannot remove {}", path.display()))
}
