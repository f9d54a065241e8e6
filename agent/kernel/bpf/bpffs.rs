//! Prepares the bpffs for pins, and removes pins.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sys::statfs::{BPF_FS_MAGIC, statfs};
use overlay_abi::stage::STAGES;
use overlay_abi::{ABI_VERSION, map};
use overlay_api::text::Hinted;
use tracing::warn;

use super::links::remove_filters;
use super::{ALL_PROGRAMS, pins, program_name};

/// The directory of the links' pins.
pub(super) const LINKS: &str = "links";
/// The directory of the maps' pins, in that of a version.
pub(super) const MAPS: &str = "maps";
/// The directory of [`Staging`].
const STAGING: &str = "overlayd-staging";

/// Maps that are set aside get a version from this one on. So every release removes them once it has replaced their programs.
pub(super) const SET_ASIDE: u32 = 1000;

/// Returns the directory name for the pinned maps of one ABI version.
pub(super) fn version_dir(abi: u32) -> String {
    format!("v{abi}")
}

/// Returns the directory of one version's pinned maps.
pub(super) fn map_pins(dir: &Path, abi: u32) -> PathBuf {
    dir.join(version_dir(abi)).join(MAPS)
}

/// Gives this version's maps a version that no agent has, and returns it.
pub(super) fn set_aside(dir: &Path) -> Result<u32> {
    let folder = |abi| dir.join(version_dir(abi));
    let aside = (SET_ASIDE..u32::MAX).find(|aside| !folder(*aside).exists()).context("no name is free")?;
    let own = folder(ABI_VERSION);
    fs::rename(&own, folder(aside)).with_context(|| format!("moving {}", own.display()))?;
    Ok(aside)
}

/// A directory for pins that are needed only for a moment. It is removed with this value.
pub(super) struct Staging(PathBuf);

