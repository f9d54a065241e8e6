//! An index of the backends and the entries of each service, with which a pass computes only the services that have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Endpoint, EndpointId, Name, NodeId, Preference, Publish, ServiceId, Vni};

use super::basis::Basis;
use super::{DesiredServices, ObservedHost, Part, Room, ServiceInput, local_backends, of_part};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Service};
use crate::cluster::shared::SharedMap;
use crate::datapath::reconcile::scope;
use crate::datapath::reconcile::tables::{BackendLocation, PortKey, ServiceTables};
use crate::services::lb::{BackendSlot, ServiceSlot, Slot as _};

/// The index of service tables that are as desired, with all that they were computed from.
///
/// Its methods return the desired and the observed entries of the services that a change concerns, and the caller must make them
/// equal. They return `None` if other entries may change too. The index is void then, and the caller needs [`super::services`].
#[derive(Debug, PartialEq, Eq)]
pub struct ServiceIndex {
    basis: Basis,
    view: View,
    /// The endpoints on other nodes that name a service, whether it exists or not.
    remote: BTreeMap<Name, BTreeSet<(NodeId, EndpointId)>>,
    /// The keys of each service's entries in the tables.
    entries: BTreeMap<ServiceId, EntryKeys>,
    room: Room,
}

/// The keys of a service's entries.
#[derive(Debug, Default, PartialEq, Eq)]
struct EntryKeys {
    slots: Vec<ServiceSlot>,
    backends: Vec<BackendSlot>,
    vips: Vec<(Vni, IpAddr)>,
    clients: Vec<(ServiceSlot, IpNet)>,
    ports: Vec<PortKey>,
}

impl ServiceIndex {
    /// Indexes the tables that were found, which must be those that [`super::services`] wants for this input and complete facts.
    pub fn of(input: ServiceInput<'_>) -> Self {
        let ServiceInput { host, view, found, .. } = input;
        let mut index = Self {
            basis: Basis::of(input, None),
            view: view.clone(),
            remote: BTreeMap::new(),
            entries: EntryKeys::by_service(found.tables),
            room: Room::beside(found.tables),
        };
        for (node, endpoint) in view.backends().filter(|(node, _)| *node != host.me) {
            index.note(node, endpoint, true);
        }
        index
    }

    /// Follows any change.
    pub fn follow(
        &mut self,
        input: ServiceInput<'_>,
        changed: Option<&scope::Changed>,
    ) -> Option<(DesiredServices, ServiceTables)> {
        let basis = Basis::of(input, changed.map(|it| (&self.basis, it)));
        let mut ids = basis.concerned(&self.basis, input.intent)?;
        ids.extend(self.on_changed_hosts(&basis, input)?);
        ids.extend(self.follow_endpoints(input));
        let part = self.compute(&ids, input)?;
        self.basis = basis;
        Some(part)
    }

    /// Follows the endpoints of other nodes, for a short pass. Nothing else may have changed. It returns `None` also if the pass's other
    /// steps have something to do.
    pub fn follow_backends(&mut self, input: ServiceInput<'_>) -> Option<(DesiredServices, ServiceTables)> {
        input.view.only_endpoints_changed(&self.view)?;
        let ids = self.follow_endpoints(input);
        // For such a service, the agent measures the round trips to its backends' nodes.
        let mut services = ids.iter().filter_map(|id| input.intent.services.get(id));
        if services.any(|it| it.options.prefer == Preference::Nearest) {
            return None;
        }
        let part = self.compute(&ids, input);
        part.filter(|(desired, observed)| desired.tables.ports == observed.ports)
    }

