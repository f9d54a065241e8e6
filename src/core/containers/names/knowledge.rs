//! All that a node needs to answer its containers' queries, and the updates by which another process keeps a copy of it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::{Endpoint, EndpointId, NetworkId, NodeId};
use serde::{Deserialize, Serialize};

use super::DockerContainers;
use crate::cluster::facts::{NodeFact, NodeView, Presence, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::reachability::RoundTrips;
use crate::cluster::shared::SharedMap;
use crate::projects::ProjectTable;

/// What one node knows about names at one moment.
#[derive(Debug, Clone)]
pub struct Knowledge {
    /// The node.
    pub me: NodeId,
    /// The address of its host.
    pub host: IpAddr,
    /// The intent.
    pub intent: Arc<Intent>,
    /// The facts.
    pub view: Arc<View>,
    /// Whether the node has just started, and may not know the names on other nodes yet.
    pub lacks_facts: bool,
    /// Its endpoints.
    pub attachments: Arc<SharedMap<EndpointId, Attachment>>,
    /// The containers of this node's Docker.
    pub docker: Arc<DockerContainers>,
    /// How far the other nodes are.
    pub round_trips: Arc<RoundTrips>,
}

/// What has changed of a node's knowledge. It has no keys, and no endpoints or services of networks that the node has no part in.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Update {
    me: NodeId,
    host: IpAddr,
    intent: Option<Intent>,
    attachments: Option<Vec<Attachment>>,
    docker: Option<DockerContainers>,
    round_trips: Option<RoundTrips>,
    nodes: Vec<NodeNames>,
    /// The nodes that are not simply present.
    doubts: Vec<(NodeId, Presence)>,
    /// The nodes that lose packets.
    lossy: BTreeSet<NodeId>,
    /// Whether the lists of attachments and endpoints have only those that are new or changed.
    is_partial: bool,
    /// The attachments that are changed or gone, if the update is partial.
    outdated: Vec<EndpointId>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
struct NodeNames {
    node: NodeId,
    endpoints: Vec<Endpoint>,
    ejected: BTreeSet<EndpointId>,
    /// The endpoints that are changed or gone, if the update is partial.
    outdated: Vec<EndpointId>,
}

impl Knowledge {
    /// The update for somebody who has `before`, unless nothing has changed.
    pub fn update_since(&self, before: Option<&Self>) -> Option<Update> {
        fn changed<'a, T>(now: &'a Arc<T>, before: Option<&Arc<T>>) -> Option<&'a T> {
            before.is_none_or(|before| !Arc::ptr_eq(before, now)).then_some(&**now)
        }
        let networks = self.networks();
        let mut nodes = self.view.changed_nodes(&before.map(|it| Arc::clone(&it.view)).unwrap_or_default());
        let has_other_networks = before.is_some_and(|before| before.networks() != networks);
        if has_other_networks {
            nodes.extend(self.view.node_views().map(|(node, _)| node));
        }
        let base = before.filter(|_| !has_other_networks);
        let names = |node| {
            let [old, new] = [base, Some(self)]
                .map(|it| it.and_then(|it| it.view.node_view(node)).cloned().unwrap_or_default());
            let endpoints = new.endpoints_not_in(&old).filter(|it| networks.contains(&it.network));
            NodeNames {
                node,
                endpoints: endpoints.map(names_of).collect(),
                ejected: self.view.node(node).map(|fact| fact.ejected.clone()).unwrap_or_default(),
                outdated: old.endpoints_not_in(&new).map(|it| it.id).collect(),
            }
        };
        let known = base.map(|it| Arc::clone(&it.attachments)).unwrap_or_default();
        let changes = || self.attachments.changes_since(&known);
        let has_other_intent = has_other_networks
            || before.is_none_or(|before| names_differ(&before.intent, &self.intent, &networks));
        let presences = self.view.node_views().map(|(node, _)| (node, self.view.presence(node)));
        let attachments = changed(&self.attachments, before.map(|it| &it.attachments));
        let update = Update {
            me: self.me,
            host: self.host,
            intent: has_other_intent.then(|| names_in(&self.intent, &networks)),
            attachments: attachments.map(|_| changes().filter_map(|(_, _, new)| new.cloned()).collect()),
            is_partial: base.is_some(),
            outdated: changes().filter_map(|(id, old, _)| old.and(Some(*id))).collect(),
            docker: changed(&self.docker, before.map(|it| &it.docker)).cloned(),
            round_trips: before
                .is_none_or(|it| it.round_trips != self.round_trips)
                .then(|| (*self.round_trips).clone()),
            nodes: BTreeSet::from_iter(nodes).into_iter().map(names).collect(),
            lossy: self.view.lossy.clone(),
            doubts: presences.filter(|(_, presence)| *presence != Presence::Present).collect(),
        };
        let is_empty = update.intent.is_none()
            && update.attachments.is_none()
            && update.docker.is_none()
            && update.round_trips.is_none()
            && before.is_some_and(|it| Arc::ptr_eq(&it.view, &self.view) && it.host == self.host);
        (!is_empty).then_some(update)
    }

    fn networks(&self) -> BTreeSet<NetworkId> {
        self.attachments.values().map(|it| it.endpoint.network).collect()
    }
}

