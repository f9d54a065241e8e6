//! Computes the tables of endpoints, networks and peers that a node should have.
//!
//! A cluster may have 100,000 endpoints, and a change of one must not cost a pass over all of them. So the FDB and the
//! neighbour table are kept between updates, together with all claims on their keys. An update only visits the
//! endpoints of nodes whose facts have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use overlay_api::model::{
    Endpoint, EndpointId, MacAddr, NetworkId, NodeId, ServiceId, TunnelStage, UnderlayFamily, Vni,
};

use super::claims::{Claimant, Claims};
use super::{Host, NO_DEVICE, effective_mtu};
use crate::cluster::facts::{NodeFact, NodeView, View};
use crate::cluster::intent::{IndexedMap, Intent};
use crate::cluster::model::{Attachment, Network, Service};
use crate::cluster::shared::SharedMap;
use crate::datapath::direct_routing::{self, Obstacle};
use crate::datapath::reconcile::scope::{self, Changed};
use crate::datapath::reconcile::tables::{
    Destination, Keys, NetworkEntry, NodeEntry, Source, Tables, TunnelEntry, VtepEntry,
};

/// The tables that a node should have, and the state from which they were computed.
#[derive(Debug, Clone, Default)]
pub struct DesiredTables {
    tables: Tables,
    fdb: Claims<(Vni, MacAddr), Destination>,
    neighbours: Claims<(Vni, IpAddr), MacAddr>,
    /// The networks that have a local endpoint. Only endpoints in these have claims.
    networks: Vnis,
    /// The services whose virtual addresses have claims in these networks.
    services: IndexedMap<ServiceId, Service>,
    local: BTreeMap<EndpointId, LocalEndpoint>,
    /// How many of them each network has.
    local_counts: BTreeMap<NetworkId, usize>,
    gateways: BTreeSet<(Vni, IpAddr)>,
    peers: BTreeMap<NodeId, Peer>,
    /// What has changed since [`DesiredTables::take_changes`].
    changes: Keys,
}

type Vnis = BTreeMap<NetworkId, Vni>;

/// An endpoint of this node. It has no interface index until its device exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LocalEndpoint {
    claimant: Claimant,
    network: NetworkId,
    source: Source,
    ifindex: Option<u32>,
}

/// The state of another node from which its claims are computed.
#[derive(Debug, Clone)]
pub(super) struct Peer {
    node_view: Arc<NodeView>,
    pub(super) vtep: IpAddr,
}

impl DesiredTables {
    /// Updates the tables for `host` and returns them. They contain only networks that have a local endpoint, and only
    /// peers with the same underlay address family as the host. The result depends only on the arguments. The state of
    /// earlier calls only saves time.
    ///
    /// While a cluster is partitioned, two endpoints may claim the same IP or MAC address in a network. All nodes then
    /// choose the same winner: the endpoint with the lowest (node, endpoint) ids. There are two exceptions: a local
    /// endpoint keeps its own MAC address, and no endpoint can take the address of a gateway or a service.
    ///
    /// `ifindexes` has the interface indexes of the VXLAN device and of the veth pairs' host ends, by name. A local
    /// endpoint that is not in it has no device yet, so it gets no entry that would refer to the device.
    ///
    /// With `changed`, the update visits only the local endpoints that have changed.
    pub fn update(
        &mut self,
        host: &Host<'_>,
        intent: &Intent,
        view: &View,
        attachments: &SharedMap<EndpointId, Attachment>,
        ifindexes: &BTreeMap<String, u32>,
        changed: Option<&Changed>,
    ) -> &Tables {
        let peers = peers(host, view);
        // A node that has been a peer has the same claimants in both roles.
        self.update_peer(host.me, None);
        let visited = changed.map_or(attachments, |it| &it.attachments).iter();
        let new = visited.filter_map(|(id, it)| Some((*id, LocalEndpoint::of(host, intent, it, ifindexes)?)));
        let old = scope::take(&mut self.local, changed.map(|it| &it.endpoints));
        self.replace_local(&old, new.collect());
        let networks = BTreeMap::from_iter(
            self.local_counts.keys().filter_map(|id| Some((*id, intent.networks.get(id)?))),
        );
        let gateways =
            networks.values().flat_map(|it| it.subnets.iter().map(|subnet| (it.vni, subnet.gateway)));
        let former = std::mem::replace(&mut self.gateways, gateways.collect());
        former.difference(&self.gateways).for_each(|key| self.neighbours.remove(*key, Claimant::Gateway));
        for key in self.gateways.difference(&former) {
            self.neighbours.add(*key, Claimant::Gateway, MacAddr::gateway(key.0));
        }
        let vnis = networks.values().map(|network| (network.id, network.vni)).collect();
        self.update_vips(intent, &vnis);
        self.update_networks(vnis);
        let gone: Vec<NodeId> = self.peers.keys().filter(|node| !peers.contains_key(node)).copied().collect();
        gone.into_iter().for_each(|node| self.update_peer(node, None));
        peers.iter().for_each(|(node, peer)| self.update_peer(*node, Some(peer)));
        self.resolve();

        self.changes.small_tables = true;
        self.tables.node = node(host, ifindexes);
        self.tables.vteps = vteps(host, view, &peers);
        for (node, peer) in &peers {
            if let Some(entry) = self.tables.vteps.get_mut(&peer.vtep).filter(|entry| entry.vpn.is_none()) {
                entry.may_route_directly |= Obstacle::between(intent, view, host.me, *node).is_none();
            }
        }
        // A client's packets may come through any node.
        let narrowest = self.tables.vteps.values().map(|peer| peer.mtu).min().unwrap_or(u16::MAX);
        let entry = |network: &Network| {
            let mtu =
                effective_mtu(network, view, host.underlay).min(narrowest).max(*network.mtu_range().start());
            (network.vni, network_entry(network, mtu))
        };
        self.tables.networks = networks.values().copied().map(entry).collect();
        for (_, fact) in view.departed().filter(|(_, fact)| is_reachable(host, fact.vtep)) {
            self.tables.vteps.entry(fact.vtep).or_insert_with(|| vtep_entry(host, fact));
        }
        &self.tables
    }

