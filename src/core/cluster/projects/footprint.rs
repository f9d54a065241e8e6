//! What a project has on a host. The managers keep it, so it is known while the host does not answer. The host has a copy.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::MoveMark;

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

/// What a run has expected of the containers that it has started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Starting {
    /// The id of their revision.
    pub revision: String,
    /// The TCP ports on which they must listen. Without any, each port will do.
    pub ports: BTreeSet<u16>,
}

const fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Footprint {
    /// Whether the project has neither containers nor data on the host.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty()
            && self.spares.is_empty()
            && self.data.is_empty()
            && self.volumes.is_empty()
            && self.moves.is_empty()
            && self.anonymous.is_empty()
    }

    /// Whether there is anything to remember of the host.
    pub fn is_worth_keeping(&self) -> bool {
        !self.is_empty() || !self.former.is_empty()
    }

    /// Whether a service of the project has used a volume on the host.
    pub fn has_volume(&self, volume: &str) -> bool {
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

    /// Records the anonymous volumes that containers mount. Of each of their services, they must be all that the host has.
    pub fn note_anonymous(&mut self, mounted: Vec<AnonymousVolume>) {
        self.anonymous
            .retain(|old| !mounted.iter().any(|it| it.service == old.service && it.path == old.path));
        self.anonymous.extend(mounted);
    }

    /// Marks the anonymous volumes without which the new containers of a service have succeeded.
    pub fn leave_anonymous(&mut self, service: &str, is_mounted: impl Fn(&str) -> bool) {
        for mut volume in std::mem::take(&mut self.anonymous) {
            volume.is_left |= volume.service == service && !is_mounted(&volume.name);
            self.anonymous.insert(volume);
        }
    }

    /// Whether a service has an anonymous volume here that it has not left, and that no move has marked.
    pub fn has_anonymous(&self, service: &str) -> bool {
        let mut own = self.anonymous.iter().filter(|it| it.service == service);
        own.any(|it| !it.is_left && self.mark_of_store(&it.name).is_none())
    }

    /// The service has left the host. Only the old copies of a move may count again.
    pub fn forget_anonymous(&mut self, service: &str) {
        let is_marked = |name: &str| self.moves.iter().any(|mark| mark.stores.contains(name));
        self.anonymous.retain(|it| it.service != service || is_marked(&it.name));
    }
}
