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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::addresses::key;
    use crate::cluster::facts::Advertisement;
    use crate::fixtures::{cluster, fact, node_id};

    /// Whether node 1 of three gives the address up at this second.
    fn fails(test: &mut LossTest, lossy: &[u8], holder: u8, second: u64) -> bool {
        let address = serde_json::from_str(r#"{"name": "front", "ips": ["192.0.2.50"]}"#).unwrap();
        let (intent, mut view) = (cluster(3), View::default());
        for n in 1..=3 {
            let fact = view.node_view_mut(node_id(n)).fact.insert(fact(n, 1500));
            fact.advertisements.insert(key(&address), Advertisement::default());
        }
        view.lossy = lossy.iter().copied().map(node_id).collect();
        view.is_self_lossy = view.lossy.remove(&node_id(1));
        let peers = ElectionPeers::from_view(&address, &intent, &view);
        test.fails(node_id(1), &peers, &view, Some(node_id(holder)), Duration::from_secs(second))
    }

    #[test]
    fn a_lossy_node_keeps_an_address_unless_most_others_are_sound() {
        assert!(fails(&mut LossTest::default(), &[1], 1, 0));
        assert!(!fails(&mut LossTest::default(), &[1, 2], 1, 0));
    }

    #[test]
    fn an_address_whose_traffic_fills_each_link_moves_only_once() {
        let test = &mut LossTest::default();
        assert!(!fails(test, &[2], 2, 0));
        assert!(!fails(test, &[1], 1, 20));
        assert!(!fails(test, &[1], 1, 1000), "the loss has never ceased");
        assert!(!fails(test, &[], 1, 1010));
        assert!(fails(test, &[1], 1, 1020), "this loss has another cause");
    }
}
