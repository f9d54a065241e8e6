//! The granted view: the announced facts without the endpoints that their node has no grant for.
//!
//! The intent says which addresses, MAC addresses and ids were granted to each node. An endpoint that claims anything
//! else is left out. The whole agent reads facts through this view, so no node can take over the traffic of another
//! node. An endpoint is also left out if its node does not meet the constraints of its network.
//!
//! A [held](crate::containers::holds) endpoint may be on its way to another node. Its grants go back to the managers first, so it
//! stays in the view while they are nobody's.
//!
//! The result depends only on the current intent and facts. So an endpoint appears as soon as its grant arrives, even
//! if its node announced it earlier. An update checks only the nodes whose facts, grants or networks have changed, because a
//! cluster can have 100,000 endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_api::HoldRequest;
use overlay_api::model::{Endpoint, NetworkId, NodeId};

use super::{NodeView, View};
use crate::cluster::intent::{Claim, Grants, Intent, NetworkKey};

/// The granted view, and the intent and facts that it was computed from.
#[derive(Debug, Clone, Default)]
pub struct GrantedView {
    intent: Arc<Intent>,
    announced: Arc<View>,
    nodes: BTreeMap<NodeId, CheckedNode>,
    /// The nodes of which some endpoints are left out.
    filtered: BTreeSet<NodeId>,
    view: Arc<View>,
}

/// The facts of one node after the check.
#[derive(Debug, Clone)]
struct CheckedNode {
    granted: Arc<NodeView>,
    ungranted: Option<UngrantedEndpoints>,
    /// The networks whose constraints the node does not meet.
    closed: BTreeSet<NetworkId>,
    /// The number of its held endpoints without a grant. These depend on the grants of all nodes.
    moving: usize,
}

/// The endpoints of a node that the granted view leaves out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UngrantedEndpoints {
    /// One of these endpoints, as an example.
    pub endpoint: Endpoint,
    /// The claim of this endpoint that its node has no grant for.
    pub claim: Claim,
    /// The number of endpoints that were left out.
    pub endpoints: usize,
}

impl GrantedView {
    /// Computes the view of the facts `announced` that `intent` allows. It is the same `Arc` as `announced` if all
    /// endpoints are allowed.
    pub fn update(&mut self, intent: &Arc<Intent>, announced: &Arc<View>) -> Arc<View> {
        let mut changed_nodes = if Arc::ptr_eq(intent, &self.intent) {
            BTreeSet::new()
        } else {
            let constrained = constrained_networks(intent);
            let is_changed = |(node, checked): &(&NodeId, &CheckedNode)| {
                checked.moving > 0 || closed_to(**node, &constrained, intent) != checked.closed
            };
            let mut nodes = nodes_with_other_blocks(&self.intent, intent);
            nodes.extend(self.nodes.iter().filter(is_changed).map(|(node, _)| *node));
            nodes
        };
        self.intent = Arc::clone(intent);
        if changed_nodes.is_empty() && Arc::ptr_eq(announced, &self.announced) {
            return Arc::clone(&self.view);
        }
        // With other grants, no earlier check of a node's endpoints counts.
        for node in &changed_nodes {
            self.nodes.remove(node);
        }
        changed_nodes.extend(announced.changed_nodes(&self.announced));
        for node in changed_nodes {
            self.filtered.remove(&node);
            let Some(facts) = announced.node_view(node) else {
                self.nodes.remove(&node);
                continue;
            };
            let checked = CheckedNode::new(node, facts, intent, self.nodes.get(&node));
            if !Arc::ptr_eq(&checked.granted, facts) {
                self.filtered.insert(node);
            }
            self.nodes.insert(node, checked);
        }
        self.announced = Arc::clone(announced);
        self.view = Arc::clone(announced);
        for node in &self.filtered {
            Arc::make_mut(&mut self.view).insert(*node, Arc::clone(&self.nodes[node].granted));
        }
        Arc::clone(&self.view)
    }

    /// The nodes that announce endpoints without a grant.
    pub fn ungranted_endpoints(&self) -> impl Iterator<Item = (NodeId, &UngrantedEndpoints)> {
        self.nodes.iter().filter_map(|(node, checked)| Some((*node, checked.ungranted.as_ref()?)))
    }
}

impl CheckedNode {
    /// Checks the endpoints that have not passed the check `before`.
    fn new(node: NodeId, announced: &Arc<NodeView>, intent: &Intent, before: Option<&Self>) -> Self {
        let closed = closed_to(node, &constrained_networks(intent), intent);
        let mut granted = Arc::clone(announced);
        let mut ungranted = None;
        let mut moving = 0;
        let passed = before.filter(|it| it.moving == 0).map(|it| Arc::clone(&it.granted)).unwrap_or_default();
        for endpoint @ Endpoint { id, .. } in announced.endpoints_not_in(&passed) {
            let claims = || intent.ungranted_claims(node, endpoint);
            if closed.contains(&endpoint.network) {
                Arc::make_mut(&mut granted).ignored.insert(*id, endpoint.clone());
            } else if endpoint.is_held() && moving < HoldRequest::MAX_ENDPOINTS && claims().next().is_some() {
                moving += 1;
                if claims().all(|claim| intent.is_free(claim, endpoint.network, node)) {
                    continue;
                }
            } else if let Some(claim) = claims().next() {
                let first = || UngrantedEndpoints { endpoint: endpoint.clone(), claim, endpoints: 0 };
                ungranted.get_or_insert_with(first).endpoints += 1;
            } else {
                continue;
            }
            Arc::make_mut(&mut granted).endpoints.remove(id);
        }
        Self { granted, ungranted, closed, moving }
    }
}

fn constrained_networks(intent: &Intent) -> Vec<NetworkId> {
    intent.networks.with(NetworkKey::Constraints).map(|it| it.id).collect()
}

fn closed_to(node: NodeId, networks: &[NetworkId], intent: &Intent) -> BTreeSet<NetworkId> {
    networks.iter().copied().filter(|network| !intent.admits(node, *network)).collect()
}

/// The nodes that have a block in only one of the two intents.
fn nodes_with_other_blocks(before: &Intent, after: &Intent) -> BTreeSet<NodeId> {
    let mut nodes = BTreeSet::new();
    let none = Grants::default();
    for (_, old, new) in after.grants.changes_since(&before.grants) {
        let old = old.unwrap_or(&none);
        let new = new.unwrap_or(&none);
        nodes.extend(old.blocks_not_in(new).chain(new.blocks_not_in(old)).map(|block| block.node));
    }
    nodes
}

#[cfg(test)]
mod tests;