    /// Does the same as [`DesiredTables::update`] if nothing but the endpoints of these nodes has changed since the last update.
    /// The other nodes cost no time.
    pub fn update_endpoints(&mut self, view: &View, nodes: &[NodeId]) {
        for node in nodes {
            if let Some((peer, node_view)) = self.peers.get(node).zip(view.node_view(*node)) {
                let peer = Peer { node_view: Arc::clone(node_view), vtep: peer.vtep };
                self.update_peer(*node, Some(&peer));
            }
        }
        self.resolve();
    }

    /// The tables as of the last update.
    pub const fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Returns where the tables have changed since the last call.
    pub(in crate::datapath::reconcile) fn take_changes(&mut self) -> Keys {
        std::mem::take(&mut self.changes)
    }

    fn resolve(&mut self) {
        self.fdb.resolve(&mut self.tables.fdb, &mut self.changes.fdb);
        self.neighbours.resolve(&mut self.tables.neighbours, &mut self.changes.neighbours);
    }

    /// All old entries go first, because a device may have passed from one endpoint to another.
    fn replace_local(
        &mut self,
        old: &BTreeMap<EndpointId, LocalEndpoint>,
        new: BTreeMap<EndpointId, LocalEndpoint>,
    ) {
        for (id, it) in old.iter().filter(|(id, it)| new.get(id) != Some(it)) {
            it.neighbours().for_each(|key| self.neighbours.remove(key, it.claimant));
            if let Some(ifindex) = it.ifindex {
                self.fdb.remove((it.source.vni, it.source.mac), Claimant::LocalEndpoint(*id));
                self.tables.sources.remove(&ifindex);
                self.changes.sources.insert(ifindex);
            }
            self.local_counts.entry(it.network).and_modify(|count| *count -= 1);
        }
        for (id, it) in new.iter().filter(|(id, it)| old.get(id) != Some(it)) {
            it.neighbours().for_each(|key| self.neighbours.add(key, it.claimant, it.source.mac));
            if let Some(ifindex) = it.ifindex {
                let to = Destination::Local { ifindex };
                self.fdb.add((it.source.vni, it.source.mac), Claimant::LocalEndpoint(*id), to);
                self.tables.sources.extend((ifindex != NO_DEVICE).then_some((ifindex, it.source)));
                self.changes.sources.insert(ifindex);
            }
            *self.local_counts.entry(it.network).or_default() += 1;
        }
        self.local_counts.retain(|_, count| *count > 0);
        self.local.extend(new);
    }

