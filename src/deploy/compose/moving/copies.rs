//! The volumes and directories that a move copies, and the checks of what both hosts have in them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use overlay_api::text::list;
use serde::Deserialize;

use super::placeholder::anonymous_volumes;
use super::{CopyState, MovePlan};
use crate::compose::project::data_path;
use crate::compose::survey::MountPoint;
use crate::compose::{
    AnonymousVolume, ComposeContainer, ComposeError, ComposeService, PROJECT_LABEL, Project, Store,
    SurveyedHost,
};
use crate::words::quoted;

/// A volume, directory or file that is copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataCopy {
    /// Its name in the footprints.
    pub name: String,
    /// Its name for the user.
    pub title: String,
    /// The name of the volume, or the absolute path, on the source.
    pub from: String,
    /// The name of the volume, or the absolute path, on the target.
    pub to: String,
    /// Whether the target has something of that name.
    pub is_on_target: bool,
    /// What an earlier move has left there, and this one deletes.
    pub leftover: Option<CopyState>,
    /// If that is an old copy or a rest of one, its entry of [`Footprint::stopped_at`](crate::compose::Footprint::stopped_at).
    pub old_since: Option<String>,
    /// Whether a service writes to it. Otherwise both copies stay valid.
    pub(super) is_data: bool,
}

/// What a host has in a [`DataCopy`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub struct CopyContent {
    /// The type of the file.
    pub kind: CopyKind,
    /// How much of the disk it takes.
    pub bytes: u64,
    /// Whether it has neither entries nor bytes.
    pub is_empty: bool,
}

/// The type of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyKind {
    /// A directory or a volume.
    #[default]
    Folder,
    /// A regular file.
    File,
    /// A socket, a pipe or a device.
    Other,
}

/// The file system of the target that gets a [`DataCopy`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct FreeSpace {
    /// The number of its device.
    pub device: u64,
    /// How much is free.
    pub bytes: u64,
}

impl DataCopy {
    /// Whether it is a volume, and no path.
    pub fn is_volume(&self) -> bool {
        !self.to.starts_with('/')
    }

    fn new(name: String, [from, to]: [String; 2], is_on_target: bool, target: &SurveyedHost) -> Self {
        let leftover =
            target.footprint.mark_of_store(&name).map(|mark| mark.state).filter(|state| match state {
                CopyState::Reserved => false,
                CopyState::Incomplete => true,
                CopyState::Old => is_on_target,
            });
        let old_since = leftover.and(target.footprint.stopped_at.get(&name).cloned());
        Self { title: name.clone(), name, from, to, is_on_target, leftover, old_since, is_data: true }
    }
}

/// What the source has of a group. `old` are the group's containers there.
pub(super) fn find(
    project: &Project,
    group: &[&ComposeService],
    old: &[ComposeContainer],
    anonymous: &BTreeSet<AnonymousVolume>,
    [source, target]: [&SurveyedHost; 2],
) -> Vec<DataCopy> {
    let Some(here) = source.survey() else { return Vec::new() };
    let Some(there) = target.survey() else { return Vec::new() };
    let stores = BTreeSet::from_iter(group.iter().flat_map(|service| service.stores.keys()));
    let text = |path: &Path| path.to_string_lossy().into_owned();
    let mut copies = Vec::new();
    for store in stores.into_iter().filter(|store| !project.is_remote(store)) {
        let name = project.describe(store);
        let is_data = group.iter().any(|it| it.data.contains(store));
        // A login that is not root's cannot see all paths that Docker mounts.
        let is_recorded = source.footprint.data.values().any(|stores| stores.contains(&name));
        let is_marked =
            target.footprint.mark_of_store(&name).is_some_and(|it| it.state != CopyState::Reserved);
        let is_seen =
            |path: &Path| there.paths.contains(path) || is_marked && there.hidden_paths.contains(path);
        let mut mounted = old.iter().flat_map(ComposeContainer::mounted_paths);
        let (places, is_on_target) = match store {
            Store::Volume(volume) if here.volumes.contains(volume) => {
                ([volume.clone(), volume.clone()], there.volumes.contains(volume))
            }
            Store::Folder(origin) => {
                let [own, to] = [here, there].map(|it| data_path(&it.folder, &project.folder, origin));
                let is_there =
                    here.paths.contains(&own) || is_recorded || mounted.any(|it| it.starts_with(&own));
                let Some(from) = is_there.then_some(&own).or(here.paths.get(origin)) else { continue };
                ([text(from), text(&to)], is_seen(&to))
            }
            Store::HostPath(path)
                if is_data
                    && (here.paths.contains(path)
                        || is_recorded
                        || mounted.any(|it| it.starts_with(path))) =>
            {
                ([text(path), text(path)], is_seen(path))
            }
            _ => continue,
        };
        // The target's own copy of a volume that nobody writes to is as good as the source's.
        if is_data || !is_on_target || target.footprint.mark_of_store(&name).is_some() {
            copies.push(DataCopy { is_data, ..DataCopy::new(name, places, is_on_target, target) });
        }
    }
    let mounted =
        old.iter().flat_map(|it| anonymous_volumes(it).map(|(volume, path)| (it.name(), volume, path)));
    let recorded = anonymous.iter().filter(|it| here.volumes.contains(&it.name));
    for (owner, volume, path) in mounted.chain(recorded.map(|it| (&*it.service, &*it.name, &*it.path))) {
        if copies.iter().all(|copy| copy.name != volume) {
            let places = [volume.to_owned(), volume.to_owned()];
            let copy = DataCopy::new(volume.to_owned(), places, there.volumes.contains(volume), target);
            copies.push(DataCopy { title: format!("the volume of {owner} at {path}"), ..copy });
        }
    }
    copies
}

