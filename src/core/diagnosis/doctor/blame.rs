//! Finds the place of a fault from the pairs of nodes between which it shows.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::NodeId;

use super::probing::MAX_PROBED;
use crate::cluster::facts::{REPORTERS, Reporters};

/// Where a fault is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultLocation {
    /// At some nodes, whichever other node takes part.
    At,
    /// Between some nodes, which reach the others well.
    Between,
    /// Between all nodes.
    Everywhere,
}

/// One cause.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Blamed {
    pub(super) location: FaultLocation,
    pub(super) nodes: BTreeSet<NodeId>,
    /// The pairs that it explains.
    pub(super) pairs: Vec<(NodeId, NodeId)>,
}

/// Explains the pairs, in which the order does not matter, by as few causes as possible. `present` nodes have taken part.
pub(super) fn blame(pairs: Vec<(NodeId, NodeId)>, present: usize, reporters: &Reporters<'_>) -> Vec<Blamed> {
    // A measurement may miss a fault now and then.
    let nearly_all = (present.saturating_sub(1).min(MAX_PROBED) * 9).div_ceil(10).max(2);
    let partners = partners(&pairs);
    // The nodes that agree with a node's reporters do not say so.
    let is_reported = |node: NodeId| {
        reporters.of(node).filter(|(reporter, _)| partners[&node].contains(reporter)).count() == REPORTERS
    };
    let hubs = partners.iter().filter(|(node, partners)| partners.len() >= nearly_all || is_reported(**node));
    let hubs: BTreeSet<NodeId> = hubs.map(|(node, _)| *node).collect();
    if hubs.len() == present {
        return vec![Blamed { location: FaultLocation::Everywhere, nodes: hubs, pairs }];
    }
    let (at_hubs, mut rest): (Vec<_>, Vec<_>) =
        pairs.into_iter().partition(|(one, other)| hubs.contains(one) || hubs.contains(other));
    let mut blamed = Vec::new();
    if !hubs.is_empty() {
        blamed.push(Blamed { location: FaultLocation::At, nodes: hubs, pairs: at_hubs });
    }
    let partners = self::partners(&rest);
    while let Some((first, _)) = rest.first() {
        let nodes = connected(*first, &partners);
        let pairs: Vec<_> = rest.extract_if(.., |(one, _)| nodes.contains(one)).collect();
        let is_centre = |node: &NodeId| pairs.iter().all(|(one, other)| one == node || other == node);
        blamed.push(match nodes.iter().copied().find(is_centre) {
            Some(centre) if nodes.len() > 2 => {
                Blamed { location: FaultLocation::At, nodes: [centre].into(), pairs }
            }
            _ => Blamed { location: FaultLocation::Between, nodes, pairs },
        });
    }
    blamed
}

fn partners(pairs: &[(NodeId, NodeId)]) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
    let mut partners = BTreeMap::<_, BTreeSet<_>>::new();
    for (one, other) in pairs {
        partners.entry(*one).or_default().insert(*other);
        partners.entry(*other).or_default().insert(*one);
    }
    partners
}

/// The nodes that a chain of partners connects with `start`.
fn connected(start: NodeId, partners: &BTreeMap<NodeId, BTreeSet<NodeId>>) -> BTreeSet<NodeId> {
    let (mut found, mut open) = (BTreeSet::from([start]), vec![start]);
    while let Some(node) = open.pop() {
        open.extend(partners[&node].iter().filter(|partner| found.insert(**partner)));
    }
    found
}