impl Update {
    /// The knowledge of somebody who had `before`.
    pub fn apply(self, before: Option<Knowledge>) -> Knowledge {
        let before = before.map(|it| (it.intent, it.view, it.attachments, it.docker, it.round_trips));
        let (intent, view, attachments, docker, round_trips) = before.unwrap_or_default();
        let Self { me, host, is_partial, .. } = self;
        let mut view = Arc::unwrap_or_clone(view);
        view.lossy = self.lossy;
        for NodeNames { node, endpoints, ejected, outdated } in self.nodes {
            let fact = NodeFact { ejected, ..NodeFact::new(host, 0, "") };
            let known = view.node_view(node).filter(|_| is_partial).map(|it| &it.endpoints);
            let endpoints = patched(known, &outdated, endpoints.into_iter().map(|it| (it.id, it)));
            *view.node_view_mut(node) = NodeView { fact: Some(fact), endpoints, ..NodeView::default() };
        }
        let present = Vec::from_iter(view.node_views().map(|(node, _)| (node, Presence::Present)));
        present.into_iter().chain(self.doubts).for_each(|(node, presence)| view.set_presence(node, presence));
        let changed = self.attachments.map(|new| {
            let new = new.into_iter().map(|it| (it.endpoint.id, it));
            patched(is_partial.then_some(&*attachments), &self.outdated, new)
        });
        Knowledge {
            me,
            host,
            intent: self.intent.map_or(intent, Arc::new),
            view: Arc::new(view),
            lacks_facts: false,
            attachments: changed.map_or(attachments, Arc::new),
            docker: self.docker.map_or(docker, Arc::new),
            round_trips: self.round_trips.map_or(round_trips, Arc::new),
        }
    }
}

fn patched<V: Clone>(
    known: Option<&SharedMap<EndpointId, V>>,
    outdated: &[EndpointId],
    new: impl Iterator<Item = (EndpointId, V)>,
) -> SharedMap<EndpointId, V> {
    let mut map = known.cloned().unwrap_or_default();
    for id in outdated {
        map.remove(id);
    }
    map.extend(new);
    map
}

/// The part of the intent on which the names in these networks depend.
fn names_in(intent: &Intent, networks: &BTreeSet<NetworkId>) -> Intent {
    let services = networks.iter().flat_map(|network| intent.services_in(*network));
    Intent {
        policies: intent.policies.clone(),
        nodes: intent.nodes.clone(),
        project_table: ProjectTable { hosts: intent.project_table.hosts.clone(), ..ProjectTable::default() },
        networks: intent.networks.clone(),
        services: services.map(|service| (service.id, service.clone())).collect(),
        ..Intent::default()
    }
}

/// Whether two intents differ in [that part](names_in).
fn names_differ(before: &Intent, after: &Intent, networks: &BTreeSet<NetworkId>) -> bool {
    let changes = after.services.changes_since(&before.services);
    let mut services = changes.flat_map(|(_, old, new)| [old, new]).flatten();
    (&before.policies, &before.nodes, &before.networks) != (&after.policies, &after.nodes, &after.networks)
        || before.project_table.hosts != after.project_table.hosts
        || services.any(|service| service.networks.iter().any(|network| networks.contains(network)))
}