    /// Returns the services with a backend on a host that has changed, as by its death. `None` if this host is among them.
    fn on_changed_hosts(&self, basis: &Basis, input: ServiceInput<'_>) -> Option<BTreeSet<ServiceId>> {
        let ServiceInput { host, intent, view, found, .. } = input;
        let (mut nodes, mut vteps) = basis.peers.changes_since(&self.basis.peers);
        nodes.extend(view.changed_hosts(&self.view));
        if nodes.contains(&host.me) {
            return None;
        }
        if nodes.is_empty() && vteps.is_empty() {
            return Some(BTreeSet::new());
        }
        vteps.extend(nodes.iter().flat_map(|node| [self.view.vtep(*node), view.vtep(*node)]).flatten());
        nodes.extend(view.nodes().filter(|(_, fact)| vteps.contains(&fact.vtep)).map(|(node, _)| node));
        let names = nodes.iter().flat_map(|node| view.endpoints_of(*node)).filter_map(service_of);
        let mut ids: BTreeSet<_> = names.filter_map(|name| Some(intent.service_named(name)?.id)).collect();
        // The tables keep backends of nodes that have no facts.
        for backend in found.tables.backends.values() {
            if matches!(backend.location, BackendLocation::Remote { vtep, .. } if vteps.contains(&vtep)) {
                ids.insert(found.tables.services.get(&backend.service)?.service);
            }
        }
        Some(ids)
    }

    /// Returns the services in the tables that the changed endpoints name, or have named.
    fn follow_endpoints(&mut self, input: ServiceInput<'_>) -> BTreeSet<ServiceId> {
        let ServiceInput { host, intent, view, .. } = input;
        let before = std::mem::replace(&mut self.view, view.clone());
        let mut ids = BTreeSet::new();
        for node in view.changed_nodes(&before).into_iter().filter(|node| *node != host.me) {
            let [old, new] = &[&before, view].map(|view| view.node_view(node).cloned().unwrap_or_default());
            let gone = old.endpoints_not_in(new).map(|endpoint| (endpoint, false));
            for (endpoint, is_there) in gone.chain(new.endpoints_not_in(old).map(|endpoint| (endpoint, true)))
            {
                self.note(node, endpoint, is_there);
                let service = service_of(endpoint).and_then(|name| intent.service_named(name));
                ids.extend(service.map(|it| it.id).filter(|id| self.entries.contains_key(id)));
            }
        }
        ids
    }

    fn note(&mut self, node: NodeId, endpoint: &Endpoint, is_there: bool) {
        let Some(name) = service_of(endpoint) else { return };
        let backends = self.remote.entry(name.clone()).or_default();
        if is_there {
            backends.insert((node, endpoint.id));
        } else if backends.remove(&(node, endpoint.id)) && backends.is_empty() {
            self.remote.remove(name);
        }
    }

    /// Computes these services again. They may be new or removed.
    fn compute(
        &mut self,
        ids: &BTreeSet<ServiceId>,
        input: ServiceInput<'_>,
    ) -> Option<(DesiredServices, ServiceTables)> {
        let ServiceInput { intent, attachments, found, .. } = input;
        if ids.is_empty() {
            return Some(Default::default());
        }
        let services = Vec::from_iter(ids.iter().filter_map(|id| intent.services.get(id)));
        let mut versions =
            services.iter().copied().chain(ids.iter().filter_map(|id| self.basis.services.get(id)));
        if versions.any(|service| has_rival(service, ids, intent, attachments)) {
            return None;
        }
        let mut observed = ServiceTables::default();
        for keys in ids.iter().filter_map(|id| self.entries.remove(id)) {
            keys.copy_entries(found.tables, &mut observed);
        }
        observed.local_backends = local_backends(intent, &observed.backends);
        let mut remote = Vec::new();
        for (node, id) in services.iter().filter_map(|service| self.remote.get(&service.name)).flatten() {
            remote.push((*node, self.view.node_view(*node)?.endpoints.get(id)?));
        }
        let part = Part { services, remote, room: &mut self.room };
        let found_in_part = ObservedHost { tables: &observed, ..found };
        let desired = of_part(ServiceInput { view: &self.view, found: found_in_part, ..input }, true, part);
        if !desired.shortages.is_empty() || !leaves_the_rest(&desired.tables, &observed, found.tables) {
            return None;
        }
        self.entries.extend(EntryKeys::by_service(&desired.tables));
        self.room.give_back(&observed, &desired.tables);
        Some((desired, observed))
    }
}

/// Whether something besides the services `ids` wants a port of this one, or stands for one of its backends.
fn has_rival(
    service: &Service,
    ids: &BTreeSet<ServiceId>,
    intent: &Intent,
    attachments: &SharedMap<EndpointId, Attachment>,
) -> bool {
    let is_rival = |attachment: &Attachment| {
        service_of(&attachment.endpoint) == Some(&service.name)
            || Publish::first_shared(&attachment.ports, &service.publish).is_some()
    };
    attachments.values().filter(|it| !it.ports.is_empty()).any(is_rival)
        || intent.services_publishing(&service.publish).any(|other| !ids.contains(&other.id))
}

