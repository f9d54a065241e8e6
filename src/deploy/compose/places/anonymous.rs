//! In Docker, nothing but a container leads to an anonymous volume. So the footprint names these volumes before their containers
//! go, and new containers get them by their names.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::compose::json::{section, text};
use crate::compose::survey::is_anonymous;
use crate::compose::{ComposeContainer, Footprint, SurveyedHost};

/// An anonymous volume that a service has written to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AnonymousVolume {
    /// The service.
    pub service: String,
    /// Its path in the container.
    pub path: String,
    /// The name that Docker has made up.
    pub name: String,
    /// Whether a later release has succeeded without it. A rollback may need it again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_left: bool,
}

impl ComposeContainer {
    /// The anonymous volumes that it writes to. They include those of `volumes_from`.
    pub fn anonymous_volumes(&self) -> Vec<AnonymousVolume> {
        let mounts = self.written_mounts().filter(|it| !self.is_of_run() && is_anonymous(&it.name));
        let volumes = mounts.map(|mount| AnonymousVolume {
            service: self.service().to_owned(),
            path: mount.destination.clone(),
            name: mount.name.clone(),
            is_left: false,
        });
        volumes.collect()
    }
}

impl Footprint {
    /// Notes the anonymous volumes of containers. Of each of their services, they must be all that the host has.
    pub fn note_anonymous<'a>(&mut self, containers: impl IntoIterator<Item = &'a ComposeContainer>) {
        let mounted = Vec::from_iter(containers.into_iter().flat_map(ComposeContainer::anonymous_volumes));
        self.anonymous
            .retain(|old| !mounted.iter().any(|it| it.service == old.service && it.path == old.path));
        self.anonymous.extend(mounted);
    }

    /// These containers of a service have succeeded, so it no longer needs the volumes that they lack.
    pub(crate) fn leave_anonymous(&mut self, service: &str, containers: &[ComposeContainer]) {
        for mut volume in std::mem::take(&mut self.anonymous) {
            volume.is_left |=
                volume.service == service && !containers.iter().any(|it| it.mounts_volume(&volume.name));
            self.anonymous.insert(volume);
        }
    }

    /// Whether a service has an anonymous volume here that it has not left, and that no move has marked.
    pub(crate) fn has_anonymous(&self, service: &str) -> bool {
        let mut own = self.anonymous.iter().filter(|it| it.service == service);
        own.any(|it| !it.is_left && self.mark_of_store(&it.name).is_none())
    }

    /// The service has left the host. Only the old copies of a move may count again.
    pub(crate) fn forget_anonymous(&mut self, service: &str) {
        let is_marked = |name: &str| self.moves.iter().any(|mark| mark.stores.contains(name));
        self.anonymous.retain(|it| it.service != service || is_marked(&it.name));
    }
}

impl SurveyedHost {
    /// The anonymous volumes of the project, by its containers and by its footprint.
    pub(crate) fn anonymous_volumes(&self) -> BTreeSet<AnonymousVolume> {
        let mut footprint = Footprint { anonymous: self.footprint.anonymous.clone(), ..Footprint::default() };
        footprint.note_anonymous(self.containers());
        footprint.anonymous
    }
}

/// Makes a file of [`render`](crate::compose::render) into one whose container gets these volumes. `None` if the text is not such
/// a file.
pub fn with_volumes(rendered: &str, volumes: &[AnonymousVolume]) -> Option<String> {
    let mut document: Map<String, Value> = serde_json::from_str(rendered).ok()?;
    for AnonymousVolume { service, path, name, .. } in volumes {
        let target = path.replace('$', "$$");
        let settings = document.get_mut("services")?.get_mut(service)?.as_object_mut()?;
        let mounts = settings.entry("volumes").or_insert(json!([])).as_array_mut()?;
        mounts.retain(|mount| text(&mount["target"]).trim_end_matches('/') != target);
        mounts.push(json!({"type": "volume", "source": name, "target": target}));
        section(&mut document, "volumes").insert(name.clone(), json!({"name": name, "external": true}));
    }
    Some(Value::Object(document).to_string())
}