/// An endpoint without its container's labels, which are large and have no bearing on names.
fn names_of(endpoint: &Endpoint) -> Endpoint {
    let mut endpoint = endpoint.clone();
    endpoint.container_info.iter_mut().for_each(|info| info.labels.clear());
    endpoint
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::codec;
    use crate::containers::names::{Asker, Directory};
    use crate::fixtures::{World, attachment, bare_service, create, network, node_id};

    fn knowledge(world: &World) -> Knowledge {
        Knowledge {
            me: world.me,
            host: [192, 0, 2, 1].into(),
            intent: Arc::new(world.intent.clone()),
            view: Arc::new(world.view.clone()),
            lacks_facts: false,
            attachments: Arc::new(world.attachments.clone()),
            docker: Arc::default(),
            round_trips: Arc::default(),
        }
    }

    #[test]
    fn a_copy_that_follows_the_updates_has_the_same_names() {
        let mut world = World::new();
        let network = world.network("mynet");
        let own = attachment(1, &network, [10, 1, 0, 1]);
        let other = attachment(2, &network, [10, 1, 0, 2]);
        let mut before: Option<Knowledge> = None;
        let mut copy = None;
        let mut resolves = |world: &World| {
            let now = knowledge(world);
            let bytes = codec::encode(&now.update_since(before.as_ref()).unwrap()).unwrap();
            let updated = codec::decode::<Update>(&bytes).unwrap().apply(copy.take());
            let Knowledge { intent, view, .. } = &*copy.insert(updated);
            assert!(now.update_since(Some(&now)).is_none() && intent.cluster.is_none());
            before = Some(now);
            let mut directory = Directory::default();
            directory.update(intent, view, world.me, &Arc::default());
            directory
                .addresses(&Asker::new(world.me, &[&own.endpoint], intent), other.endpoint.name.as_str())
                .is_some()
        };
        world.add_remote(2, other.clone());
        assert!(!resolves(&world), "the node has no part in this network yet");
        world.add_local(own.clone());
        assert!(resolves(&world));
        world.view.node_view_mut(node_id(2)).endpoints.clear();
        assert!(!resolves(&world));
    }

    #[test]
    fn an_update_has_only_the_changed_endpoints_unless_its_receiver_needs_all() {
        let mut world = World::new();
        let network = world.network("mynet");
        let add = |world: &mut World, n| {
            world.add_local(attachment(n, &network, [10, 1, 0, n]));
            world.add_remote(2, attachment(100 + n, &network, [10, 1, 0, 100 + n]));
        };
        (1..=50).for_each(|n| add(&mut world, n));
        let before = knowledge(&world);
        add(&mut world, 51);
        world.attachments.pop_first();
        world.view.node_view_mut(node_id(2)).endpoints.pop_first();
        let update = knowledge(&world).update_since(Some(&before)).unwrap();
        assert_eq!((update.attachments.as_ref().unwrap().len(), update.nodes[0].endpoints.len()), (1, 1));
        let copy = update.apply(Some(before));
        assert_eq!(*copy.attachments, world.attachments);
        assert!(copy.view.endpoints().eq(world.view.endpoints()));
    }

    #[test]
    fn an_update_has_only_the_services_of_the_nodes_networks() {
        let mut world = World::new();
        let networks = [world.network("mynet"), network(&mut world.intent, create(2, "far", &[])).unwrap()];
        world.add_local(attachment(1, &networks[0], [10, 1, 0, 1]));
        let mut known = knowledge(&world);
        let mut sent_after = |world: &World| {
            let before = std::mem::replace(&mut known, knowledge(world));
            known.update_since(Some(&before)).unwrap().intent.map(|intent| intent.services.len())
        };
        for (n, network, sent) in [(1, 1, None), (2, 0, Some(1))] {
            let service = bare_service(n, &[&networks[network]]);
            world.intent.services.insert(service.id, service);
            assert_eq!(sent_after(&world), sent);
        }
        world.add_local(attachment(2, &networks[1], [10, 0, 0, 2]));
        assert_eq!(sent_after(&world), Some(2));
    }
}