impl MovePlan {
    /// Checks that all can be copied, that the target has nothing of its own in those places, and that it has room. The slices
    /// have an item for each of the copies.
    ///
    /// # Errors
    /// One of these does not hold.
    pub fn check_contents(
        &self,
        on_source: &[CopyContent],
        on_target: &[Option<CopyContent>],
        free: &[FreeSpace],
    ) -> Result<(), ComposeError> {
        let [source, target] = self.names();
        // For each device: what the copies need, and what it can give.
        let mut devices: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
        for (((copy, ours), theirs), free) in self.copies.iter().zip(on_source).zip(on_target).zip(free) {
            if ours.kind == CopyKind::Other {
                let cause = format!("{} on {source} is neither a directory nor a file", copy.title);
                return Err(self.refusal(cause, format!("mount it with `:ro`, and provide it on {target}")));
            }
            if theirs.is_some_and(|it| it.kind != ours.kind || !it.is_empty && copy.leftover.is_none()) {
                return Err(self.occupied(copy));
            }
            let (needed, available) = devices.entry(free.device).or_insert((0, free.bytes));
            *needed += ours.bytes;
            *available += theirs.map_or(0, |it| it.bytes);
        }
        let Some((needed, available)) = devices.values().find(|(needed, available)| needed > available)
        else {
            return Ok(());
        };
        let cause = format!(
            "its data needs {} MB on a disk of {target} that has room for {} MB",
            needed.div_ceil(1_000_000),
            available / 1_000_000
        );
        Err(self.refusal(cause, format!("make room on {target}, or choose another node")))
    }

    /// Checks that deleting a leftover with content loses nothing. `newer` names its files that were written after
    /// [`DataCopy::old_since`], which no other copy has.
    ///
    /// # Errors
    /// It has such files, or that is unknown.
    pub fn check_old_copy(&self, copy: &DataCopy, newer: &[&str]) -> Result<(), ComposeError> {
        let [_, target] = self.names();
        let fault = match copy.old_since {
            None if copy.leftover == Some(CopyState::Old) => {
                "may have been written to, since version 0.3.0 has not recorded when it moved".to_owned()
            }
            _ if newer.is_empty() => return Ok(()),
            _ => format!("has files that were written after it moved, such as {}", list(newer, usize::MAX)),
        };
        let place = quoted(&copy.to);
        let hint = match copy.is_volume() {
            true => format!(
                "on {target}, copy what you need out of the volume, and then run `docker volume rm {place}`"
            ),
            false => format!(
                "set it aside with `mv -T {place} {place}.old` on {target}, and take from there what you need"
            ),
        };
        let cause = format!("the old copy of {} on {target} {fault}", copy.title);
        Err(self.refusal(cause, format!("{hint}; then run this again")))
    }

    /// The error for a place of the target that has content which no move has put there.
    pub fn occupied(&self, copy: &DataCopy) -> ComposeError {
        let [_, target] = self.names();
        let place = &copy.to;
        let hint = match copy.is_volume() {
            true => format!("look at it, and if nobody needs it, run `docker volume rm {place}` on {target}"),
            false => format!("rename {place} on {target}, or choose another node"),
        };
        self.refusal(format!("{target} has {} already, and a move never overwrites data", copy.title), hint)
    }

    /// Checks that no other container would stay on the source's copy, or uses its place on the target. `containers` are all
    /// that `host` has. `real_paths` has the path of each copy there, without links.
    ///
    /// # Errors
    /// There is such a container.
    pub fn check_users(
        &self,
        host: usize,
        containers: &[ComposeContainer],
        real_paths: &[String],
    ) -> Result<(), ComposeError> {
        let is_source = host == self.source;
        let is_other = |container: &&ComposeContainer| {
            (container.is_up() || is_source && container.may_run())
                && container.label(Self::HELPER_LABEL).is_empty()
                && self.old.iter().all(|old| old.id != container.id)
        };
        for (copy, real) in self.copies.iter().zip(real_paths).filter(|(copy, _)| copy.is_data || !is_source)
        {
            let place = if is_source { &copy.from } else { &copy.to };
            let real_paths = self.after.hosts[host].survey().map(|it| &it.real_paths);
            let is_in_place = |mount: &&MountPoint| {
                let path = real_paths.and_then(|it| it.get(&mount.source)).unwrap_or(&mount.source);
                mount.name == *place
                    || [place, real].iter().any(|it| it.starts_with('/') && path.starts_with(it))
            };
            for user in containers.iter().filter(is_other) {
                // A service of the file that reads the path on every host finds it on the target, too.
                let follows = user.label(PROJECT_LABEL) == self.project.name
                    && self.project.services.get(user.service()).is_some_and(|it| it.deploy.is_spread());
                let verb = match user.mounts.iter().filter(is_in_place).map(|it| it.is_writable).max() {
                    Some(true) if is_source => "can write to",
                    Some(_) if !(is_source && follows) => "uses",
                    _ => continue,
                };
                let host = self.after.hosts[host].name();
                let cause = format!(
                    "the container {} on {host} {verb} {}, and is no part of the move",
                    user.name(),
                    copy.title
                );
                let hint = format!(
                    "run {} first; if it needs the data, start it on {} afterwards",
                    user.removal_command(host),
                    self.names()[1]
                );
                return Err(self.refusal(cause, hint));
            }
        }
        Ok(())
    }
}
