//! The addresses of nodes that are dead, or that were taken for dead.

use std::collections::BTreeSet;

use ipnet::IpNet;
use overlay_api::model::{Endpoint, EndpointId, Name, NodeId};
use overlay_api::text::{Hinted, list};

use crate::cluster::facts::View;
use crate::cluster::intent::{Claim, Intent};

/// Says how many addresses of a subnet dead nodes hold, and how to get them back.
pub fn held_by_dead_nodes(intent: &Intent, view: &View, network: &Name, subnet: IpNet) -> Option<Hinted> {
    let blocks = &intent.grants.get(&intent.network_named(network)?.id)?.blocks;
    let held = || blocks.iter().filter(|block| subnet.contains(&block.first) && view.is_dead(block.node));
    let count = held().map(|block| block.count).reduce(u32::saturating_add)?;
    let hostnames: BTreeSet<_> = held().map(|block| intent.hostname(block.node)).collect();
    Some(Hinted::new(
        format!(
            "nodes that are down hold {count} of its addresses ({})",
            list(&Vec::from_iter(hostnames), 5)
        ),
        "if they are gone for good, run `overlayctl node prune` on a manager; otherwise use a network with a larger subnet",
    ))
}

/// Those endpoints of the ephemeral worker `me` whose addresses were given away while it was removed. It gets the others back.
pub fn displaced<'a>(
    me: NodeId,
    intent: &Intent,
    endpoints: impl Iterator<Item = &'a Endpoint>,
) -> Vec<EndpointId> {
    if intent.nodes.get(&me).is_none_or(|node| node.ephemeral.is_none()) {
        return Vec::new();
    }
    let is_taken = |network, claim| match claim {
        Claim::Address(address) => {
            intent.block_of(network, address).is_some() || intent.service_with_vip(network, address).is_some()
        }
        Claim::Mac(mac) => intent.block_of(network, mac.link_local().into()).is_some(),
        Claim::Id(_) => false,
    };
    let is_displaced = |endpoint: &&Endpoint| {
        intent.ungranted_claims(me, endpoint).any(|claim| is_taken(endpoint.network, claim))
    };
    endpoints.filter(is_displaced).map(|endpoint| endpoint.id).collect()
}
