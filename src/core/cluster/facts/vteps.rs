//! Which VTEP a node may announce.
//!
//! It is normally the node's address in the intent. Another one is believed, because a host may get a new address while no
//! manager is reachable. But it must be one that the managers would accept. Otherwise packets for the node go to its address
//! in the intent.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::NodeId;

use super::{NodeFact, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::Node;

/// The announced facts with valid VTEPs only, and what they were computed from.
#[derive(Debug, Clone, Default)]
pub struct CheckedVteps {
    intent: Arc<Intent>,
    announced: Arc<View>,
    view: Arc<View>,
}

impl CheckedVteps {
    /// Returns `announced` with valid VTEPs only. It is the same `Arc` if all are valid.
    pub fn update(&mut self, intent: &Arc<Intent>, announced: &Arc<View>) -> Arc<View> {
        if !Arc::ptr_eq(intent, &self.intent) || !Arc::ptr_eq(announced, &self.announced) {
            let stays_valid = Arc::ptr_eq(intent, &self.intent)
                && Arc::ptr_eq(&self.view, &self.announced)
                && announced.only_endpoints_changed(&self.announced).is_some();
            let view = if stays_valid { Arc::clone(announced) } else { corrected(intent, announced) };
            *self = Self { intent: Arc::clone(intent), announced: Arc::clone(announced), view };
        }
        Arc::clone(&self.view)
    }
}

fn corrected(intent: &Intent, announced: &Arc<View>) -> Arc<View> {
    let is_unusual = |(node, fact): &(NodeId, &NodeFact)| {
        intent.nodes.get(node).is_some_and(|it| it.addr != fact.vtep || intent.reserved(it.addr).is_some())
    };
    let unusual: Vec<_> = announced.nodes().chain(announced.departed()).filter(is_unusual).collect();
    let mut view = Arc::clone(announced);
    if unusual.is_empty() {
        return view;
    }
    // The tunnel leads only to the addresses in the intent.
    let is_valid = |node: &NodeId, fact: &NodeFact| {
        !intent.encryption().sends()
            && intent.check_underlay_address(fact.vtep).is_ok()
            && intent.check_clear_text_of_move(&intent.nodes[node], fact.vtep).is_ok()
    };
    // A node's own word frees its address, so two hosts can swap theirs.
    let moved: BTreeSet<NodeId> =
        unusual.iter().filter(|(node, it)| is_valid(node, it)).map(|(node, _)| *node).collect();
    let stays = |node: &&Node| !moved.contains(&node.id);
    let taken: BTreeSet<IpAddr> = intent.nodes.values().filter(stays).map(|node| node.addr).collect();
    for (node, fact) in unusual {
        if moved.contains(&node) && !taken.contains(&fact.vtep) {
            continue;
        }
        let listed =
            intent.nodes.get(&node).map(|it| it.addr).filter(|addr| intent.reserved(*addr).is_none());
        Arc::make_mut(&mut view).replace_fact(node, listed.map(|vtep| NodeFact { vtep, ..fact.clone() }));
    }
    view
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cluster, create, encrypted, fact, network, node, node_id};

    /// The VTEPs that are used for the nodes 2 and 3, if they announce these.
    fn used(intent: &Intent, announced: [&str; 2]) -> [Option<String>; 2] {
        let (mut shown, mut departed) = (View::default(), View::default());
        for (n, vtep) in [2, 3].into_iter().zip(announced) {
            let fact = NodeFact { vtep: vtep.parse().unwrap(), ..fact(n, 1500) };
            shown.node_view_mut(node_id(n)).fact = Some(fact.clone());
            departed.add_departed(node_id(n), fact);
        }
        let (mut checked, intent) = (CheckedVteps::default(), Arc::new(intent.clone()));
        let [shown, departed] = [shown, departed].map(|view| checked.update(&intent, &Arc::new(view)));
        assert!(shown.nodes().eq(departed.departed()));
        [2, 3].map(|n| shown.node(node_id(n)).map(|fact| fact.vtep.to_string()))
    }

    fn some(vteps: [&str; 2]) -> [Option<String>; 2] {
        vteps.map(|vtep| Some(vtep.to_owned()))
    }

    #[test]
    fn a_node_cannot_announce_another_nodes_address_or_a_reserved_one() {
        let mut intent = cluster(3);
        network(&mut intent, create(1, "net", &["10.1.0.0/24"])).unwrap();
        // Node 1 has announced nothing, as if it were down.
        for vtep in ["192.0.2.1", "192.0.2.2", "127.0.0.1", "224.0.0.1", "169.254.0.9", "10.1.0.7", "::1"] {
            assert_eq!(used(&intent, ["192.0.2.2", vtep]), some(["192.0.2.2", "192.0.2.3"]), "{vtep}");
        }
    }

    #[test]
    fn a_node_can_move_before_the_managers_know_it() {
        for vteps in [["192.0.2.2", "198.51.100.7"], ["192.0.2.3", "192.0.2.2"]] {
            assert_eq!(used(&cluster(3), vteps), some(vteps));
        }
    }

    #[test]
    fn no_packet_in_clear_follows_a_node_to_a_public_address() {
        assert_eq!(used(&cluster(3), ["198.51.100.7", "198.18.0.7"]), some(["198.51.100.7", "192.0.2.3"]));
    }

    #[test]
    fn in_an_encrypted_cluster_only_the_address_in_the_intent_counts() {
        assert_eq!(used(&encrypted(3), ["192.0.2.2", "198.51.100.7"]), some(["192.0.2.2", "192.0.2.3"]));
    }

    #[test]
    fn a_reserved_address_that_an_older_manager_has_accepted_gets_no_packets() {
        let mut intent = cluster(3);
        intent.nodes.insert(node_id(3), Node { addr: [127, 0, 0, 1].into(), ..node(3) });
        assert_eq!(used(&intent, ["192.0.2.2", "127.0.0.1"]), [Some("192.0.2.2".to_owned()), None]);
    }
}
