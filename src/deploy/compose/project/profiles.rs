//! What the services of inactive profiles write to. Once such a tool has run, that is data for the services that read it:
//! a web server must see the certificate that a tool renews.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use overlay_core::containers::own_data::is_of_system;
use serde_json::Value;

use super::mounts::resolve;
use super::{ComposeService, Project, Store};
use crate::compose::json::{entries, items, text};

impl Project {
    /// Whether the file has a service, also if its profile is not active.
    pub(crate) fn has_in_any_profile(&self, service: &str) -> bool {
        self.services.contains_key(service) || self.inactive.contains_key(service)
    }
}

/// Returns the stores that each inactive service writes to. `all` is Compose's unresolved output for all profiles.
pub(super) fn read(project: &Project, all: &Value) -> BTreeMap<String, BTreeSet<Store>> {
    let store = |mount: &Value| {
        let source = text(&mount["source"]);
        let path = resolve(&project.folder, Path::new(source));
        match text(&mount["type"]) {
            _ if mount["read_only"] == true || source.starts_with('~') => None,
            "volume" => Some(Store::Volume(all["volumes"][source]["name"].as_str()?.to_owned())),
            "bind" if !source.starts_with('/') || project.contains(&path) => Some(Store::Folder(path)),
            "bind" if !is_of_system(&path) => Some(Store::HostPath(path)),
            _ => None,
        }
    };
    let inactive =
        entries(&all["services"]).filter(|(name, _)| project.document["services"].get(name).is_none());
    inactive
        .map(|(name, it)| (name.clone(), items(&it["volumes"]).iter().filter_map(store).collect()))
        .collect()
}

/// The stores that are data only because of inactive services. A tool that mounts the whole project, or a directory around the
/// data of an active service, makes no data of all that is in it. A service on several hosts could not share the tool's files.
pub(super) fn read_by_active(
    project: &Project,
    active: &BTreeMap<String, ComposeService>,
) -> BTreeSet<Store> {
    let whole = Store::Folder(project.folder.clone());
    let mounts =
        || active.values().flat_map(|it| it.stores.iter().map(move |(store, writes)| (it, store, *writes)));
    let is_data = |root: &&Store| {
        let mut below = mounts().filter(|(_, store, _)| root.contains(store)).peekable();
        let has_file = active
            .values()
            .flat_map(|it| it.files.keys())
            .any(|file| root.contains(&Store::Folder(file.clone())));
        (below.peek().is_some() || has_file)
            && !root.contains(&whole)
            && !root.is_on_every_host()
            && !below.any(|(it, _, writes)| writes || it.deploy.is_spread())
    };
    project.inactive.values().flatten().filter(is_data).cloned().collect()
}
