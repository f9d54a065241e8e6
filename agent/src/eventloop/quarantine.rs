//! Keeps the [quarantine](overlay_core::containers::quarantine) of addresses up to date and on the disk, and tells other nodes which
//! of their former endpoints the kernel still knows.

use std::collections::BTreeSet;

use overlay_api::model::{EndpointId, NodeId};
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::shared::SharedMap;
use overlay_core::containers::quarantine::{Address, Quarantine, Question, StoredQuarantine};
use overlayd_cluster::store::{Edit, Key, Store};
use serde::Serialize;
use tracing::warn;

use super::EventLoop;
use crate::node::state::STARTING;

/// What the store has of the quarantine.
pub(super) enum Saved {
    Unknown,
    Known(StoredQuarantine),
    /// The last write has failed.
    Outdated,
}

/// The quarantine as an earlier run has left it. It outlasts a membership, because a host may join again under its former address.
pub(super) fn load(store: &Store) -> Quarantine {
    let stored = store.get::<StoredQuarantine>(Key::Quarantine).unwrap_or_else(|error| {
        warn!(%error, "the quarantine of addresses is lost");
        None
    });
    stored.unwrap_or_default().into()
}

impl EventLoop {
    /// Notes the endpoints that have begun or ended since the last call.
    pub(super) fn follow_quarantine(&self) {
        let Some(member) = &self.member else { return };
        let placeholders = self.holds.kept().map(|(id, it)| (*id, it.clone())).collect();
        let own = self.attachments.present();
        member.handle().with_knowledge(|known| self.quarantine.lock().follow(known, own, &placeholders));
    }

    /// Notes the endpoints of other nodes that have begun or ended since the last call.
    pub(super) fn follow_remote_quarantine(&self) {
        if let Some(member) = &self.member {
            member.handle().with_knowledge(|known| self.quarantine.lock().follow_facts(known));
        }
    }

    pub(super) fn expire_quarantine(&self) {
        if let Some(member) = &self.member {
            member.handle().with_knowledge(|known| self.quarantine.lock().expire(known));
        }
    }

    /// Call this before other nodes hear of a new endpoint.
    pub(super) fn save_quarantine(&mut self) {
        let Some(news) = self.quarantine.lock().take_news() else { return };
        self.write_quarantine(news);
    }

    /// Replaces the stored edits with the whole quarantine, or repeats a write that has failed.
    pub(super) fn compact_quarantine(&mut self) {
        match self.saved_quarantine {
            Saved::Outdated => {}
            _ if self.store.has_edits(Key::Quarantine) => self.saved_quarantine = Saved::Unknown,
            _ => return,
        }
        self.quarantine.lock().mark_unsaved();
        self.save_quarantine();
    }

    fn write_quarantine(&mut self, new: StoredQuarantine) {
        let before = std::mem::replace(&mut self.saved_quarantine, Saved::Outdated);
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
            Ok(()) => self.saved_quarantine = Saved::Known(new),
            Err(_) if matches!(before, Saved::Outdated) => {}
            Err(error) => warn!(%error, "cannot store the quarantine of addresses"),
        }
    }

    /// The addresses under which the kernel knows another container than the one that `asker` has there now.
    pub(super) fn remembered(
        &self,
        asker: NodeId,
        questions: &[Question],
    ) -> Result<BTreeSet<Address>, ApiError> {
        let (Some((intent, view, _)), Some(has_security_identity)) =
            (&self.last_input, self.reconciler.security_identity_lookup())
        else {
            return Err(ApiError::new(ErrorCode::Unavailable, STARTING));
        };
        let is_applied = |id: EndpointId| {
            self.reconciler.has_policies()
                && view.node_view(asker).is_some_and(|it| it.endpoints.contains_key(&id))
        };
        let is_remembered = |question: &&Question| {
            let (network, address) = question.address;
            intent.networks.get(&network).is_some_and(|network| has_security_identity(network.vni, address))
                && !question.successor.is_some_and(is_applied)
        };
        Ok(questions.iter().filter(is_remembered).map(|question| question.address).collect())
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
