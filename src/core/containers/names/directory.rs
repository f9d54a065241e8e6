//! The indexes of a cluster's names and addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::{Endpoint, EndpointId, Name, NetworkId, NodeId, ServiceId};

use crate::cluster::facts::{NodeView, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;
use crate::cluster::reachability::RoundTrips;
use crate::services::status::Pool;

/// An endpoint and its node.
type Holder = (NodeId, EndpointId);

/// The first holder in the order of an index.
const FIRST_HOLDER: Holder = (NodeId::from_bytes([0; 16]), EndpointId::from_bytes([0; 16]));

/// Finds the endpoints of a network by something that they have.
type Index<K> = BTreeSet<(NetworkId, K, Holder)>;

/// All names and addresses of a cluster, as one node knows them.
#[derive(Default)]
pub struct Directory {
    pub(super) me: NodeId,
    pub(super) intent: Arc<Intent>,
    /// How far the other nodes are, for services that prefer the nearest backends.
    pub round_trips: Arc<RoundTrips>,
    services: BTreeSet<(Key, ServiceId)>,
    /// The facts of the other nodes, as of the last update.
    view: Arc<View>,
    nodes: BTreeMap<NodeId, Arc<NodeView>>,
    by_name: Index<Key>,
    by_address: Index<IpAddr>,
    by_service: Index<Name>,
}

/// A name in lower case, with its labels in reverse order. So the names below one name are neighbours in an index.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Key(String);

impl Key {
    fn of(name: &str) -> Self {
        Self(name.rsplit('.').collect::<Vec<_>>().join(".").to_ascii_lowercase())
    }

    /// The start of all keys below `name`.
    fn below(name: &str) -> Self {
        Self(Self::of(name).0 + ".")
    }
}

impl Directory {
    /// Takes over a newer state. `local` has the endpoints on this node, `me`, whose facts in `view` can be older. Only
    /// services and nodes that have changed cost anything.
    pub fn update(&mut self, intent: &Arc<Intent>, view: &Arc<View>, me: NodeId, local: &Arc<NodeView>) {
        if me != self.me {
            *self = Self { me, ..Self::default() };
        }
        if !Arc::ptr_eq(&self.intent, intent) {
            let before = std::mem::replace(&mut self.intent, Arc::clone(intent));
            for (id, old, new) in intent.services.changes_since(&before.services) {
                for (service, is_present) in
                    old.map(|it| (it, false)).into_iter().chain(new.map(|it| (it, true)))
                {
                    set(&mut self.services, (Key::of(service.name.as_str()), *id), is_present);
                }
            }
        }
        if self.nodes.get(&me).is_none_or(|old| !Arc::ptr_eq(old, local)) {
            self.replace(me, Some(local));
        }
        // Most queries find everything as the last one left it.
        if !Arc::ptr_eq(&self.view, view) {
            let before = std::mem::replace(&mut self.view, Arc::clone(view));
            for node in view.changed_nodes(&before).into_iter().filter(|node| *node != me) {
                self.replace(node, view.node_view(node));
            }
        }
    }

    fn replace(&mut self, node: NodeId, facts: Option<&Arc<NodeView>>) {
        let new = facts.cloned().unwrap_or_default();
        let old = match facts {
            Some(facts) => self.nodes.insert(node, Arc::clone(facts)),
            None => self.nodes.remove(&node),
        };
        let old = old.unwrap_or_default();
        for endpoint in old.endpoints_not_in(&new) {
            self.index(node, endpoint, false);
        }
        for endpoint in new.endpoints_not_in(&old) {
            self.index(node, endpoint, true);
        }
    }

    /// Adds an endpoint to the indexes, or removes it from them.
    fn index(&mut self, node: NodeId, endpoint: &Endpoint, is_present: bool) {
        let network = endpoint.network;
        let holder = (node, endpoint.id);
        for name in endpoint.names().map(Name::as_str).chain(endpoint.dns_names()) {
            set(&mut self.by_name, (network, Key::of(name), holder), is_present);
        }
        for address in endpoint.addresses() {
            set(&mut self.by_address, (network, address, holder), is_present);
        }
        if let Some(membership) = &endpoint.service {
            set(&mut self.by_service, (network, membership.service.clone(), holder), is_present);
        }
    }

    /// The endpoints that have this among their names.
    pub(super) fn named(&self, network: NetworkId, name: &str) -> Vec<(NodeId, &Endpoint)> {
        self.holders(&self.by_name, network, &Key::of(name))
    }

    /// The endpoints with this address.
    pub(super) fn at(&self, network: NetworkId, address: IpAddr) -> Vec<(NodeId, &Endpoint)> {
        self.holders(&self.by_address, network, &address)
    }

    /// The backends of a service, in whatever state.
    pub(super) fn backends(&self, network: NetworkId, service: &Service) -> Vec<(NodeId, &Endpoint)> {
        self.holders(&self.by_service, network, &service.name)
    }

    pub(super) fn pool(&self, members: &[(NodeId, &Endpoint)]) -> Pool<'_> {
        Pool::new(&self.intent, &self.view, members)
    }

    pub(super) fn service(&self, network: NetworkId, name: &str) -> Option<&Service> {
        let key = Key::of(name);
        self.first_service(network, &key, |other| *other == key)
    }

    /// Whether the name of an endpoint or a service ends with a dot and `name`.
    pub(super) fn has_names_below(&self, network: NetworkId, name: &str) -> bool {
        let start = Key::below(name);
        let is_below = |key: &Key| key.0.starts_with(&start.0);
        let next = self.by_name.range((network, start.clone(), FIRST_HOLDER)..).next();
        next.is_some_and(|(id, key, _)| *id == network && is_below(key))
            || self.first_service(network, &start, is_below).is_some()
    }

    /// The first service of the network among those from `start` on, as long as their names match.
    fn first_service(
        &self,
        network: NetworkId,
        start: &Key,
        matches: impl Fn(&Key) -> bool,
    ) -> Option<&Service> {
        let named =
            self.services.range((start.clone(), ServiceId::default())..).take_while(|(key, _)| matches(key));
        let mut services = named.filter_map(|(_, id)| self.intent.services.get(id));
        services.find(|service| service.networks.contains(&network))
    }

    fn holders<K: Ord + Clone>(
        &self,
        index: &Index<K>,
        network: NetworkId,
        key: &K,
    ) -> Vec<(NodeId, &Endpoint)> {
        let entries = index.range((network, key.clone(), FIRST_HOLDER)..);
        let entries = entries.take_while(|(id, at, _)| *id == network && at == key);
        entries
            .filter_map(|(.., (node, id))| Some((*node, self.nodes.get(node)?.endpoints.get(id)?)))
            .collect()
    }
}

fn set<T: Ord>(index: &mut BTreeSet<T>, key: T, is_present: bool) {
    if is_present {
        index.insert(key);
    } else {
        index.remove(&key);
    }
}
