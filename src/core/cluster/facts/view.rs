//! The decoded facts of all nodes that are alive. The rest of the agent reads facts in this form.
//!
//! A view consists of one [`NodeView`] per node, and views share them. After one of 1,000 nodes has changed, a new view
//! needs only one new `NodeView`, and [`View::changed_nodes`] finds it without a look at the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::{Endpoint, EndpointId, NodeId};

use super::shards::Shards;
use super::{NodeFact, NodeView, Presence, Reporters};
use crate::cluster::diff::differences;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;

/// The facts of all nodes that are alive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct View {
    nodes: Shards,
    /// What this node has observed against some of them.
    doubts: BTreeMap<NodeId, Presence>,
    departed: BTreeMap<NodeId, NodeFact>,
    unheard: BTreeMap<NodeId, IpAddr>,
    /// The other nodes that their reporters find lossy, and whether they find this one so.
    pub(crate) lossy: BTreeSet<NodeId>,
    pub(crate) is_self_lossy: bool,
}

impl View {
    /// The facts of each node, in the order of the nodes' ids. If a node's facts have not changed since an earlier
    /// view, both views share the same `Arc`.
    pub fn node_views(&self) -> impl Iterator<Item = (NodeId, &Arc<NodeView>)> {
        self.nodes.iter()
    }

    /// The facts of one node.
    pub fn node_view(&self, node: NodeId) -> Option<&Arc<NodeView>> {
        self.nodes.get(node)
    }

    /// The nodes whose facts may differ from those in the view `before`, also nodes that only one of the views has.
    pub fn changed_nodes(&self, before: &Self) -> Vec<NodeId> {
        self.nodes.changed_since(&before.nodes)
    }

    /// Returns [`View::changed_nodes`] if the views differ in nothing but endpoints, their multicast groups, and the
    /// nodes' observations, which change no table.
    pub fn only_endpoints_changed(&self, before: &Self) -> Option<Vec<NodeId>> {
        (self.is_self_lossy == before.is_self_lossy && self.changed_hosts(before).next().is_none())
            .then(|| self.changed_nodes(before))
    }