/// Whether the rest of `all` tables stays as it is when their part `observed` becomes `desired`. The lookups, the host's addresses
/// and the limits of some maps depend on all services.
fn leaves_the_rest(desired: &ServiceTables, observed: &ServiceTables, all: &ServiceTables) -> bool {
    let after = |count: fn(&ServiceTables) -> usize| count(all) + count(desired) - count(observed);
    let bound = |tables: &ServiceTables| {
        Vec::from_iter(tables.ports.keys().filter(|it| it.address.is_some()).copied())
    };
    let mut macs = desired.local_backends.keys().chain(observed.local_backends.keys());
    (after(|it| it.vips.len()) > 0) == all.lookups.vips
        && (after(|it| it.ports.len()) > 0) == all.lookups.ports
        && after(|it| it.clients.len()) <= ServiceTables::CLIENTS_MAX
        && bound(desired) == bound(observed)
        && desired.detours.is_empty()
        && !all.detours.keys().any(|(slot, _)| observed.backends.contains_key(slot))
        && macs.all(|mac| all.local_backends.get(mac) == observed.local_backends.get(mac))
}

impl Room {
    /// Frees what the tables `old` use, and the `new` ones do not.
    fn give_back(&mut self, old: &ServiceTables, new: &ServiceTables) {
        for slot in old.services.keys().filter(|slot| !new.services.contains_key(slot)) {
            self.services.give_back(slot.range());
        }
        for slot in old.backends.keys().filter(|slot| !new.backends.contains_key(slot)) {
            self.backends.give_back(slot.range());
        }
        let [old, new] = [old, new].map(|tables| {
            BTreeMap::from_iter(tables.maglev().map(|it| (it.region.offset(), it.region.end())))
        });
        for (start, end) in old {
            // A table that overwrites another one may be smaller.
            let unused = new.get(&start).copied().unwrap_or(start)..end;
            if !unused.is_empty() {
                self.maglev.give_back(unused);
            }
        }
    }
}

impl EntryKeys {
    fn by_service(tables: &ServiceTables) -> BTreeMap<ServiceId, Self> {
        let of_slot = |slot: &ServiceSlot| (*slot, Self { slots: vec![*slot], ..Self::default() });
        let mut by_slot = BTreeMap::from_iter(tables.services.keys().map(of_slot));
        for (slot, backend) in &tables.backends {
            by_slot.entry(backend.service).or_default().backends.push(*slot);
        }
        for (key, vip) in &tables.vips {
            by_slot.entry(vip.service).or_default().vips.push(*key);
        }
        for key in tables.clients.keys() {
            by_slot.entry(key.0).or_default().clients.push(*key);
        }
        for (key, port) in &tables.ports {
            // A slot with the tables of one port belongs to the port's service.
            let own_tables = port.own_tables.filter(|slot| by_slot.remove(slot).is_some());
            let service = by_slot.entry(port.service).or_default();
            service.ports.push(*key);
            service.slots.extend(own_tables);
        }
        by_slot
            .into_iter()
            .filter_map(|(slot, keys)| Some((tables.services.get(&slot)?.service, keys)))
            .collect()
    }

    fn copy_entries(&self, from: &ServiceTables, to: &mut ServiceTables) {
        fn copy<K: Ord + Copy, V: Copy>(keys: &[K], from: &BTreeMap<K, V>, to: &mut BTreeMap<K, V>) {
            to.extend(keys.iter().filter_map(|key| Some((*key, *from.get(key)?))));
        }
        copy(&self.slots, &from.services, &mut to.services);
        copy(&self.backends, &from.backends, &mut to.backends);
        copy(&self.vips, &from.vips, &mut to.vips);
        copy(&self.clients, &from.clients, &mut to.clients);
        copy(&self.ports, &from.ports, &mut to.ports);
    }
}

fn service_of(endpoint: &Endpoint) -> Option<&Name> {
    endpoint.service.as_ref().map(|membership| &membership.service)
}
