//! The marks by which the cluster knows that a host's copy of some data must not be used. They are part of the host's footprint,
//! so they hold while any host is off, and after `compose down`.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Footprint;

/// A copy that `compose move` is making, or has left behind. No container may start on it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveMark {
    /// What the copy is.
    pub state: CopyState,
    /// The name of the node that an old copy has moved to, or that any other comes from.
    pub peer: String,
    /// The services that move. Their containers on this host are leftovers.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub services: BTreeSet<String>,
    /// The names of the volumes and folders, as in [`Footprint::data`], and those of anonymous volumes.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub stores: BTreeSet<String>,
    /// The services that ran before the move. A second attempt finds them stopped, and must still start them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub running: BTreeSet<String>,
}

/// Why a copy must not be used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum CopyState {
    /// The volumes and folders are being created. If they have any content, it is somebody else's.
    Reserved,
    /// They were empty, so all that they have is from a copy that has not ended.
    Incomplete,
    /// The data has moved on.
    Old,
}

impl MoveMark {
    /// Names the copy on `host` for an error.
    pub fn cause(&self, host: &str) -> String {
        match self.state {
            CopyState::Old => {
                format!("{host} has only the old copy of its data, which has moved to {}", self.peer)
            }
            _ => format!("its move from {} to {host} has not ended", self.peer),
        }
    }

    /// What the user can do if `service` has no other data than the copy on `host`, or must run there.
    pub fn hint(&self, service: &str, host: &str) -> String {
        let peer = &self.peer;
        match self.state {
            CopyState::Old => format!(
                "let it run on {peer}, where `overlayctl compose move {service} {peer}` ends an interrupted move. \
                 `overlayctl compose move {service} {host} --replace-old-copy` brings the data back; if that is lost, \
                 --use-old-copy goes back to the old one"
            ),
            _ => format!("run `overlayctl compose move {service} {host}` again"),
        }
    }
}

impl Footprint {
    /// The mark of a volume or folder, if the host's copy must not be used.
    pub fn mark_of_store(&self, store: &str) -> Option<&MoveMark> {
        self.moves.iter().find(|mark| mark.stores.contains(store))
    }

    /// The mark of a service, if its containers on the host must not start.
    pub fn mark_of_service(&self, service: &str) -> Option<&MoveMark> {
        self.moves.iter().find(|mark| mark.services.contains(service))
    }

    /// Takes a service out of the marks.
    pub fn unmark_service(&mut self, service: &str) {
        self.unmark(|mark| mark.services.remove(service));
    }

    /// Takes a volume or folder out of the marks, because the marked copy is gone.
    pub fn unmark_store(&mut self, store: &str) {
        self.unmark(|mark| mark.stores.remove(store));
    }

    fn unmark(&mut self, remove: impl Fn(&mut MoveMark) -> bool) {
        self.moves.retain_mut(|mark| !(remove(mark) && mark.services.is_empty() && mark.stores.is_empty()));
    }
}
