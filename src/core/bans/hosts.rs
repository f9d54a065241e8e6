//! The addresses and bridges of the nodes' hosts. Each node stores them, so a restart of its agent bans none of them.

use std::collections::BTreeSet;

use ipnet::IpNet;
use overlay_api::model::NodeId;
use serde::{Deserialize, Serialize};

use super::local::shortest;
use super::protected::is_private;
use crate::cluster::facts::View;
use crate::cluster::intent::{Intent, SharedMap};

/// What each node has last announced of its host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hosts(SharedMap<NodeId, BTreeSet<IpNet>>);

impl Hosts {
    /// Takes what these nodes announce now, and returns whether anything has changed.
    pub fn follow(&mut self, nodes: &[NodeId], intent: &Intent, view: &View) -> bool {
        let mut is_changed = false;
        for (node, fact) in nodes.iter().filter_map(|node| Some((*node, view.node(*node)?))) {
            // A worker must not be able to lift the lists.
            let is_plausible = |it: &IpNet| it.prefix_len() >= shortest(*it) || is_private(*it);
            let accepted: BTreeSet<_> = fact.host.iter().map(IpNet::trunc).filter(is_plausible).collect();
            // A node that announces no address at all does not know them.
            if !accepted.is_empty()
                && intent.nodes.contains_key(&node)
                && self.0.get(&node) != Some(&accepted)
            {
                self.0.insert(node, accepted);
                is_changed = true;
            }
        }
        if is_changed {
            self.0.retain(|node, _| intent.nodes.contains_key(node));
        }
        is_changed
    }

    /// The addresses and subnets of all members.
    pub fn of_members(&self, intent: &Intent) -> Vec<IpNet> {
        intent.nodes.keys().filter_map(|node| self.0.get(node)).flatten().copied().collect()
    }
}
