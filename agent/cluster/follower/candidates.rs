//! The order in which a node tries the managers. Each node has its own order (rendezvous hashing), so the workers spread evenly,
//! and those of a manager that fails spread over all others.

use std::net::SocketAddr;

use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Node;

use super::own_address::{OwnAddress, api_addr};
use crate::identity::sha256;

/// The managers' addresses in the order in which to try them: this node's own if it is a manager, the manager that is
/// followed now, the managers in the intent, the seeds.
pub(super) fn candidates(
    own: &OwnAddress,
    intent: &Intent,
    seeds: &[SocketAddr],
    followed: Option<SocketAddr>,
) -> Vec<SocketAddr> {
    let managers = ranked(own, intent);
    let mut addresses = Vec::new();
    for addr in own_addr(own, intent).into_iter().chain(followed).chain(managers).chain(seeds.iter().copied())
    {
        if !addresses.contains(&addr) {
            addresses.push(addr);
        }
    }
    addresses
}

/// The managers that a node would rather follow than this one, the best first. A manager prefers only itself. A node stays with
/// one that the intent does not list: that one has recovered the cluster, or has a new address.
pub(super) fn preferred_to(own: &OwnAddress, intent: &Intent, followed: SocketAddr) -> Vec<SocketAddr> {
    let mut managers = ranked(own, intent);
    let Some(rank) = managers.iter().position(|addr| *addr == followed) else { return Vec::new() };
    match own_addr(own, intent) {
        Some(own) => managers.retain(|addr| *addr == own && own != followed),
        None => managers.truncate(rank),
    }
    managers
}

/// This node's own address, if it is a manager.
pub(super) fn own_addr(own: &OwnAddress, intent: &Intent) -> Option<SocketAddr> {
    intent.nodes.get(&own.node).filter(|node| node.manager).map(|node| api_addr(node, own))
}

fn ranked(own: &OwnAddress, intent: &Intent) -> Vec<SocketAddr> {
    let mut managers: Vec<&Node> = intent.managers().collect();
    managers.sort_by_cached_key(|manager| rank(own.node, manager.id));
    managers.into_iter().map(|manager| api_addr(manager, own)).collect()
}

/// A node prefers the manager with the lowest rank.
pub(crate) fn rank(node: NodeId, manager: NodeId) -> impl Ord {
    sha256([*node.as_bytes(), *manager.as_bytes()].as_flattened())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_workers_spread_evenly() {
        let id = |number: u128| NodeId::from_bytes(number.to_be_bytes());
        for managers in 2..=5 {
            let first_choice = |worker| (0..managers).min_by_key(|manager| rank(id(worker), id(*manager)));
            for manager in 0..managers {
                let workers = (10..1010).filter(|worker| first_choice(*worker) == Some(manager)).count();
                let share = workers * managers as usize;
                assert!((800..1200).contains(&share), "{workers} follow one of {managers}");
            }
        }
    }
}
