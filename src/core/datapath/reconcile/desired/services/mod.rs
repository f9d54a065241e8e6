//! Computes the service tables that a node should have.

mod backends;
mod basis;
mod builder;
mod detours;
mod host_ports;
mod index;
mod shortage;

pub use index::ServiceIndex;
pub use shortage::Shortage;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::{
    Endpoint, EndpointId, Level, MacAddr, NetworkId, NodeId, Publish, PublishMode, ServiceId, Vni,
};

use self::builder::ServiceBuilder;
use super::Host;
use crate::cluster::facts::{Presence, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Service};
use crate::cluster::reachability::RoundTrips;
use crate::cluster::shared::SharedMap;
use crate::cluster::underlay::is_link_local;
use crate::datapath::reconcile::tables::{
    AddressEntry, BackendEntry, BackendLocation, Lookups, PortKey, ServiceTables,
};
use crate::services::declared::Members;
use crate::services::lb::{
    BackendSlot, FreeRanges, MaglevBackends, MaglevTable, Region, ServiceSlot, Slot, SlotAllocator,
    TableAllocator,
};

/// The service tables that a node should have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DesiredServices {
    /// The entries of the tables.
    pub tables: ServiceTables,
    /// The Maglev tables that the entries refer to, with the inputs to fill them.
    pub maglev: BTreeMap<MaglevTable, MaglevInputs>,
    /// The arrays that are full, and what is missing because of that.
    pub shortages: BTreeSet<Shortage>,
}

/// All that the service tables are computed from. A new field must also go into the basis of [`ServiceIndex`].
#[derive(Clone, Copy)]
pub struct ServiceInput<'a> {
    /// The node whose tables they are.
    pub host: &'a Host<'a>,
    /// What users have asked for.
    pub intent: &'a Intent,
    /// The facts of the other nodes.
    pub view: &'a View,
    /// The endpoints on the node.
    pub attachments: &'a SharedMap<EndpointId, Attachment>,
    /// What the node's kernel has now.
    pub found: ObservedHost<'a>,
}

/// The state that was observed on the node.
#[derive(Debug, Clone, Copy)]
pub struct ObservedHost<'a> {
    /// The interface indexes of the veth pairs' host ends, by name.
    pub ifindexes: &'a BTreeMap<String, u32>,
    /// The host's own IP addresses.
    pub addresses: &'a BTreeMap<IpAddr, AddressEntry>,
    /// The current service tables.
    pub tables: &'a ServiceTables,
    /// The peers whose packets arrive here also if they have a foreign source address, by their VTEPs. Their backends
    /// can reply to clients directly.
    pub direct: &'a BTreeSet<IpAddr>,
    /// For how long each lost peer has not answered, by its VTEP.
    pub lost_for: &'a BTreeMap<IpAddr, Duration>,
    /// How far the peers are, where a service asks for that.
    pub round_trips: &'a RoundTrips,
    /// The time since the Unix epoch.
    pub now: Duration,
}

/// The inputs from which a Maglev table is filled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MaglevInputs {
    /// The service's id.
    pub service: ServiceId,
    /// The backends in the table, at least one.
    pub backends: MaglevBackends,
}

/// Returns the service tables that a node should have. Objects that are already in the tables that were found there keep
/// their slots and regions. The result only contains services that clients can reach through this node: by a published
/// port, or by a virtual address in a network that has a local endpoint.
///
/// `complete` tells whether the facts of all nodes are known. Until they are, remote backends that are already in the
/// tables are kept.
///
/// A [`ServiceIndex`] does the same for the services that a change concerns.
pub fn services(input: ServiceInput<'_>, complete: bool) -> DesiredServices {
    let ServiceInput { host, intent, view, attachments, found } = input;
    let with_host_ports = host_ports::added(host.me, intent, view, attachments);
    let (intent, attachments) =
        with_host_ports.as_ref().map_or((intent, attachments), |(intent, attachments)| (intent, attachments));
    let remote = view.backends().filter(|(node, _)| *node != host.me).collect();
    let part =
        Part { services: intent.services.values().collect(), remote, room: &mut Room::beside(found.tables) };
    let mut desired = of_part(ServiceInput { intent, attachments, ..input }, complete, part);
    desired.limit_ports_and_clients();
    desired.open_ports_on(found.addresses);
    desired.tables.lookups = lookups(host, intent, &desired.tables, found.tables);
    desired
}

