//! What a service mounts. The project's files are copied to the hosts. What containers write is data, and stays on its host.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

use overlay_core::containers::own_data::is_of_system;
use serde_json::Value;

use super::{ComposeService, Project};
use crate::compose::json::{items, text};

/// Something that a host has for itself, so that its users must run there.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Store {
    /// A volume, by its name.
    Volume(String),
    /// A file or folder of the project that a container writes to, by its path on the user's machine.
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

/// Reads the mounts, devices, configs and secrets of a service. [`find_data`] completes them.
pub(super) fn read(project: &Project, service: &mut ComposeService, settings: &Value, unresolved: &Value) {
    for mount in items(&settings["volumes"]) {
        let (source, target, is_writable) =
            (text(&mount["source"]), text(&mount["target"]), mount["read_only"] != true);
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
                if is_relative || project.folder.parent().is_some() && path.starts_with(&project.folder) {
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
/// no store, because each host can have a copy.
pub(super) fn find_data(services: &mut BTreeMap<String, ComposeService>) {
    let stores = services.values().flat_map(|service| &service.stores);
    let written: BTreeSet<Store> =
        stores.filter(|(_, writes)| **writes).map(|(store, _)| store.clone()).collect();
    // The order has each path before those below it.
    let root_of = |store: &Store| {
        written.iter().find(|root| match (root, store) {
            (Store::Folder(root), Store::Folder(path)) => path.starts_with(root),
            (Store::HostPath(root), Store::HostPath(path)) => path.starts_with(root) && !is_of_system(path),
            _ => *root == store,
        })
    };
    for service in services.values_mut() {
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
        service.data = service.stores.keys().filter(|store| written.contains(store)).cloned().collect();
    }
}

/// The way from the project's folder to a path, such as `./data` or `../data`.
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