    /// Replaces the claims of the services that have changed, or of all if this node will be in other `networks`.
    fn update_vips(&mut self, intent: &Intent, networks: &Vnis) {
        let before = std::mem::replace(&mut self.services, intent.services.clone());
        let services: Vec<&Service> = if *networks == self.networks {
            intent.services.changes_since(&before).flat_map(|(_, old, new)| [old, new]).flatten().collect()
        } else {
            before.values().chain(intent.services.values()).collect()
        };
        let vips = || services.iter().flat_map(|service| &service.vips);
        for (vni, address) in vips().filter_map(|vip| Some((*self.networks.get(&vip.network)?, vip.address)))
        {
            self.neighbours.remove((vni, address), Claimant::Service);
        }
        for vip in vips() {
            if let Some(&vni) = networks.get(&vip.network)
                && intent.service_with_vip(vip.network, vip.address).is_some()
            {
                self.neighbours.add((vni, vip.address), Claimant::Service, MacAddr::gateway(vni));
            }
        }
    }

    /// Removes the peers' claims in the networks that this node has left, and adds those in the networks that it has joined.
    fn update_networks(&mut self, networks: Vnis) {
        if networks == self.networks {
            return;
        }
        let before = std::mem::replace(&mut self.networks, networks);
        for (node, peer) in self.peers.clone() {
            for endpoint in peer.node_view.endpoints.values() {
                let [old, new] = [&before, &self.networks].map(|vnis| vnis.get(&endpoint.network).copied());
                if old != new {
                    self.remove_claims(node, endpoint, old);
                    self.add_claims(node, endpoint, new, peer.vtep);
                }
            }
        }
    }

    /// Replaces the claims of those of a peer's endpoints that have changed.
    fn update_peer(&mut self, node: NodeId, peer: Option<&Peer>) {
        let is_same = |(a, b): (&Peer, &Peer)| Arc::ptr_eq(&a.node_view, &b.node_view) && a.vtep == b.vtep;
        if self.peers.get(&node).zip(peer).is_some_and(is_same) {
            return;
        }
        let before = self.peers.remove(&node);
        let nothing = NodeView::default();
        let (old_unless_moved, new_unless_moved) = match before.as_ref().zip(peer) {
            Some((old, new)) if old.vtep == new.vtep => (&*old.node_view, &*new.node_view),
            _ => (&nothing, &nothing),
        };
        for endpoint in before.iter().flat_map(|old| old.node_view.endpoints_not_in(new_unless_moved)) {
            self.remove_claims(node, endpoint, self.networks.get(&endpoint.network).copied());
        }
        let Some(peer) = peer else { return };
        for endpoint in peer.node_view.endpoints_not_in(old_unless_moved) {
            self.add_claims(node, endpoint, self.networks.get(&endpoint.network).copied(), peer.vtep);
        }
        self.peers.insert(node, peer.clone());
    }

    /// Adds the claims of a peer's endpoint. It has none without a `vni`.
    fn add_claims(&mut self, node: NodeId, endpoint: &Endpoint, vni: Option<Vni>, vtep: IpAddr) {
        let Some(vni) = vni else { return };
        let claimant = Claimant::Endpoint(node, endpoint.id);
        self.fdb.add((vni, endpoint.mac), claimant, Destination::Remote { vtep, forward: endpoint.forward });
        for address in endpoint.addresses() {
            self.neighbours.add((vni, address), claimant, endpoint.mac);
        }
    }

    /// Removes the claims that [`Self::add_claims`] added.
    fn remove_claims(&mut self, node: NodeId, endpoint: &Endpoint, vni: Option<Vni>) {
        let Some(vni) = vni else { return };
        let claimant = Claimant::Endpoint(node, endpoint.id);
        self.fdb.remove((vni, endpoint.mac), claimant);
        for address in endpoint.addresses() {
            self.neighbours.remove((vni, address), claimant);
        }
    }
}

impl LocalEndpoint {
    fn of(
        host: &Host<'_>,
        intent: &Intent,
        attachment: &Attachment,
        ifindexes: &BTreeMap<String, u32>,
    ) -> Option<Self> {
        let Endpoint { id, network, mac, ip4, ip6, forward, .. } = attachment.endpoint;
        let vni = intent.networks.get(&network)?.vni;
        let (serves, is_host) = (attachment.serves(), attachment.netns.is_host());
        let source = Source { vni, mac, ip4, ip6, forward, serves, is_host };
        let ifindex = host.device_of(attachment, ifindexes);
        Some(Self { claimant: Claimant::Endpoint(host.me, id), network, source, ifindex })
    }

