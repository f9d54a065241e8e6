//! What a service mounts. The project's files are copied to the hosts. What containers write is data, and stays on its host.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use overlay_core::containers::own_data::{OF_FILE_SERVERS, is_of_system};
use serde_json::Value;

use super::{ComposeService, Project};
use crate::compose::json::{items, text};
use crate::compose::survey::Presence;
use crate::compose::{ComposeError, HostSurvey, MoveMark, SurveyedHost};

/// The directories in which every host has files of its own.
const ON_EVERY_HOST: [&str; 12] = [
    "/",
    "/etc",
    "/home",
    "/root",
    "/tmp",
    "/usr",
    "/var",
    "/var/lib",
    "/var/lib/docker",
    "/var/lib/docker/containers",
    "/var/log",
    "/var/tmp",
];

/// Something that a host has for itself, so that its users must run there.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Store {
    /// A volume, by its name.
    Volume(String),
    /// A file or directory of the project that a container writes to, by its path on the user's machine.
    Folder(PathBuf),
    /// A path outside of the project.
    HostPath(PathBuf),
    /// A network that is not the cluster's.
    Network(String),
}

/// Where a bind mount comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// The host gets a copy of this path of the user's machine.
    Copy(PathBuf),
    /// This path of the user's machine is in a [`Store::Folder`].
    Data(PathBuf),
    Host(PathBuf),
}

impl Store {
    /// Whether it is the other store, or a path above it.
    pub(crate) fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Folder(root), Self::Folder(path)) => path.starts_with(root),
            (Self::HostPath(root), Self::HostPath(path)) => path.starts_with(root) && !is_of_system(path),
            _ => self == other,
        }
    }

    /// Whether it is a directory of the system, whose files do not show that a service has run on a host.
    pub(crate) fn is_on_every_host(&self) -> bool {
        matches!(self, Self::HostPath(path) if ON_EVERY_HOST.iter().any(|it| path == Path::new(it)))
    }
}

impl Project {
    /// The services with these names. The name `*` stands for all.
    ///
    /// # Errors
    /// A service is unknown.
    pub fn named_or_all(&self, names: &[String]) -> Result<BTreeSet<String>, ComposeError> {
        let mut found = BTreeSet::new();
        for name in names {
            match name.as_str() {
                "*" => found.extend(self.services.keys().cloned()),
                name => _ = found.insert(self.service(name)?.name.clone()),
            }
        }
        Ok(found)
    }

    /// The stores that services write to, once for each service that has them.
    pub(crate) fn data(&self) -> impl Iterator<Item = &Store> {
        self.services.values().flat_map(|service| &service.data)
    }

    /// The names of the volumes that services write to.
    pub fn data_volumes(&self) -> BTreeSet<&str> {
        self.data()
            .filter_map(|it| if let Store::Volume(name) = it { Some(name.as_str()) } else { None })
            .collect()
    }

    /// The paths of the user's machine that services write to, each with its name in the file.
    pub fn data_folders(&self) -> BTreeMap<&Path, String> {
        let folders = self.data().filter_map(|store| match store {
            Store::Folder(path) => Some((path.as_path(), self.describe(store))),
            _ => None,
        });
        folders.collect()
    }

    /// Where a host keeps one of [`Self::data_folders`].
    pub fn data_folder_on(&self, survey: &HostSurvey, origin: &Path) -> PathBuf {
        data_path(&survey.folder, &self.folder, origin)
    }

    /// The paths whose existence on a host matters. The host is asked about them once its directories are known.
    pub fn paths_to_check(&self, survey: &HostSurvey) -> BTreeSet<PathBuf> {
        let mut paths = BTreeSet::new();
        for store in self.services.values().flat_map(|service| service.stores.keys()) {
            match store {
                Store::Folder(path) => paths.extend([path.clone(), self.data_folder_on(survey, path)]),
                Store::HostPath(path) => _ = paths.insert(path.clone()),
                Store::Volume(_) | Store::Network(_) => {}
            }
        }
        for origin in self.data_folders().into_keys() {
            paths.extend(survey.former_folders.iter().map(|folder| self.path_from(folder, origin)));
        }
        paths
    }

