//! Decides whether a node that loses packets leaves a floating address to others.

use std::time::Duration;

use overlay_api::model::NodeId;

use super::ElectionPeers;
use crate::cluster::facts::View;

/// The time after a move from a lossy node in which new loss is blamed on the address's own traffic.
const FOLLOWING: Duration = Duration::from_secs(120);

/// One node's test for packet loss, for one address.
#[derive(Debug, Default)]
pub struct LossTest {
    /// When the address was last seen on another node that is lossy.
    on_lossy_node: Option<Duration>,
    /// Whether the loss has followed the address. It would fill the next node's link as well.
    has_followed: bool,
}

impl LossTest {
    /// Whether the node `me` is lossy, and the address would fare better on another one.
    pub fn fails(
        &mut self,
        me: NodeId,
        peers: &ElectionPeers<'_>,
        view: &View,
        holder: Option<NodeId>,
        now: Duration,
    ) -> bool {
        if holder.is_some_and(|holder| view.is_lossy(holder)) {
            self.on_lossy_node = Some(now);
        }
        let is_recent = self.on_lossy_node.is_some_and(|at| now < at + FOLLOWING);
        self.has_followed = view.is_self_lossy && holder == Some(me) && (self.has_followed || is_recent);
        if !view.is_self_lossy || self.has_followed {
            return false;
        }
        let own = peers.get(me).map(|own| &own.fitness.abilities);
        let (lossy, sound): (Vec<_>, Vec<_>) = peers
            .without(me)
            .filter(|it| it.is_candidate && it.is_present())
            .partition(|it| view.is_lossy(it.node.id));
        sound.len() > lossy.len()
            && sound
                .iter()
                .any(|it| it.is_able() && own.is_none_or(|own| it.fitness.abilities.is_superset(own)))
    }
}