impl Staging {
    pub(super) fn new(dir: &Path) -> Result<Self> {
        let path = dir.join(STAGING);
        // An agent may have been killed.
        drop(Self(path.clone()));
        fs::create_dir_all(&path).with_context(|| format!("creating {}", path.display()))?;
        Ok(Self(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        match fs::remove_dir_all(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                warn!(%error, folder = %self.0.display(), "cannot remove pins");
            }
            _ => {}
        }
    }
}

/// Ensures that `dir` is a directory on a bpffs. If it is on another file system, a bpffs is mounted on it. Below
/// `/sys`, where no directories can be created, the bpffs is mounted on its parent.
///
/// # Errors
/// The directory cannot be created, or the bpffs cannot be mounted.
pub fn ensure_bpffs(dir: &Path) -> Result<()> {
    if fs::create_dir_all(dir).is_err() {
        let parent = dir.parent().with_context(|| format!("{} has no parent directory", dir.display()))?;
        mount_bpffs(parent)?;
        fs::create_dir_all(dir).with_context(|| format!("creating {}", dir.display()))?;
    }
    let kind = statfs(dir)
        .with_context(|| format!("reading the file system of {}", dir.display()))?
        .filesystem_type();
    if kind == BPF_FS_MAGIC { Ok(()) } else { mount_bpffs(dir) }
}

fn mount_bpffs(on: &Path) -> Result<()> {
    mount(Some("bpf"), on, Some("bpf"), MsFlags::empty(), None::<&str>).with_context(|| {
        Hinted::new(format!("mounting a bpffs on {}", on.display()), "the agent needs CAP_SYS_ADMIN")
    })
}

/// Detaches all programs and removes the agent's pins below `dir`, which stops the data path. Links are removed before
/// the maps that their programs use. Returns the files of others, which stay. Without any, `dir` is removed too, unless
/// it is a mount point or a symbolic link.
///
/// # Errors
/// The error names the first pin that cannot be removed.
pub fn remove(dir: &Path) -> Result<Vec<PathBuf>> {
    remove_filters()?;
    match statfs(dir) {
        Ok(found) if found.filesystem_type() == BPF_FS_MAGIC && dir.is_dir() => {}
        Ok(_) => return Ok(vec![dir.to_owned()]),
        Err(Errno::ENOENT | Errno::ENOTDIR) => return Ok(Vec::new()),
        Err(error) => return Err(error).with_context(|| format!("reading {}", dir.display())),
    }
    drop(Staging(dir.join(STAGING)));
    let links = dir.join(LINKS);
    let mut left = if is_folder(&links) { remove_pins(&links, is_link)? } else { Vec::new() };
    stage_pins(dir)?.iter().try_for_each(|pin| pins::unpin(pin))?;
    for (name, path) in entries(dir)? {
        left.extend(match abi_of(&name) {
            Some(abi) => remove_version(dir, abi)?,
            None if name == LINKS && is_folder(&path) => continue,
            None => vec![path],
        });
    }
    remove_if_empty(dir)?;
    Ok(left)
}

/// Removes the pinned maps of all other ABI versions below `dir`, and returns the names of their directories.
pub(super) fn remove_other_versions(dir: &Path) -> Result<Vec<String>> {
    let mut removed = Vec::new();
    for other in versions(dir)? {
        if other != ABI_VERSION && remove_version(dir, other)?.is_empty() {
            removed.push(version_dir(other));
        }
    }
    Ok(removed)
}

/// Returns the versions that have a directory below `dir`.
pub(super) fn versions(dir: &Path) -> Result<Vec<u32>> {
    Ok(entries(dir)?.keys().filter_map(|name| abi_of(name)).collect())
}

/// Returns the pins of the [stages](super::stages) of all builds.
pub(super) fn stage_pins(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let folders = versions(dir)?.into_iter().filter(|abi| is_folder(&dir.join(version_dir(*abi))));
    for maps in folders.map(|abi| map_pins(dir, abi)).filter(|maps| is_folder(maps)) {
        found
            .extend(entries(&maps)?.into_iter().filter_map(|(name, pin)| is_of_stages(&name).then_some(pin)));
    }
    Ok(found)
}

fn is_of_stages(pin: &str) -> bool {
    pin.rsplit_once('_').is_some_and(|(name, id)| name == STAGES && id.parse::<u32>().is_ok())
}

fn abi_of(folder: &str) -> Option<u32> {
    folder.strip_prefix('v')?.parse().ok().filter(|abi| version_dir(*abi) == folder)
}

fn is_link(pin: &str) -> bool {
    let mut programs = ALL_PROGRAMS.map(program_name).into_iter();
    pin.split_once(':').is_some_and(|(program, _)| programs.any(|known| known == program))
}

/// Removes the directory of one ABI version but for its stages, and returns what is left of it.
pub(super) fn remove_version(dir: &Path, abi: u32) -> Result<Vec<PathBuf>> {
    let (folder, maps) = (&dir.join(version_dir(abi)), map_pins(dir, abi));
    if !is_folder(folder) || !is_folder(&maps) {
        return Ok(vec![folder.clone()]);
    }
    // Another release has maps that this one does not know. All releases have these two, and use capital letters.
    let is_other_release =
        abi != ABI_VERSION && [map::FDB, map::VTEPS].iter().all(|name| maps.join(name).exists());
    let is_capitals = |name: &str| name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'));
    let mut left = remove_pins(&maps, |name| {
        map::ALL.contains(&name) || is_other_release && is_capitals(name) && !is_of_stages(name)
    })?;
    left.extend(entries(folder)?.into_values().filter(|path| *path != maps));
    remove_if_empty(folder)?;
    Ok(left)
}

/// Removes a directory with the agent's pins, and returns what is left in it.
fn remove_pins(folder: &Path, is_own: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>> {
    let mut left = Vec::new();
    for (name, path) in entries(folder)? {
        if is_own(&name) && path.symlink_metadata().is_ok_and(|pin| pin.is_file()) {
            fs::remove_file(&path).with_context(|| format!("removing {}", path.display()))?;
        } else {
            left.push(path);
        }
    }
    remove_if_empty(folder)?;
    Ok(left)
}

/// Lists a directory by name. Names with a dot are left out: on a bpffs, only the kernel's own files have one.
fn entries(folder: &Path) -> Result<BTreeMap<String, PathBuf>> {
    let entries = fs::read_dir(folder).and_then(Iterator::collect::<io::Result<Vec<_>>>);
    let entries = entries.with_context(|| format!("reading {}", folder.display()))?;
    let named = entries.iter().map(|entry| (entry.file_name().to_string_lossy().into_owned(), entry.path()));
    Ok(named.filter(|(name, _)| !name.contains('.')).collect())
}

fn is_folder(path: &Path) -> bool {
    path.is_dir() && !path.is_symlink()
}

fn remove_if_empty(folder: &Path) -> Result<()> {
    use io::ErrorKind::{DirectoryNotEmpty, NotADirectory, ResourceBusy};
    match fs::remove_dir(folder) {
        Err(error) if matches!(error.kind(), DirectoryNotEmpty | NotADirectory | ResourceBusy) => Ok(()),
        result => result.with_context(|| format!("removing {}", folder.display())),
    }
}
