//! Compares the volumes that the hosts have with the file. Docker cannot change a volume, and mounts it as it is.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::text::list;
use serde::Deserialize;
use serde_json::Value;

use super::{Planner, ServicePlan};
use crate::compose::json::{entries, text};
use crate::compose::project::Store;
use crate::compose::{ComposeError, PROJECT_LABEL, Project};

/// Where a volume keeps its data, as `docker volume inspect` tells it.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VolumeDriver {
    driver: String,
    options: Option<BTreeMap<String, String>>,
    labels: Option<BTreeMap<String, String>>,
}

impl VolumeDriver {
    /// The keys in which a definition differs. Their values may be passwords.
    fn differences(&self, project: &str, definition: &Value) -> Vec<String> {
        let wanted =
            BTreeMap::from_iter(entries(&definition["driver_opts"]).map(|(key, it)| (key, text(it))));
        let driver = definition["driver"].as_str().unwrap_or("local");
        let is_own = self.labels.iter().any(|it| it.get(PROJECT_LABEL).is_some_and(|it| it == project));
        // A plain definition asks nothing of a volume that somebody else has made.
        if !is_own && driver == "local" && wanted.is_empty() {
            return Vec::new();
        }
        if driver.trim_end_matches(":latest") != self.driver.trim_end_matches(":latest") {
            return vec!["driver".to_owned()];
        }
        let present = BTreeMap::from_iter(self.options.iter().flatten().map(|(key, it)| (key, it.as_str())));
        let keys = BTreeSet::from_iter(wanted.keys().chain(present.keys()));
        let different = keys.into_iter().filter(|key| wanted.get(*key) != present.get(*key));
        different.map(|key| format!("driver_opts.{key}")).collect()
    }
}

impl Project {
    /// The key and the name of each volume that is not external.
    pub fn defined_volumes(&self) -> impl Iterator<Item = (&str, &str)> {
        let defined = entries(&self.document["volumes"]).filter(|(_, it)| it["external"] != true);
        defined.map(|(key, definition)| (key.as_str(), text(&definition["name"])))
    }
}

impl Planner<'_> {
    /// Refuses to start a container on a volume that is not the one which the file describes. Containers that stay get a note.
    pub(super) fn check_volumes(self, plan: &mut ServicePlan<'_>) -> Result<(), ComposeError> {
        let service = plan.service;
        let is_mounted = |name: &str| service.stores.contains_key(&Store::Volume(name.to_owned()));
        for (key, name) in self.project.defined_volumes().filter(|(_, name)| is_mounted(name)) {
            for (index, on_host) in plan.hosts.iter().filter(|(_, it)| it.count > 0) {
                let host = &self.cluster.hosts[*index];
                let Some(present) = host.survey().and_then(|it| it.volume_drivers.get(name)) else {
                    continue;
                };
                let keys = present.differences(&self.project.name, self.project.volume(name));
                if keys.is_empty() {
                    continue;
                }
                let host = host.name();
                let cause = format!(
                    "{name} on {host} differs from the file in {}, and Docker cannot change a volume",
                    list(&keys, 5)
                );
                if on_host.starts() && !self.options.is_rollback {
                    let hint = format!(
                        "write the settings that `docker volume inspect {name}` shows on {host}. To use the new ones, give \
                         the volume another `name`; no data is copied to it, and {name} stays"
                    );
                    return Err(ComposeError::new("volumes", key, "", cause, hint));
                }
                plan.notes.push(cause);
            }
        }
        Ok(())
    }
}
