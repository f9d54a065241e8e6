//! In Docker, nothing but a container leads to an anonymous volume. So the footprint names these volumes before their containers
//! go, and new containers get them by their names.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use crate::compose::json::{section, text};
use crate::compose::survey::is_anonymous;
use crate::compose::{AnonymousVolume, ComposeContainer, Footprint, Project, SurveyedHost};

impl ComposeContainer {
    /// The anonymous volumes of several containers.
    pub fn anonymous_volumes_of<'a>(containers: impl IntoIterator<Item = &'a Self>) -> Vec<AnonymousVolume> {
        containers.into_iter().flat_map(Self::anonymous_volumes).collect()
    }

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

impl SurveyedHost {
    /// The images of this host, each with a path at which its service could get an anonymous volume that it does not mount now.
    pub fn idle_volume_paths(&self, project: &Project) -> BTreeSet<(String, String)> {
        let volumes = self.anonymous_volumes();
        let mut paths = BTreeSet::new();
        for service in project.services.values() {
            let Some(image) = self.survey().and_then(|survey| survey.images.get(&service.image)) else {
                continue;
            };
            let mut targets = service.mount_targets();
            targets.extend(image.volumes().map(|path| path.trim_end_matches('/')));
            let is_idle = |volume: &&AnonymousVolume| {
                (volume.service == service.name || !project.has_in_any_profile(&volume.service))
                    && targets.contains(&volume.path.as_str())
                    && !self
                        .containers_of(&service.name)
                        .any(|container| container.mounts_volume(&volume.name))
            };
            paths.extend(
                volumes.iter().filter(is_idle).map(|volume| (service.image.clone(), volume.path.clone())),
            );
        }
        paths
    }

    /// The anonymous volumes of the project, by its containers and by its footprint.
    pub(crate) fn anonymous_volumes(&self) -> BTreeSet<AnonymousVolume> {
        let mut footprint = Footprint { anonymous: self.footprint.anonymous.clone(), ..Footprint::default() };
        footprint.note_anonymous(ComposeContainer::anonymous_volumes_of(self.containers()));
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