    /// What a path of the user's machine would be if the project were in another directory.
    pub(crate) fn path_from(&self, folder: &Path, path: &Path) -> PathBuf {
        resolve(folder, &relative(&self.folder, path))
    }

    /// Whether an absolute path of the user's machine is in the project's directory.
    pub(super) fn contains(&self, path: &Path) -> bool {
        self.folder.parent().is_some() && path.starts_with(&self.folder)
    }

    /// Whether a store is a volume on a file server, which is the same on all hosts. Other drivers may well keep theirs on the host.
    pub(crate) fn is_remote(&self, store: &Store) -> bool {
        let Store::Volume(name) = store else { return false };
        let kind = text(&self.volume(name)["driver_opts"]["type"]);
        OF_FILE_SERVERS.contains(&kind)
    }

    /// Whether a store exists on a host, at the place where our containers mount it.
    pub(crate) fn is_on(&self, host: &SurveyedHost, store: &Store) -> bool {
        host.survey().is_some_and(|survey| match store {
            Store::Volume(name) => survey.volumes.contains(name),
            Store::Network(name) => survey.networks.contains(name),
            Store::Folder(path) => survey.presence(&self.data_folder_on(survey, path)) != Presence::Missing,
            Store::HostPath(path) => survey.presence(path) != Presence::Missing,
        })
    }

    /// The mark of a host's copy of the service's data, if that copy is old or incomplete. A copy that is gone bars nothing.
    pub fn mark_on<'h>(&self, host: &'h SurveyedHost, service: &ComposeService) -> Option<&'h MoveMark> {
        let is_unknown = host.survey().is_none();
        let mut stores = service.data.iter().filter(|store| is_unknown || self.is_on(host, store));
        stores.find_map(|store| host.footprint.mark_of_store(&self.describe(store))).or_else(|| {
            let has_containers = is_unknown || host.containers_of(&service.name).next().is_some();
            host.footprint.mark_of_service(&service.name).filter(|_| has_containers)
        })
    }
}

/// Reads the mounts, devices, configs and secrets of a service. [`find_data`] completes them.
pub(super) fn read(project: &Project, service: &mut ComposeService, settings: &Value, unresolved: &Value) {
    for mount in items(&settings["volumes"]) {
        let source = text(&mount["source"]);
        let target = text(&mount["target"]);
        let is_writable = mount["read_only"] != true;
        let store = match text(&mount["type"]) {
            "volume" if source.is_empty() => {
                service.anonymous_volume =
                    service.anonymous_volume.take().or(is_writable.then(|| target.to_owned()));
                continue;
            }
            "volume" => Store::Volume(text(&project.document["volumes"][source]["name"]).to_owned()),
            "bind" => {
                let written = items(&unresolved["volumes"]).iter().find(|it| it["target"] == target);
                let is_relative = written.is_some_and(|it| !text(&it["source"]).starts_with(['/', '~']));
                let path = PathBuf::from(source);
                if is_relative || project.contains(&path) {
                    service.binds.insert(target.to_owned(), Source::Copy(path.clone()));
                    Store::Folder(path)
                } else {
                    service.binds.insert(target.to_owned(), Source::Host(path.clone()));
                    Store::HostPath(path)
                }
            }
            _ => continue,
        };
        let holds_data = !matches!(&store, Store::HostPath(path) if is_of_system(path));
        *service.stores.entry(store).or_default() |= is_writable && holds_data;
    }
    let devices =
        items(&settings["devices"]).iter().map(|it| text(&it["source"])).filter(|it| it.starts_with('/'));
    service.stores.extend(devices.map(|device| (Store::HostPath(device.into()), false)));
    for kind in ["configs", "secrets"] {
        let definitions =
            items(&settings[kind]).iter().map(|it| &project.document[kind][text(&it["source"])]);
        service.files.extend(definitions.filter_map(|it| Some((PathBuf::from(it["file"].as_str()?), kind))));
    }
}

