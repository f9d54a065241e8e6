//! Computes the service tables that a node should have.

mod backends;
mod host_ports;
mod shortage;

pub use shortage::Shortage;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::Host;
use crate::facts::View;
use crate::intent::Intent;
use crate::lb::{
    BackendSlot, MaglevBackend, MaglevBackends, MaglevTable, ServiceSlot, SlotAllocator, TableAllocator,
    maglev,
};
use crate::model::{
    Attachment, EndpointId, MacAddr, NetworkId, PublishMode, Service, ServiceId, ServiceOptions, Unavailable,
    Vni,
};
use crate::reconcile::tables::{
    AddressEntry, BackendEntry, BackendLocation, Lookups, PortEntry, PortKey, ServiceEntry, ServiceTables,
    TablesByFamily, VipEntry,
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

/// Returns the service tables that `host` should have. Objects that are already in the tables `found` on the host keep
/// their slots and regions. The result only contains services that clients can reach through this node: by a published
/// port, or by a virtual address in a network that has a local endpoint.
///
/// `complete` tells whether the facts of all nodes are known. Until they are, remote backends that are already in the
/// tables are kept.
pub fn services(
    host: &Host<'_>,
    intent: &Intent,
    view: &View,
    attachments: &BTreeMap<EndpointId, Attachment>,
    found: ObservedHost<'_>,
    complete: bool,
) -> DesiredServices {
    let with_host_ports = host_ports::added(intent, attachments);
    let (intent, attachments) =
        with_host_ports.as_ref().map_or((intent, attachments), |(intent, attachments)| (intent, attachments));
    let observed = found.tables;
    let mut desired = DesiredServices::default();
    let local_networks = attachments.values().map(|attachment| attachment.endpoint.network).collect();
    let reachable = reachable_services(intent, &local_networks, observed, &mut desired.shortages);
    let (mut backends, unhealthy) =
        backends::known_backends(&reachable, host, intent, view, attachments, found);
    if !complete {
        backends::keep_observed_backends(&mut backends, &reachable, intent, view, found);
    }
    let used_slots =
        observed.backends.iter().map(|(slot, entry)| (*slot, (entry.endpoint, entry.generation)));
    let mut slots = SlotAllocator::observed(used_slots);
    let mut regions = TableAllocator::observed(observed.maglev());
    for (id, (slot, service)) in reachable {
        let entries = backends.remove(&id).unwrap_or_default();
        let mut by_slot = BTreeMap::new();
        for entry in entries.into_values() {
            match slots.allocate((entry.endpoint, entry.generation)) {
                Some(slot) => drop(by_slot.insert(slot, entry)),
                None => drop(desired.shortages.insert(Shortage::Backends { service: service.name.clone() })),
            }
        }
        let mut builder = ServiceBuilder {
            service,
            slot,
            backends: &by_slot,
            unhealthy: &unhealthy,
            regions: &mut regions,
            desired: &mut desired,
        };
        builder.add_service();
        builder.add_vips(intent, &local_networks);
        builder.add_ports();
        builder.add_clients();
        desired.tables.backends.extend(by_slot);
    }
    desired.tables.local_backends = local_backends(&desired.tables.backends);
    desired.limit_ports_and_clients();
    desired.open_ports_on(found.addresses);
    desired.tables.lookups = lookups(host, &desired.tables, observed);
    desired
}

fn lookups(host: &Host<'_>, tables: &ServiceTables, observed: &ServiceTables) -> Lookups {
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
    }
}

fn local_backends(backends: &BTreeMap<BackendSlot, BackendEntry>) -> BTreeMap<(Vni, MacAddr), BackendSlot> {
    let entries = backends.iter().filter_map(|(slot, backend)| match backend.location {
        BackendLocation::Local { .. } => Some(((backend.vni, backend.mac), *slot)),
        BackendLocation::Remote { .. } => None,
    });
    entries.collect()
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
        if let Some(first) = self.tables.clients.iter().nth(ServiceTables::CLIENTS_MAX).copied() {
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
    let link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !(link_local || address.is_loopback() || address.is_multicast() || address.is_unspecified())
}

/// Returns the services that clients can reach through this node, with their slots.
fn reachable_services<'a>(
    intent: &'a Intent,
    local_networks: &BTreeSet<NetworkId>,
    observed: &ServiceTables,
    shortages: &mut BTreeSet<Shortage>,
) -> backends::ReachableServices<'a> {
    let mut slots =
        SlotAllocator::observed(observed.services.iter().map(|(slot, entry)| (*slot, entry.service)));
    let mut reachable = BTreeMap::new();
    for service in intent.services.values() {
        let is_used_here = service.networks.iter().any(|network| local_networks.contains(network))
            && !(service.vips.is_empty() && service.publish.is_empty());
        if is_used_here || publishes(service, PublishMode::Ingress) {
            match slots.allocate(service.id) {
                Some(slot) => drop(reachable.insert(service.id, (slot, service))),
                None => drop(shortages.insert(Shortage::Services { service: service.name.clone() })),
            }
        }
    }
    reachable
}

