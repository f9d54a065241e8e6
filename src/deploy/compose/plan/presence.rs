//! Tells what one host has of a volume or directory, and what the cluster remembers of it there.

use std::path::{Path, PathBuf};

use super::Planner;
use crate::compose::project::{Source, data_path};
use crate::compose::survey::{MountPoint, Presence};
use crate::compose::{ComposeContainer, ComposeService, CopyState, MoveMark, Store, SurveyedHost};

impl<'a> Planner<'a> {
    /// The stores with data of a service of which each host has its own.
    pub(super) fn local_data(self, service: &'a ComposeService) -> impl Iterator<Item = &'a Store> {
        service.data.iter().filter(move |store| !self.project.is_remote(store))
    }

    /// Whether a store exists on a host, at the place where our containers mount it.
    pub(super) fn has(self, host: &SurveyedHost, store: &Store) -> bool {
        self.project.is_on(host, store)
    }

    /// What a container on this host would find in a store. A directory that the host lacks becomes a link to that of plain Compose.
    pub(super) fn presence(self, host: &SurveyedHost, store: &Store) -> Presence {
        let Some(survey) = host.survey() else { return Presence::Missing };
        match store {
            Store::Volume(name) if survey.empty_volumes.contains(name) => Presence::Empty,
            Store::Volume(_) | Store::Network(_) if self.has(host, store) => Presence::Content,
            Store::Volume(_) | Store::Network(_) => Presence::Missing,
            Store::HostPath(path) => survey.presence(path),
            Store::Folder(origin) => {
                match survey.presence(&data_path(&survey.folder, &self.project.folder, origin)) {
                    Presence::Missing if self.mounted(host, origin).is_some() => Presence::Content,
                    Presence::Missing => survey.presence(origin),
                    found => found,
                }
            }
        }
    }

    /// Whether a host has files in a store. Files in a directory that every host has, such as `/var/log`, say nothing.
    pub(super) fn has_content(self, host: &SurveyedHost, store: &Store) -> bool {
        !store.is_on_every_host() && self.presence(host, store) == Presence::Content
    }

    /// Whether all that a host has of a store is the user's own files, which any other host gets a copy of.
    pub(super) fn is_seed(self, host: &SurveyedHost, store: &Store) -> bool {
        matches!(store, Store::Folder(origin) if self.mounted(host, origin).is_none())
            && host.survey().is_some_and(|survey| survey.is_local)
            && !self.has(host, store)
    }

    /// Whether the cluster remembers that a store, or a directory around it, has been used on a host.
    pub(super) fn is_recorded(self, host: &SurveyedHost, store: &Store) -> bool {
        let name = self.project.describe(store);
        host.footprint.data.values().flatten().any(|recorded| Path::new(&name).starts_with(recorded))
    }

    /// Whether a host that answers lacks a store that it has had.
    pub(super) fn has_lost(self, host: &SurveyedHost, store: &Store) -> bool {
        let name = self.project.describe(store);
        host.survey().is_some()
            && !self.has(host, store)
            && !host.footprint.pending.contains(&name)
            && host.footprint.data.values().any(|stores| stores.contains(&name))
    }

    /// The mark of a move that has left a host's copy of a store old or incomplete, with the name of its project. That may be
    /// another project, or it may have had a path above or below this one.
    pub(super) fn moved_away(self, host: &'a SurveyedHost, store: &Store) -> Option<(&'a str, &'a MoveMark)> {
        let name = self.project.describe(store);
        let overlaps = |it: &String| Path::new(it).starts_with(&name) || Path::new(&name).starts_with(it);
        let others = host.record.other_moves.iter().filter(|_| !matches!(store, Store::Folder(_)));
        let projects = others.chain([(&self.project.name, &host.footprint.moves)]);
        let mut marks = projects.flat_map(|(project, marks)| marks.iter().map(|it| (project.as_str(), it)));
        marks
            .find(|(_, mark)| mark.state != CopyState::Reserved && mark.stores.iter().any(overlaps))
            .filter(|_| !store.is_on_every_host() && self.has(host, store))
    }

    /// Whether a container of the project mounts a store on a host.
    pub(super) fn is_in_use(self, host: &SurveyedHost, store: &Store) -> bool {
        let Some(survey) = host.survey() else { return false };
        let mounts = |root: &Path| {
            survey.containers.iter().flat_map(|it| it.mounted_paths()).any(|path| path.starts_with(root))
        };
        match store {
            Store::Volume(name) => survey.containers.iter().any(|it| it.mounts_volume(name)),
            Store::HostPath(path) => mounts(path),
            Store::Folder(origin) if self.has(host, store) => {
                mounts(&data_path(&survey.folder, &self.project.folder, origin))
            }
            Store::Folder(origin) => self.mounted(host, origin).is_some(),
            Store::Network(_) => false,
        }
    }

    /// Where the containers of a host have a directory of the project, outside of our own directory. Plain Compose has used the paths of
    /// the machine that it ran on. Any container tells, also one that only reads the directory or a part of it.
    pub(super) fn mounted(self, host: &SurveyedHost, root: &Path) -> Option<PathBuf> {
        let survey = host.survey()?;
        let mut found = Vec::new();
        for container in &survey.containers {
            let is_outside = |it: &&MountPoint| it.kind == "bind" && !it.source.starts_with(&survey.folder);
            let binds = || container.mounts.iter().filter(is_outside);
            for mount in binds().filter(|it| it.is_writable || container.revision().is_empty()) {
                let rank = if mount.is_writable { 0 } else { 1 };
                found.extend(self.root_behind(container, mount, root).map(|path| (rank, path)));
            }
            let beside_file = container.plain_folder().map(|folder| self.project.path_from(folder, root));
            let beside_file = beside_file.filter(|path| {
                survey.presence(path) == Presence::Content || binds().any(|it| it.source.starts_with(path))
            });
            found.extend(beside_file.map(|path| (2, path)));
        }
        found.into_iter().min().map(|(_, path)| path)
    }

    /// The host's path for `root`, if the file mounts that, or a path below it, where the container has this mount.
    fn root_behind(self, container: &ComposeContainer, mount: &MountPoint, root: &Path) -> Option<PathBuf> {
        let service = self.project.services.get(container.service())?;
        let Source::Data(path) = service.binds.get(&mount.destination)? else { return None };
        let below = path.strip_prefix(root).ok().filter(|below| mount.source.ends_with(below))?;
        mount.source.ancestors().nth(below.components().count()).map(Path::to_owned)
    }

    /// The other paths of a host that may have the data of a directory: those in the directories in which plain Compose may have run.
    pub(super) fn other_places(self, host: &SurveyedHost, store: &Store) -> Vec<(PathBuf, Presence)> {
        let Some(survey) = host.survey() else { return Vec::new() };
        let Store::Folder(origin) = store else { return Vec::new() };
        let mut paths =
            Vec::from_iter(survey.former_folders.iter().map(|it| self.project.path_from(it, origin)));
        paths.retain(|path| path != origin);
        if self.has(host, store) && !survey.is_local && self.presence(host, store) == Presence::Empty {
            paths.push(origin.clone());
        }
        let found = paths.into_iter().map(|path| (survey.presence(&path), path));
        let found = found.filter(|(presence, _)| matches!(presence, Presence::Content | Presence::Hidden));
        found.map(|(presence, path)| (path, presence)).collect()
    }
}