/// Makes one store of each path that a service writes to and all paths below it. A path of the project that nobody writes to is
/// no store, because each host can have a copy. `written` has the stores that other services than these write to.
pub(super) fn find_data(
    services: &mut BTreeMap<String, ComposeService>,
    mut written: BTreeSet<Store>,
    project: &Path,
) {
    let stores = services.values().flat_map(|service| &service.stores);
    written.extend(stores.filter(|(_, writes)| **writes).map(|(store, _)| store.clone()));
    // The order has each path before those below it.
    let root_of = |store: &Store| written.iter().find(|root| root.contains(store));
    for service in services.values_mut() {
        // A service that mounts the whole project does not make all its secrets data, and one on several hosts cannot share any.
        let can_share = !service.deploy.is_spread() && service.spares == 0;
        for path in Vec::from_iter(service.files.keys().cloned()) {
            let mut kinds = [
                (Store::Folder(path.clone()), Source::Data(path.clone())),
                (Store::HostPath(path.clone()), Source::Host(path.clone())),
            ]
            .into_iter();
            let Some((root, source)) = kinds.find_map(|(store, source)| Some((root_of(&store)?, source)))
            else {
                continue;
            };
            if can_share
                && !matches!(root, Store::Folder(root) | Store::HostPath(root) if project.starts_with(root))
                && !root.is_on_every_host()
            {
                service.stores.entry(root.clone()).or_default();
                service.files.remove(&path);
                service.shared_files.insert(path, source);
            } else if matches!(source, Source::Data(_)) {
                service.notes.push(format!(
                    "it gets your {}, without what containers write to it",
                    relative(project, &path).display()
                ));
            }
        }
        for (store, writes) in std::mem::take(&mut service.stores) {
            match root_of(&store) {
                Some(root) => *service.stores.entry(root.clone()).or_default() |= writes,
                None if matches!(store, Store::Folder(_)) => {}
                None => drop(service.stores.insert(store, false)),
            }
        }
        for source in service.binds.values_mut() {
            if let Source::Copy(path) = source
                && root_of(&Store::Folder(path.clone())).is_some()
            {
                *source = Source::Data(std::mem::take(path));
            }
        }
        for (target, source) in &service.binds {
            let Source::Copy(path) = source else { continue };
            if written.iter().any(|it| matches!(it, Store::Folder(root) if root.starts_with(path))) {
                service.notes.push(format!(
                    "{target} is a copy of your files, without what containers write below it; to read that, mount \
                     the written path itself"
                ));
            }
        }
        service.data = service.stores.keys().filter(|store| written.contains(store)).cloned().collect();
    }
}

/// Follows a path from a directory as Compose does, without a look at links.
pub fn resolve(folder: &Path, path: &Path) -> PathBuf {
    let mut found = folder.to_owned();
    for part in path.components() {
        match part {
            Component::ParentDir => _ = found.pop(),
            Component::CurDir => {}
            name => found.push(name),
        }
    }
    found
}

/// Returns a path relative to the project's directory, such as `./data` or `../data`.
pub(super) fn relative(project: &Path, path: &Path) -> PathBuf {
    let shared = project.components().zip(path.components()).take_while(|(one, other)| one == other).count();
    let ups = project.components().count() - shared;
    let start = if ups == 0 { vec![Component::CurDir] } else { vec![Component::ParentDir; ups] };
    start.into_iter().chain(path.components().skip(shared)).collect()
}

/// Where a host keeps the data at a path of the user's machine. It does not depend on where the user has the project.
pub(crate) fn data_path(on_host: &Path, project: &Path, path: &Path) -> PathBuf {
    let relative = relative(project, path);
    let (ups, names): (Vec<_>, Vec<_>) = relative
        .components()
        .filter(|it| *it != Component::CurDir)
        .partition(|it| *it == Component::ParentDir);
    let mut path =
        on_host.join(if ups.is_empty() { "data".to_owned() } else { format!("data-up{}", ups.len()) });
    path.extend(names);
    path
}
