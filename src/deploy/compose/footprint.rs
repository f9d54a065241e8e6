//! What a project has on a host. A label of the node keeps it, so it is known while the host does not answer. The host has a
//! [copy](super::HostRecord).

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::Labels;
use overlay_core::projects::{FOOTPRINT_PREFIX, stamped};
use serde::{Deserialize, Serialize};

use super::{AnonymousVolume, MoveMark};

/// What a project has on a host. It is recorded before the host changes, so it may name more than there is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Footprint {
    /// The services with containers.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub services: BTreeSet<String>,
    /// The services with a spare.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub spares: BTreeSet<String>,
    /// The services with data, and the names of their volumes and folders. Anonymous volumes have none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub data: BTreeMap<String, BTreeSet<String>>,
    /// Those of the volumes and folders that a run was about to make. If one of the others is missing, it has been lost.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub pending: BTreeSet<String>,
    /// The volumes that the services use, and that the file of the last `up` has declared as its own. An `overlayctl` of 0.2.0
    /// writes none.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes: BTreeSet<String>,
    /// The services whose containers have ended by themselves, with success.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub completed: BTreeSet<String>,
    /// The folder with the project's files. Version 0.3.0 has put it into the home of a user who was not root.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    /// The services whose containers `down` has removed from the host. They come back to it.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub former: BTreeSet<String>,
    /// The services whose new containers have not been seen to serve, so that the next run goes on waiting for them.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub starting: BTreeMap<String, Starting>,
    /// The copies of data on the host that are old or incomplete.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub moves: Vec<MoveMark>,
    /// For each old copy, when its containers had stopped: in seconds since the Unix epoch, by the host's own clock.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub stopped_at: BTreeMap<String, String>,
    /// The anonymous volumes of the services.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub anonymous: BTreeSet<AnonymousVolume>,
    /// The serial number of the project's history of releases on the host.
    #[serde(skip_serializing_if = "is_zero")]
    pub history: u64,
}

/// What a run has expected of the containers that it has started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Starting {
    /// Their revision.
    pub revision: String,
    /// The TCP ports on which they must listen. Without any, each port will do.
    pub ports: BTreeSet<u16>,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Footprint {
    /// The key of the label.
    pub fn key(project: &str) -> String {
        format!("{FOOTPRINT_PREFIX}{project}")
    }

    /// The projects that have a footprint in the labels of a node.
    pub fn projects(labels: &Labels) -> impl Iterator<Item = &str> {
        labels.keys().filter_map(|key| key.strip_prefix(FOOTPRINT_PREFIX))
    }

    /// Reads the footprint from the labels of a node.
    ///
    /// # Errors
    /// The label is damaged, or of a later version.
    pub fn read(project: &str, labels: &Labels) -> Result<Self, serde_json::Error> {
        labels.get(&Self::key(project)).map_or_else(|| Ok(Self::default()), |text| serde_json::from_str(text))
    }

    /// The same for a caller that never writes the footprint back. A label that cannot be read tells it nothing.
    pub fn of(project: &str, labels: &Labels) -> Self {
        Self::read(project, labels).unwrap_or_default()
    }

    /// The value of the label, unless there is nothing to remember of the host.
    pub fn label(&self) -> Option<String> {
        stamped(&serde_json::to_string(self).ok()?).filter(|_| !self.is_empty() || !self.former.is_empty())
    }

    /// Whether the project has neither containers nor data on the host.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty()
            && self.spares.is_empty()
            && self.data.is_empty()
            && self.volumes.is_empty()
            && self.moves.is_empty()
            && self.anonymous.is_empty()
    }

    /// Whether a service of the project has used a volume on the host.
    pub(super) fn has_volume(&self, volume: &str) -> bool {
        self.volumes.contains(volume) || self.data.values().any(|stores| stores.contains(volume))
    }

    /// The containers of a service are gone.
    pub fn remove_containers(&mut self, service: &str) {
        self.services.remove(service);
        self.completed.remove(service);
        self.starting.remove(service);
        if !self.has_anonymous(service) {
            self.data.retain(|name, stores| name != service || !stores.is_empty());
        }
    }

    /// A volume is gone.
    pub fn remove_volume(&mut self, volume: &str) {
        self.volumes.remove(volume);
        self.pending.remove(volume);
        self.stopped_at.remove(volume);
        self.unmark_store(volume);
        self.data.retain(|_, stores| !(stores.remove(volume) && stores.is_empty()));
    }
}