/// Builds the entries of one service.
struct ServiceBuilder<'a> {
    service: &'a Service,
    slot: ServiceSlot,
    backends: &'a BTreeMap<BackendSlot, BackendEntry>,
    /// The backends of all services that would take new flows if they were healthy.
    unhealthy: &'a BTreeSet<EndpointId>,
    regions: &'a mut TableAllocator,
    desired: &'a mut DesiredServices,
}

impl ServiceBuilder<'_> {
    fn add_service(&mut self) {
        let all = self.tables_by_family(PublishMode::Ingress, |_| true);
        let local = self.tables_by_family(PublishMode::Host, is_local);
        let ServiceOptions { affinity, source_ip, unavailable, .. } = self.service.options;
        let unavailable =
            if unavailable == Unavailable::ServeAnyway { Unavailable::Reject } else { unavailable };
        let entry = ServiceEntry { service: self.service.id, all, local, affinity, source_ip, unavailable };
        self.desired.tables.services.insert(self.slot, entry);
    }

    fn add_vips(&mut self, intent: &Intent, local_networks: &BTreeSet<NetworkId>) {
        for vip in self.service.vips.iter().filter(|vip| local_networks.contains(&vip.network)) {
            let Some(vni) = intent.networks.get(&vip.network).map(|network| network.vni) else { continue };
            let table =
                self.table(|backend| backend.vni == vni && has_family(backend, vip.address.is_ipv4()));
            let entry = VipEntry { service: self.slot, table };
            self.desired.tables.vips.insert((vni, vip.address), entry);
        }
    }

    fn add_ports(&mut self) {
        let has_local_backend = self.backends.values().any(is_local);
        let options = &self.service.options;
        for publish in &self.service.publish {
            let local_only = publish.mode() == PublishMode::Host;
            if local_only && !has_local_backend {
                continue;
            }
            for (port, target) in publish.published().ports().zip(publish.targets().ports()) {
                let (source_ip, restricted) = (options.source_ip, !options.allow_from.is_any());
                let entry = PortEntry { service: self.slot, target, source_ip, local_only, restricted };
                let key = PortKey { protocol: publish.protocol(), port, address: publish.address() };
                self.desired.tables.ports.entry(key).or_insert(entry);
            }
        }
    }

    fn add_clients(&mut self) {
        let subnets = self.service.options.allow_from.subnets();
        self.desired.tables.clients.extend(subnets.map(|subnet| (self.slot, subnet)));
    }

    /// Returns the tables for published ports of this mode, if the service has any. `included` selects the backends.
    fn tables_by_family(
        &mut self,
        mode: PublishMode,
        included: impl Fn(&BackendEntry) -> bool,
    ) -> TablesByFamily {
        if !publishes(self.service, mode) {
            return TablesByFamily::default();
        }
        TablesByFamily {
            v4: self.table(|backend| included(backend) && has_family(backend, true)),
            v6: self.table(|backend| included(backend) && has_family(backend, false)),
        }
    }

    /// Returns the table of the included backends that take new flows. If there is none, and the service wants that, it
    /// has the unhealthy ones. If the array has no room for a table of the right size, a smaller one is used.
    fn table(&mut self, included: impl Fn(&BackendEntry) -> bool) -> Option<MaglevTable> {
        let those = |serves: &dyn Fn(&BackendEntry) -> bool| -> MaglevBackends {
            let serving = self.backends.iter().filter(|(_, backend)| serves(backend) && included(backend));
            let entry = |backend: &BackendEntry, slot| MaglevBackend { slot, weight: backend.weight };
            serving.map(|(slot, backend)| (backend.endpoint, entry(backend, *slot))).collect()
        };
        let mut backends = those(&|backend| backend.accepts);
        if backends.is_empty() && self.service.options.unavailable == Unavailable::ServeAnyway {
            backends = those(&|backend| self.unhealthy.contains(&backend.endpoint));
        }
        if backends.is_empty() {
            return None;
        }
        let service = self.service.id;
        let full_size = maglev::size(&backends);
        for size in maglev::SIZES.into_iter().rev().filter(|size| *size <= full_size) {
            if let Some(table) = self.regions.allocate(maglev::digest(service, &backends, size), size) {
                self.desired.maglev.insert(table, MaglevInputs { service, backends });
                return Some(table);
            }
            self.desired.shortages.insert(Shortage::Tables { service: self.service.name.clone() });
        }
        None
    }
}

fn publishes(service: &Service, mode: PublishMode) -> bool {
    service.publish.iter().any(|publish| publish.mode() == mode)
}

const fn is_local(backend: &BackendEntry) -> bool {
    matches!(backend.location, BackendLocation::Local { .. })
}

const fn has_family(backend: &BackendEntry, v4: bool) -> bool {
    if v4 { backend.ip4.is_some() } else { backend.ip6.is_some() }
}