    fn neighbours(&self) -> impl Iterator<Item = (Vni, IpAddr)> {
        let Source { vni, ip4, ip6, .. } = self.source;
        ip4.map(IpAddr::V4).into_iter().chain(ip6.map(IpAddr::V6)).map(move |address| (vni, address))
    }
}

fn node(host: &Host<'_>, ifindexes: &BTreeMap<String, u32>) -> Option<NodeEntry> {
    let index_of = |device| ifindexes.get(device).copied().and_then(NonZeroU32::new);
    host.underlay.map(|underlay| NodeEntry {
        underlay_ifindex: underlay.ifindex,
        uplinks: std::array::from_fn(|n| underlay.others.get(n).map_or(0, |uplink| uplink.ifindex)),
        vxlan_ifindex: index_of(&host.config.vxlan_device),
        gateway_ifindex: index_of(&host.config.gateway_device),
        vtep: underlay.vtep,
        data_port: host.config.data_port,
        mark: host.mark,
        xdp_tx: underlay.takes_xdp_tx(),
        xdp_vlan: underlay.vlan.as_ref().map(|vlan| vlan.id),
        ipsec: underlay.ipsec && underlay.tunnel < TunnelStage::Sending,
        direct_routing: direct_routing::is_offered(host.config, underlay),
        idle: host.config.idle,
        tunnel: (underlay.tunnel != TunnelStage::Off).then(|| TunnelEntry {
            stage: underlay.tunnel,
            ifindex: index_of(&host.config.tunnel_device),
            address: underlay.advertised,
            gossip_port: host.config.gossip_port,
            api_port: host.config.api_port,
        }),
    })
}

fn network_entry(network: &Network, mtu: u16) -> NetworkEntry {
    let gateways = || network.subnets.iter().map(|subnet| subnet.gateway);
    NetworkEntry {
        mtu,
        gateway4: gateways().find_map(|gateway| match gateway {
            IpAddr::V4(gateway) => Some(gateway),
            IpAddr::V6(_) => None,
        }),
        gateway6: gateways().find_map(|gateway| match gateway {
            IpAddr::V4(_) => None,
            IpAddr::V6(gateway) => Some(gateway),
        }),
        internal: network.options.internal,
        metadata: network.options.metadata,
    }
}

/// Whether the underlay leads to another node with this VTEP. One with this host's own address is this host's former
/// membership, from before it joined the cluster again. Packets for it would come back to this host.
fn is_reachable(host: &Host<'_>, vtep: IpAddr) -> bool {
    host.underlay
        .is_none_or(|own| vtep != own.advertised && UnderlayFamily::of(vtep) == UnderlayFamily::of(own.vtep))
}

/// Returns the other nodes that are alive and reachable through the underlay.
pub(super) fn peers(host: &Host<'_>, view: &View) -> BTreeMap<NodeId, Peer> {
    view.node_views()
        .filter(|(node, _)| *node != host.me)
        .filter_map(|(node, node_view)| {
            let vtep = node_view.fact.as_ref()?.vtep;
            is_reachable(host, vtep).then(|| (node, Peer { node_view: Arc::clone(node_view), vtep }))
        })
        .collect()
}

pub(super) fn vteps(
    host: &Host<'_>,
    view: &View,
    peers: &BTreeMap<NodeId, Peer>,
) -> BTreeMap<IpAddr, VtepEntry> {
    let mut vteps: BTreeMap<IpAddr, VtepEntry> = BTreeMap::new();
    for fact in peers.keys().filter_map(|node| view.node(*node)) {
        let new = vtep_entry(host, fact);
        // When a host joins again as a new node, both nodes have the same address until the old one is known to be
        // dead.
        let entry = vteps.entry(fact.vtep).or_insert(new);
        entry.mtu = entry.mtu.min(new.mtu);
    }
    vteps
}

fn vtep_entry(host: &Host<'_>, peer: &NodeFact) -> VtepEntry {
    let own = host.underlay.map_or(u16::MAX, |underlay| underlay.mtu);
    let path = host.path_mtus.get(&peer.vtep).copied().unwrap_or(u16::MAX);
    let mtu = own.min(peer.underlay_mtu).min(path).saturating_sub(UnderlayFamily::of(peer.vtep).overhead());
    let vpn = host.underlay.and_then(|own| own.vpn_to(peer.vtep)).map(|vpn| vpn.ifindex);
    VtepEntry { mtu, vpn, may_route_directly: false }
}
