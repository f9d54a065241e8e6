//! Keeps the [quarantine](overlay_core::containers::quarantine) of addresses on the disk.

use std::sync::Arc;

use overlay_core::cluster::shared::SharedMap;
use overlay_core::containers::quarantine::{Address, Quarantine, StoredQuarantine};
use overlayd_cluster::store::{Edit, Key, Store};
use parking_lot::Mutex;
use serde::Serialize;
use tracing::warn;

/// The quarantine, with the store that has a copy. It outlasts a membership, because a host may join again under its former address.
pub(crate) struct QuarantineStore {
    pub(crate) current: Arc<Mutex<Quarantine>>,
    store: Store,
    saved: Saved,
}

/// What the store has of the quarantine.
enum Saved {
    Unknown,
    Known(StoredQuarantine),
    /// The last write has failed.
    Outdated,
}

impl QuarantineStore {
    /// Continues with the quarantine that an earlier run has left.
    pub(super) fn load(store: Store) -> Self {
        let stored = store.get::<StoredQuarantine>(Key::Quarantine).unwrap_or_else(|error| {
            warn!(%error, "the quarantine of addresses is lost");
            None
        });
        Self {
            current: Arc::new(Mutex::new(stored.unwrap_or_default().into())),
            store,
            saved: Saved::Unknown,
        }
    }

    /// Call this before other nodes hear of a new endpoint.
    pub(super) fn save(&mut self) {
        let Some(news) = self.current.lock().take_news() else { return };
        self.write(news);
    }

    /// Replaces the stored edits with the whole quarantine, or repeats a write that has failed.
    pub(super) fn compact(&mut self) {
        match self.saved {
            Saved::Outdated => {}
            _ if self.store.has_edits(Key::Quarantine) => self.saved = Saved::Unknown,
            _ => return,
        }
        self.current.lock().mark_unsaved();
        self.save();
    }

    fn write(&mut self, new: StoredQuarantine) {
        let before = std::mem::replace(&mut self.saved, Saved::Outdated);
        let edits: Option<Vec<_>> = match &before {
            Saved::Known(old) if new.occupants.len() > Edit::SHORT_LIST => {
                let occupants = edits("/occupants", &old.occupants, &new.occupants);
                occupants.chain(edits("/entries", &old.entries, &new.entries)).collect()
            }
            _ => None,
        };
        let written = match edits {
            Some(edits) => self.store.edit(Key::Quarantine, &edits),
            None => self.store.put(Key::Quarantine, &new),
        };
        match written {
            Ok(()) => self.saved = Saved::Known(new),
            Err(_) if matches!(before, Saved::Outdated) => {}
            Err(error) => warn!(%error, "cannot store the quarantine of addresses"),
        }
    }
}

fn edits<'a, V: Eq + Serialize>(
    list: &str,
    old: &'a SharedMap<Address, V>,
    new: &'a SharedMap<Address, V>,
) -> impl Iterator<Item = Option<Edit>> {
    new.changes_since(old)
        .map(move |(address, _, new)| Edit::new(list, "/0", address, new.map(|it| (address, it))))
}