/// Some of the services.
struct Part<'a> {
    /// In the order of their ids.
    services: Vec<&'a Service>,
    /// The endpoints on other nodes that name one of them.
    remote: Vec<(NodeId, &'a Endpoint)>,
    room: &'a mut Room,
}

/// What is free in the data path's arrays.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Room {
    services: FreeRanges,
    backends: FreeRanges,
    maglev: FreeRanges,
}

impl Room {
    fn beside(tables: &ServiceTables) -> Self {
        Self {
            services: Slot::free_beside(tables.services.keys().copied()),
            backends: Slot::free_beside(tables.backends.keys().copied()),
            maglev: Region::free_beside(tables.maglev()),
        }
    }
}

/// Returns the entries of some services. The tables in `input` need not have those of the others.
fn of_part(
    input: ServiceInput<'_>,
    complete: bool,
    Part { services, remote, room }: Part<'_>,
) -> DesiredServices {
    let ServiceInput { host, intent, view, attachments, found } = input;
    let observed = found.tables;
    let mut desired = DesiredServices::default();
    let local_networks = attachments.values().map(|attachment| attachment.endpoint.network).collect();
    let used_slots = observed.services.iter().map(|(slot, entry)| (*slot, entry.service));
    let mut service_slots = SlotAllocator::observed(used_slots, &mut room.services);
    let reachable =
        reachable_services(&services, &local_networks, &mut service_slots, &mut desired.shortages);
    let mut backends = backends::known_backends(&reachable, input, &remote);
    let kept = view.vteps_to_keep();
    let gone = view.vteps_out_of_reach();
    let is_in_doubt = |backend: &BackendEntry| matches!(backend.location, BackendLocation::Remote { vtep, .. } if kept.contains_key(&vtep) || gone.contains(&vtep));
    if !complete || observed.backends.values().any(is_in_doubt) {
        let presence = |vtep: &IpAddr| match kept.get(vtep) {
            _ if !complete => Some(Presence::Present),
            None => gone.contains(vtep).then_some(Presence::Lost),
            kept => kept.copied(),
        };
        backends::keep_observed_backends(&mut backends, &reachable, input, presence);
    }
    let endpoint_of = |node: NodeId, endpoint: EndpointId| {
        if node == host.me {
            return attachments.get(&endpoint).map(|it| &it.endpoint);
        }
        view.node_view(node)?.endpoints.get(&endpoint)
    };
    let mut standings = BTreeMap::new();
    for (id, of_service) in &mut backends {
        backends::give_up_lost(intent.services.get(id), of_service, &endpoint_of, found.lost_for);
        standings.insert(*id, backends::compare(intent, view, of_service));
    }
    let used_slots =
        observed.backends.iter().map(|(slot, entry)| (*slot, (entry.endpoint, entry.generation)));
    let mut slots = SlotAllocator::observed(used_slots, &mut room.backends);
    let mut regions = TableAllocator::observed(observed.maglev(), &mut room.maglev);
    let local = attachments.values().map(|attachment| (host.me, &attachment.endpoint));
    let members = Members::of_services(intent, services.into_iter(), local.chain(remote));
    for (id, (slot, service)) in reachable {
        let entries = backends.remove(&id).unwrap_or_default();
        let mut by_slot = BTreeMap::new();
        for backend in entries.into_values() {
            match slots.allocate((backend.entry.endpoint, backend.entry.generation)) {
                Some(slot) => drop(by_slot.insert(slot, backend)),
                None => drop(desired.shortages.insert(Shortage::Backends { service: service.name.clone() })),
            }
        }
        // The container that declares a port may be on a node whose facts have not arrived.
        let was_open = |port: &Publish| {
            let key = PortKey {
                protocol: port.protocol(),
                port: port.published().first(),
                address: port.address(),
            };
            (!complete || by_slot.values().any(backends::Candidate::is_unheard))
                && observed.ports.get(&key).is_some_and(|entry| entry.service == slot)
        };
        let open = service.publish.iter().filter(|port| members.is_open(service, port) || was_open(port));
        let open: Vec<Publish> = open.copied().collect();
        let standing = standings.remove(&id).unwrap_or_default();
        let mut builder = ServiceBuilder {
            service,
            slot,
            backends: &by_slot,
            standing: &standing,
            me: host.me,
            has_nat64: intent.level() >= Level::EIGHTH,
            round_trips: found.round_trips,
            slots: &mut service_slots,
            regions: &mut regions,
            observed,
            desired: &mut desired,
        };
        builder.add_service(&open);
        builder.add_vips(intent, &local_networks);
        builder.add_detours(&open);
        builder.add_clients();
        desired.tables.backends.extend(by_slot.into_iter().map(|(slot, backend)| (slot, backend.entry)));
    }
    desired.tables.local_backends = local_backends(intent, &desired.tables.backends);
    desired
}

