//! The map from nodes to their facts in a view. It has two levels, and copies share the shards that neither has changed. So
//! copying a view and comparing two of them take the same time for 10 nodes and for 1,000.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use overlay_api::model::{Endpoint, EndpointId, NodeId};

use super::node_view::NodeView;

const SHARDS: usize = 32;

/// The facts of nodes, in the order of their ids. No shard is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Shards([Option<Arc<Shard>>; SHARDS]);

#[derive(Debug, Clone, Default)]
struct Shard {
    nodes: BTreeMap<NodeId, Arc<NodeView>>,
    /// The endpoints that name a service. They are searched when they are first needed after a change.
    backends: OnceLock<Vec<(NodeId, EndpointId)>>,
}

impl PartialEq for Shard {
    fn eq(&self, other: &Self) -> bool {
        self.nodes == other.nodes
    }
}

impl Eq for Shard {}

impl Shards {
    pub(super) fn get(&self, node: NodeId) -> Option<&Arc<NodeView>> {
        self.0[index(node)].as_ref()?.nodes.get(&node)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (NodeId, &Arc<NodeView>)> {
        self.0.iter().flatten().flat_map(|shard| &shard.nodes).map(|(node, facts)| (*node, facts))
    }

    /// The endpoints that name a service.
    pub(super) fn backends(&self) -> impl Iterator<Item = (NodeId, &Endpoint)> {
        self.0.iter().flatten().flat_map(|shard| {
            let ids = shard.backends.get_or_init(|| shard.find_backends());
            ids.iter().map(|(node, id)| (*node, &shard.nodes[node].endpoints[id]))
        })
    }

    /// The nodes for which the two maps do not share the same facts.
    pub(super) fn changed_since(&self, before: &Self) -> Vec<NodeId> {
        let mut changed = Vec::new();
        for (old, new) in before.0.iter().zip(&self.0) {
            if old.as_ref().map(Arc::as_ptr) == new.as_ref().map(Arc::as_ptr) {
                continue;
            }
            let gone = old.iter().flat_map(|old| old.nodes.keys()).filter(|node| self.get(**node).is_none());
            let newer = new.iter().flat_map(|new| &new.nodes);
            let newer =
                newer.filter(|(node, facts)| !before.get(**node).is_some_and(|it| Arc::ptr_eq(it, facts)));
            changed.extend(gone.chain(newer.map(|(node, _)| node)));
        }
        changed
    }

    /// The facts of a node, which are empty if it had none.
    pub(super) fn entry(&mut self, node: NodeId) -> &mut Arc<NodeView> {
        self.nodes_mut(node).entry(node).or_default()
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        self.nodes_mut(node).remove(&node);
        self.0[index(node)].take_if(|shard| shard.nodes.is_empty());
    }

    fn nodes_mut(&mut self, node: NodeId) -> &mut BTreeMap<NodeId, Arc<NodeView>> {
        let shard = Arc::make_mut(self.0[index(node)].get_or_insert_default());
        shard.backends.take();
        &mut shard.nodes
    }
}

impl Shard {
    fn find_backends(&self) -> Vec<(NodeId, EndpointId)> {
        let all =
            self.nodes.iter().flat_map(|(node, facts)| facts.endpoints.iter().map(move |it| (*node, it)));
        all.filter(|(_, (_, endpoint))| endpoint.service.is_some())
            .map(|(node, (id, _))| (node, *id))
            .collect()
    }
}

/// The first bits of an id are random, and keep the shards in the order of the ids.
fn index(node: NodeId) -> usize {
    usize::from(node.as_bytes()[0]) * SHARDS / 256
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use overlay_api::model::{ServiceMembership, Weight};
    use proptest::prelude::*;

    use super::*;
    use crate::fixtures::{World, attachment};

    proptest! {
        /// A change gives a node an endpoint, which may be a backend, or removes the node.
        #[test]
        fn shards_behave_like_one_map(changes in prop::collection::vec((0u8..64, prop::option::of(any::<bool>())), 1..60)) {
            let network = World::new().network("mynet");
            let (mut shards, mut model) = (Shards::default(), BTreeMap::<NodeId, NodeView>::new());
            let (mut before, mut changed) = (Shards::default(), BTreeSet::new());
            for (number, (node, is_backend)) in (0..).zip(changes) {
                let node = NodeId::from_bytes([node * 4; 16]);
                changed.insert(node);
                if let Some(is_backend) = is_backend {
                    let mut endpoint = attachment(number, &network, [10, 1, 0, number]).endpoint;
                    endpoint.service = is_backend.then(|| ServiceMembership::new(network.name.clone(), Weight::default()));
                    Arc::make_mut(shards.entry(node)).endpoints.insert(endpoint.id, endpoint.clone());
                    model.entry(node).or_default().endpoints.insert(endpoint.id, endpoint);
                } else {
                    shards.remove(node);
                    model.remove(&node);
                }
                prop_assert!(shards.iter().map(|(node, facts)| (node, &**facts)).eq(model.iter().map(|(node, facts)| (*node, facts))));
                let all = model.iter().flat_map(|(node, facts)| facts.endpoints.values().map(|it| (*node, it)));
                prop_assert!(shards.backends().eq(all.filter(|(_, endpoint)| endpoint.service.is_some())));
                changed.retain(|node| before.get(*node).is_some() || model.contains_key(node));
                prop_assert_eq!(&BTreeSet::from_iter(shards.changed_since(&before)), &changed);
                if number % 3 == 0 {
                    (before, changed) = (shards.clone(), BTreeSet::new());
                }
            }
        }
    }
}
