//! The security identities of addresses in one epoch. A cluster may have 100,000 endpoints, so a change of one writes only the
//! entries of its container.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Endpoint, EndpointId, Multicast, NetworkId, NodeId, Vni};

use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::datapath::reconcile::desired::claims::{Claimant, Claims};
use crate::policies::{FORWARDED_VNI, Identity, Rulebook, SecurityIdentity, container_key};

/// The epoch, the network, and the addresses.
type Key = (u32, Option<Vni>, IpNet);

/// The security identity that an endpoint gives an address.
pub(super) type SecurityIdentityClaim = (Key, Claimant, SecurityIdentity);

/// What the security identities depend on, besides the policies and the endpoints.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Scope {
    me: NodeId,
    /// The networks in which security identities are needed.
    networks: BTreeMap<NetworkId, (Vni, Option<Multicast>)>,
    host_addresses: BTreeSet<IpAddr>,
    bridge_subnets: Vec<IpNet>,
}

/// The claims of all endpoints. If two claim one address, that with the lowest ids wins, as it does in the neighbour table.
#[derive(Debug, Default)]
pub(super) struct SecurityIdentities {
    /// `None` before the first epoch.
    scope: Option<Scope>,
    claims: Claims<Key, SecurityIdentity>,
    /// The claims of the other nodes' containers by their [`container_key`], and the facts that they were computed from.
    remote: BTreeMap<(NodeId, EndpointId), Vec<SecurityIdentityClaim>>,
    /// The endpoints of those nodes, each after its node and its container.
    members: BTreeSet<(NodeId, EndpointId, EndpointId)>,
    view: View,
}

impl Scope {
    pub(super) fn new(
        me: NodeId,
        networks: &BTreeSet<NetworkId>,
        intent: &Intent,
        host_addresses: BTreeSet<IpAddr>,
        bridge_subnets: Vec<IpNet>,
    ) -> Self {
        let described = |id: &NetworkId| {
            intent.networks.get(id).map(|network| (*id, (network.vni, network.multicast.clone())))
        };
        Self { me, networks: networks.iter().filter_map(described).collect(), host_addresses, bridge_subnets }
    }
}

impl SecurityIdentities {
    /// Begins an epoch. Its `table` gets the security identities of all that is no endpoint.
    pub(super) fn new(
        scope: Scope,
        book: &mut Rulebook,
        table: &mut BTreeMap<Key, SecurityIdentity>,
    ) -> Self {
        let outside = book.identify_outside(&scope.host_addresses, &scope.bridge_subnets);
        *table = outside
            .into_iter()
            .map(|(prefix, security_identity)| ((book.epoch(), None, prefix), security_identity))
            .collect();
        for address in &scope.host_addresses {
            let key = (book.epoch(), Vni::new(FORWARDED_VNI).ok(), (*address).into());
            table.insert(key, book.identify_forwarded(*address));
        }
        Self { scope: Some(scope), ..Self::default() }
    }

    pub(super) fn has_scope(&self, scope: &Scope) -> bool {
        self.scope.as_ref() == Some(scope)
    }

    /// Adds the claims of a container on this node, and returns them.
    pub(super) fn add_local(
        &mut self,
        all: &[Attachment],
        intent: &Intent,
        book: &mut Rulebook,
    ) -> Vec<SecurityIdentityClaim> {
        let Some(me) = self.scope.as_ref().map(|scope| scope.me) else { return Vec::new() };
        let endpoints = Vec::from_iter(all.iter().map(|it| &it.endpoint));
        self.add(me, &endpoints, intent, book)
    }

    pub(super) fn remove<'a>(&mut self, claims: impl Iterator<Item = &'a SecurityIdentityClaim>) {
        claims.for_each(|(key, claimant, _)| self.claims.remove(*key, *claimant));
    }

    /// Replaces the claims of the other nodes' containers whose endpoints have changed.
    pub(super) fn follow_facts(&mut self, intent: &Intent, view: &View, book: &mut Rulebook) {
        let Some(me) = self.scope.as_ref().filter(|it| !it.networks.is_empty()).map(|it| it.me) else {
            return;
        };
        let before = std::mem::replace(&mut self.view, view.clone());
        for node in view.changed_nodes(&before).into_iter().filter(|node| *node != me) {
            let [old, new] = [&before, view].map(|view| view.node_view(node).cloned().unwrap_or_default());
            let mut containers = BTreeSet::new();
            for (id, old, new) in new.endpoints.changes_since(&old.endpoints) {
                let [old, new] = [old, new].map(|endpoint| endpoint.map(container_key));
                if let Some(container) = old {
                    self.members.remove(&(node, container, *id));
                }
                self.members.extend(new.map(|container| (node, container, *id)));
                containers.extend(old.into_iter().chain(new));
            }
            // All go first, because an endpoint may have moved from one container to another.
            for container in &containers {
                let former = self.remote.remove(&(node, *container));
                self.remove(former.iter().flatten());
            }
            for container in containers {
                let [first, last] =
                    [0, u8::MAX].map(|byte| (node, container, EndpointId::from_bytes([byte; 16])));
                let members = self.members.range(first..=last);
                let endpoints = Vec::from_iter(members.filter_map(|(.., id)| new.endpoints.get(id)));
                let claims = self.add(node, &endpoints, intent, book);
                if !claims.is_empty() {
                    self.remote.insert((node, container), claims);
                }
            }
        }
    }

    /// Brings the epoch's `table` up to date, and returns the keys at which it has changed.
    pub(super) fn resolve(&mut self, table: &mut BTreeMap<Key, SecurityIdentity>) -> BTreeSet<Key> {
        let mut changed = BTreeSet::new();
        self.claims.resolve(table, &mut changed);
        changed
    }

    /// Adds the claims of the container with these endpoints, and returns them.
    fn add(
        &mut self,
        node: NodeId,
        endpoints: &[&Endpoint],
        intent: &Intent,
        book: &mut Rulebook,
    ) -> Vec<SecurityIdentityClaim> {
        let mut added = Vec::new();
        let container = Identity::of(endpoints.iter().copied(), intent);
        for endpoint in endpoints {
            let network = self.scope.as_ref().and_then(|scope| scope.networks.get(&endpoint.network));
            let Some((vni, multicast)) = network else { continue };
            let identity = container.clone().through(endpoint, intent);
            let further = multicast.iter().flat_map(|it| it.further_addresses(endpoint));
            for address in endpoint.addresses().chain(further) {
                let security_identity = if endpoint.is_of_host() {
                    book.identify_host(address)
                } else {
                    book.identify_endpoint(&identity, address)
                };
                added.push((
                    (book.epoch(), Some(*vni), address.into()),
                    Claimant::Endpoint(node, endpoint.id),
                    security_identity,
                ));
            }
        }
        added.shrink_to_fit();
        for (key, claimant, security_identity) in &added {
            self.claims.add(*key, *claimant, *security_identity);
        }
        added
    }
}
