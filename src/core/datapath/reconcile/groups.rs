//! What the kernel should have for networks with multicast. It follows the forwarding database, so an endpoint or a peer gets copies
//! exactly as long as it gets other packets of the network.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use overlay_api::model::{EndpointId, MacAddr, Multicast, NodeId, Vni};

use super::tables::{Destination, Tables};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Network};
use crate::cluster::shared::SharedMap;
use crate::multicast::{self, Memberships};

/// How many endpoints of one node get a packet at most, and how many peers.
pub const MAX_RECEIVERS: usize = 256;
/// The group of a network's containers.
pub const EVERYBODY: IpAddr = IpAddr::V4(Ipv4Addr::BROADCAST);
/// The group of all its endpoints, for ARP and Neighbour Discovery about shared addresses.
pub const NEIGHBOURS: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// The groups and the shared addresses of the networks that have an endpoint on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupTables {
    /// The groups that anybody has joined.
    pub groups: BTreeMap<(Vni, IpAddr), Receivers>,
    /// Each shared address once without an endpoint, and once with each that may use it.
    pub shared: BTreeSet<(Vni, IpAddr, Option<MacAddr>)>,
}

/// Those who get a group's packets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Receivers {
    /// The indexes of the host devices of this node's endpoints.
    pub devices: BTreeSet<u32>,
    /// The VTEPs of the peers.
    pub peers: BTreeSet<IpAddr>,
    /// Whether further devices have no room, and further peers.
    pub lacks: [bool; 2],
    /// The copies a second that one sender may cause.
    pub rate: u32,
}

/// What the tables are computed from.
pub struct GroupSources<'a> {
    /// This node.
    pub me: NodeId,
    /// What users asked for.
    pub intent: &'a Intent,
    /// The facts of the nodes.
    pub view: &'a View,
    /// Whether these are complete.
    pub complete: bool,
    /// This node's endpoints.
    pub attachments: &'a SharedMap<EndpointId, Attachment>,
    /// Their groups.
    pub memberships: &'a Memberships,
    /// The tables of endpoints, as the kernel has them.
    pub tables: &'a Tables,
    /// The copies a second that one sender may cause.
    pub rate: u32,
}

impl GroupSources<'_> {
    /// The tables that the node should have. A peer whose facts are unknown keeps what it has in the `observed` ones.
    pub fn desired(&self, observed: &GroupTables) -> GroupTables {
        let mut desired = GroupTables::default();
        let has_multicast = multicast::is_used(self.intent);
        let local = BTreeSet::from_iter(
            self.attachments.values().take_while(|_| has_multicast).map(|it| it.endpoint.network),
        );
        for network in local.iter().filter_map(|id| self.intent.networks.get(id)) {
            if let Some(multicast) = &network.multicast {
                self.add_network(network, multicast, observed, &mut desired);
            }
        }
        for receivers in desired.groups.values_mut() {
            receivers.lacks = [truncate(&mut receivers.devices), truncate(&mut receivers.peers)];
            receivers.rate = self.rate;
        }
        desired
    }

    fn add_network(
        &self,
        network: &Network,
        multicast: &Multicast,
        observed: &GroupTables,
        desired: &mut GroupTables,
    ) {
        let vni = network.vni;
        let remote: BTreeMap<MacAddr, IpAddr> = (self.tables.fdb.iter())
            .filter_map(|((of, mac), to)| match to {
                Destination::Remote { vtep, .. } if *of == vni => Some((*mac, *vtep)),
                _ => None,
            })
            .collect();
        let peers = BTreeSet::from_iter(remote.values().copied());
        let mut unknown = peers.clone();
        let mut groups: BTreeMap<IpAddr, Receivers> = BTreeMap::new();
        for (_, fact) in self.view.nodes().filter(|(_, fact)| peers.contains(&fact.vtep)) {
            if self.complete {
                unknown.remove(&fact.vtep);
            }
            for (_, group) in
                fact.groups.iter().filter(|(of, group)| *of == network.id && group.is_multicast())
            {
                groups.entry(*group).or_default().peers.insert(fact.vtep);
            }
        }
        for ((_, group), before) in
            observed.groups.iter().filter(|((of, group), _)| *of == vni && group.is_multicast())
        {
            for peer in before.peers.intersection(&unknown) {
                groups.entry(*group).or_default().peers.insert(*peer);
            }
        }
        let mut everybody = Receivers { peers, ..Receivers::default() };
        let mut neighbours = everybody.clone();
        for Attachment { endpoint, .. } in
            self.attachments.values().filter(|it| it.endpoint.network == network.id)
        {
            let Some(Destination::Local { ifindex }) = self.tables.fdb.get(&(vni, endpoint.mac)) else {
                continue;
            };
            neighbours.devices.insert(*ifindex);
            everybody.devices.extend((!endpoint.is_of_host()).then_some(ifindex));
            for group in self.memberships.of(endpoint.id) {
                groups.entry(group).or_default().devices.insert(*ifindex);
            }
        }
        let broadcasts = network.subnets.iter().map(|subnet| subnet.net.broadcast()).filter(IpAddr::is_ipv4);
        groups.extend(broadcasts.chain([EVERYBODY]).map(|address| (address, everybody.clone())));
        groups.extend((!multicast.shared.is_empty()).then_some((NEIGHBOURS, neighbours)));
        desired.groups.extend(groups.into_iter().map(|(group, receivers)| ((vni, group), receivers)));

        self.add_shared(network, multicast, desired);
        let is_spared = |(of, address, mac): &&(Vni, IpAddr, Option<MacAddr>)| {
            let vtep = mac.and_then(|mac| remote.get(&mac));
            *of == vni
                && multicast.shared.contains_key(address)
                && vtep.is_some_and(|vtep| unknown.contains(vtep))
        };
        desired.shared.extend(observed.shared.iter().filter(is_spared));
    }

    /// A backend needs no health for that: those who share an address check each other.
    fn add_shared(&self, network: &Network, multicast: &Multicast, desired: &mut GroupTables) {
        for (address, name) in &multicast.shared {
            desired.shared.insert((network.vni, *address, None));
            let Some(service) = self.intent.service_named(name) else { continue };
            let backends = self.view.backends_with(self.me, self.attachments).filter(|(node, endpoint)| {
                endpoint.network == network.id
                    && service.is_backend(endpoint)
                    && self.intent.check_in_service(*node, service).is_ok()
            });
            desired.shared.extend(backends.map(|(_, endpoint)| (network.vni, *address, Some(endpoint.mac))));
        }
    }
}

/// Keeps as many receivers as have room, and returns whether there were more.
fn truncate<T: Ord + Copy>(receivers: &mut BTreeSet<T>) -> bool {
    receivers.iter().nth(MAX_RECEIVERS).copied().map(|first| receivers.split_off(&first)).is_some()
}