fn lookups(host: &Host<'_>, intent: &Intent, tables: &ServiceTables, observed: &ServiceTables) -> Lookups {
    let ports = !tables.ports.is_empty();
    let is_open = match host.underlay {
        Some(underlay) => !host.config.is_unpublished(&underlay.device),
        // The address may come back in a moment.
        None => observed.lookups.underlay_clients,
    };
    Lookups {
        vips: !tables.vips.is_empty(),
        ports,
        bound_ports: tables.ports.keys().any(|key| key.address.is_some()),
        underlay_clients: ports && is_open,
        vpn_only: host.underlay.map_or(observed.lookups.vpn_only, |underlay| underlay.is_vpn()),
        floating: !intent.floating.is_empty(),
        detours: !tables.detours.is_empty(),
        screens: observed.lookups.screens,
        no_loopback_clients: host.config.is_unpublished(super::LOOPBACK),
    }
}

/// The new holder of a floating address gets replies from backends that it would not have selected, and has to recognize these.
fn local_backends(
    intent: &Intent,
    backends: &BTreeMap<BackendSlot, BackendEntry>,
) -> BTreeMap<(Vni, MacAddr), BackendSlot> {
    let remote = backends.iter().filter(|(_, it)| !builder::is_local(it) && !intent.floating.is_empty());
    // A local backend comes last, so it keeps its MAC address against a remote one.
    let local = backends.iter().filter(|(_, it)| builder::is_local(it));
    remote.chain(local).map(|(slot, backend)| ((backend.vni, backend.mac), *slot)).collect()
}

impl DesiredServices {
    /// Removes what does not fit into the maps of ports on one address and of clients.
    fn limit_ports_and_clients(&mut self) {
        let bound = self.tables.ports.keys().filter(|key| key.address.is_some());
        let excess: Vec<PortKey> = bound.skip(ServiceTables::BOUND_PORTS_MAX).copied().collect();
        for key in &excess {
            self.tables.ports.remove(key);
        }
        self.shortages.extend(excess.first().map(|_| Shortage::BoundPorts));
        if let Some(first) = self.tables.clients.keys().nth(ServiceTables::CLIENTS_MAX).copied() {
            self.tables.clients.split_off(&first);
            self.shortages.insert(Shortage::Clients);
        }
    }

    /// Sets the host addresses on which published ports are open: all that other hosts can reach.
    fn open_ports_on(&mut self, addresses: &BTreeMap<IpAddr, AddressEntry>) {
        if self.tables.ports.is_empty() {
            return;
        }
        let mut reachable = addresses.clone().into_iter().filter(|(address, _)| is_reachable(*address));
        self.tables.addresses = reachable.by_ref().take(ServiceTables::ADDRESSES_MAX).collect();
        self.shortages.extend(reachable.next().map(|_| Shortage::Addresses));
    }
}

/// Whether other hosts can reach this address.
const fn is_reachable(address: IpAddr) -> bool {
    !(is_link_local(address) || address.is_loopback() || address.is_multicast() || address.is_unspecified())
}

/// Returns the services that clients can reach through this node, with their slots.
fn reachable_services<'a>(
    services: &[&'a Service],
    local_networks: &BTreeSet<NetworkId>,
    slots: &mut SlotAllocator<'_, ServiceSlot, ServiceId>,
    shortages: &mut BTreeSet<Shortage>,
) -> backends::ReachableServices<'a> {
    let mut reachable = BTreeMap::new();
    for &service in services {
        let is_used_here = service.networks.iter().any(|network| local_networks.contains(network))
            && !(service.vips.is_empty() && service.publish.is_empty());
        if is_used_here || service.publish.iter().any(|port| port.mode() == PublishMode::Ingress) {
            match slots.allocate(service.id) {
                Some(slot) => drop(reachable.insert(service.id, (slot, service))),
                None => drop(shortages.insert(Shortage::Services { service: service.name.clone() })),
            }
        }
    }
    reachable
}
