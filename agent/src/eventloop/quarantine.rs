//! Keeps the [quarantine](overlay_core::containers::quarantine) of addresses up to date and on the disk, and tells other nodes which
//! of their former endpoints the kernel still knows.

use std::collections::BTreeSet;

use overlay_api::model::{EndpointId, NodeId};
use overlay_api::{ApiError, ErrorCode};
use overlay_core::containers::quarantine::{Address, Quarantine, Question, StoredQuarantine};
use overlayd_cluster::store::{Key, Store};
use tracing::warn;

use super::EventLoop;
use crate::node::state::STARTING;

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
    pub(super) fn save_quarantine(&self) {
        let news = self.quarantine.lock().take_news();
        if let Some(Err(error)) = news.map(|stored| self.store.put(Key::Quarantine, &stored)) {
            warn!(%error, "cannot store the quarantine of addresses");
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