    /// The nodes of which more has changed than [`View::only_endpoints_changed`] allows. A node may come several times.
    pub(crate) fn changed_hosts<'a>(&'a self, before: &'a Self) -> impl Iterator<Item = NodeId> {
        let Self { nodes: _, doubts, departed, unheard, lossy, is_self_lossy: _ } = self;
        let has_other_facts = |node: &NodeId| {
            before.node_view(*node).zip(self.node_view(*node)).is_none_or(|(old, new)| !old.is_same_host(new))
        };
        differences(doubts, &before.doubts)
            .into_iter()
            .chain(differences(departed, &before.departed))
            .chain(differences(unheard, &before.unheard))
            .chain(lossy.symmetric_difference(&before.lossy).copied())
            .chain(self.changed_nodes(before).into_iter().filter(has_other_facts))
    }

    /// The VTEP of a node, also of one that has departed or is unheard.
    pub(crate) fn vtep(&self, node: NodeId) -> Option<IpAddr> {
        let fact = self.node(node).or_else(|| self.departed.get(&node));
        fact.map(|fact| fact.vtep).or_else(|| self.unheard.get(&node).copied())
    }

    /// The peers that some node has begun or ceased to miss since the view `before`.
    pub fn changed_misses(&self, before: &Self) -> BTreeSet<NodeId> {
        let mut peers = BTreeSet::new();
        for node in self.changed_nodes(before) {
            let [old, new] = [before, self].map(|view| {
                BTreeSet::from_iter(view.node(node).into_iter().flat_map(|fact| &fact.unreached))
            });
            peers.extend(old.symmetric_difference(&new).map(|(peer, _)| **peer));
        }
        peers
    }

    /// Whether another node loses so many packets that its backends are the second choice. For its own clients, they are not.
    pub fn is_lossy(&self, node: NodeId) -> bool {
        self.lossy.contains(&node)
    }

    /// Counts the reporters' votes on loss, for the node `me`.
    pub(crate) fn find_lossy(&mut self, me: NodeId) {
        let mut named: BTreeSet<NodeId> = self.nodes().flat_map(|(_, fact)| &fact.lossy).copied().collect();
        if !named.is_empty() {
            let reporters = Reporters::new(self);
            named.retain(|node| reporters.find_lossy(*node));
        }
        self.is_self_lossy = named.remove(&me);
        self.lossy = named;
    }

    /// A view of nothing but the facts of these nodes.
    #[must_use]
    pub fn only(&self, nodes: &[NodeId]) -> Self {
        let mut view = Self::default();
        for (node, facts) in nodes.iter().filter_map(|node| Some((*node, self.node_view(*node)?))) {
            view.insert(node, Arc::clone(facts));
        }
        view
    }

    /// What each node announces about itself, in the order of the nodes' ids.
    pub fn nodes(&self) -> impl Iterator<Item = (NodeId, &NodeFact)> {
        self.nodes.iter().filter_map(|(owner, node)| Some((owner, node.fact.as_ref()?)))
    }

    /// All known endpoints with their nodes. Those of this node, `me`, come from `attachments`, which are newer than its facts.
    pub fn endpoints_with<'a>(
        &'a self,
        me: NodeId,
        attachments: &'a SharedMap<EndpointId, Attachment>,
    ) -> impl Iterator<Item = (NodeId, &'a Endpoint)> {
        let local = attachments.values().map(move |attachment| (me, &attachment.endpoint));
        local.chain(self.endpoints().filter(move |(owner, _)| *owner != me))
    }

    /// Those of [`View::endpoints`] that name a service. The others cost no time.
    pub fn backends(&self) -> impl Iterator<Item = (NodeId, &Endpoint)> {
        self.nodes.backends()
    }

    /// Those of [`View::endpoints_with`] that name a service.
    pub fn backends_with<'a>(
        &'a self,
        me: NodeId,
        attachments: &'a SharedMap<EndpointId, Attachment>,
    ) -> impl Iterator<Item = (NodeId, &'a Endpoint)> {
        let local = attachments.values().map(move |attachment| (me, &attachment.endpoint));
        let local = local.filter(|(_, endpoint)| endpoint.service.is_some());
        local.chain(self.backends().filter(move |(owner, _)| *owner != me))
    }

    /// What `node` announces about itself.
    pub fn node(&self, node: NodeId) -> Option<&NodeFact> {
        self.nodes.get(node)?.fact.as_ref()
    }

    /// Whether the agent of `node` has stopped and announced that it will start again.
    pub fn is_restarting(&self, node: NodeId) -> bool {
        self.nodes.get(node).is_some_and(|node| node.restart_hold.is_some())
    }

    /// How far this node can rely on `node`.
    pub fn presence(&self, node: NodeId) -> Presence {
        let observed = self.doubts.get(&node).copied().unwrap_or_default();
        if self.node(node).is_some_and(|fact| fact.shuts_down) {
            observed.min(Presence::ShuttingDown)
        } else {
            observed
        }
    }

    /// Whether `node` has found that this backend of its own leaves clients unanswered on all its ports.
    pub fn is_ejected(&self, node: NodeId, backend: EndpointId) -> bool {
        self.node(node).is_some_and(|fact| fact.ejected.contains(&backend))
    }

    /// Whether `node` has ejected this backend of its own on any port.
    pub fn is_ejected_on_any_port(&self, node: NodeId, backend: EndpointId) -> bool {
        self.node(node).is_some_and(|fact| fact.ejected_on_any_port().any(|id| id == backend))
    }

    /// Whether only the data path of `node` answers, and not its agent.
    pub fn is_unattended(&self, node: NodeId) -> bool {
        self.doubts.get(&node) == Some(&Presence::Unattended)
    }

    /// Whether both the agent and the data path of `node` answer, so that its facts are current.
    pub fn is_attended(&self, node: NodeId) -> bool {
        self.node(node).is_some() && self.presence(node) == Presence::Present && !self.is_restarting(node)
    }

    /// Whether it is known that neither the agent nor the data path of `node` answers.
    pub fn is_dead(&self, node: NodeId) -> bool {
        self.departed.contains_key(&node)
            || self.unheard.contains_key(&node) && self.presence(node) == Presence::Lost
    }

    /// Records what this node has observed of `node`.
    pub fn set_presence(&mut self, node: NodeId, presence: Presence) {
        match presence {
            Presence::Present => self.doubts.remove(&node),
            doubt => self.doubts.insert(node, doubt),
        };
    }

    /// The members that are taken for dead, with what they have last announced about themselves. They have no endpoints, but
    /// echoes still pass between them and this node: a node may return without its agent.
    pub fn departed(&self) -> impl Iterator<Item = (NodeId, &NodeFact)> {
        self.departed.iter().map(|(node, fact)| (*node, fact))
    }

    /// Adds a node to [`View::departed`].
    pub fn add_departed(&mut self, node: NodeId, fact: NodeFact) {
        self.departed.insert(node, fact);
    }

    /// Replaces what a node announces about itself, whether it has departed or not.
    pub(super) fn replace_fact(&mut self, node: NodeId, fact: Option<NodeFact>) {
        if self.departed.remove(&node).is_some() {
            self.departed.extend(fact.map(|fact| (node, fact)));
        } else {
            self.node_view_mut(node).fact = fact;
        }
    }

    /// The members of which this agent has never had facts, with their addresses. Their agents have been away since it started.
    pub fn unheard(&self) -> impl Iterator<Item = (NodeId, IpAddr)> {
        self.unheard.iter().map(|(node, addr)| (*node, *addr))
    }

    /// Adds a node to [`View::unheard`].
    pub fn add_unheard(&mut self, node: NodeId, addr: IpAddr) {
        self.unheard.insert(node, addr);
    }

    /// All endpoints with their nodes, in the order of the nodes' ids and then the endpoints' ids.
    pub fn endpoints(&self) -> impl Iterator<Item = (NodeId, &Endpoint)> {
        self.nodes
            .iter()
            .flat_map(|(owner, node)| node.endpoints.values().map(move |endpoint| (owner, endpoint)))
    }

    /// A view of nothing but the endpoints in [`NodeView::ignored`].
    #[must_use]
    pub fn only_ignored(&self) -> Self {
        let mut view = Self::default();
        for (owner, node) in self.node_views().filter(|(_, node)| !node.ignored.is_empty()) {
            view.node_view_mut(owner).endpoints = node.ignored.clone().into_iter().collect();
        }
        view
    }

    /// The endpoints of one node.
    pub fn endpoints_of(&self, owner: NodeId) -> impl Iterator<Item = &Endpoint> {
        self.nodes.get(owner).into_iter().flat_map(|node| node.endpoints.values())
    }

    /// The number of endpoints.
    pub fn endpoint_count(&self) -> usize {
        self.nodes.iter().map(|(_, node)| node.endpoints.len()).sum()
    }

    /// Returns the facts of a node for changing them. Other views that share them stay unchanged.
    pub fn node_view_mut(&mut self, owner: NodeId) -> &mut NodeView {
        Arc::make_mut(self.nodes.entry(owner))
    }

    /// Sets the facts of a node. One without any is left out.
    pub(super) fn insert(&mut self, owner: NodeId, node: Arc<NodeView>) {
        if *node == NodeView::default() {
            self.nodes.remove(owner);
        } else {
            *self.nodes.entry(owner) = node;
        }
    }
}
