//! Knows the backends and the entries of each service, so that a changed backend on another node costs what its own service costs.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{Attachment, Endpoint, EndpointId, Name, NodeId, Preference, ServiceId, Vni};

use super::{DesiredServices, ObservedHost, Part, Room, local_backends, of_part};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::typed::TypedMap;
use crate::datapath::reconcile::desired::Host;
use crate::datapath::reconcile::tables::{PortKey, ServiceTables};
use crate::services::lb::{BackendSlot, ServiceSlot, Slot as _};

/// The index of service tables that are as desired. It holds as long as nothing but other nodes' endpoints changes.
#[derive(Debug, PartialEq, Eq)]
pub struct ServiceIndex {
    /// The services that are in the tables.
    services: BTreeMap<Name, Indexed>,
    room: Room,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Indexed {
    id: ServiceId,
    /// The endpoints on other nodes that name the service.
    remote: BTreeSet<(NodeId, EndpointId)>,
    /// The keys of its entries.
    slots: Vec<ServiceSlot>,
    backends: Vec<BackendSlot>,
    vips: Vec<(Vni, IpAddr)>,
    ports: Vec<PortKey>,
}

impl ServiceIndex {
    /// Indexes the tables of the node `me`.
    pub fn of(me: NodeId, intent: &Intent, view: &View, tables: &ServiceTables) -> Self {
        let indexed = |slot, id| Indexed { id, slots: vec![slot], ..Indexed::default() };
        let mut by_slot: BTreeMap<_, _> =
            tables.services.iter().map(|(slot, entry)| (*slot, indexed(*slot, entry.service))).collect();
        for (slot, backend) in &tables.backends {
            by_slot.entry(backend.service).or_default().backends.push(*slot);
        }
        for (key, vip) in &tables.vips {
            by_slot.entry(vip.service).or_default().vips.push(*key);
        }
        for (key, port) in &tables.ports {
            let service = by_slot.entry(port.service).or_default();
            service.ports.push(*key);
            service.slots.extend(port.own_tables.filter(|slot| service.slots.last() != Some(slot)));
        }
        let named = |indexed: Indexed| Some((intent.services.get(&indexed.id)?.name.clone(), indexed));
        let mut index =
            Self { services: by_slot.into_values().filter_map(named).collect(), room: Room::beside(tables) };
        for (node, endpoint) in view.backends().filter(|(node, _)| *node != me) {
            if let Some(service) = service_of(endpoint).and_then(|name| index.services.get_mut(name)) {
                service.remote.insert((node, endpoint.id));
            }
        }
        index
    }

    /// Follows the endpoints of `nodes` from one view to the next. Returns the desired and the observed entries of the services
    /// whose backends have changed, and the caller must make them equal.
    ///
    /// `None` if more than their backends and Maglev tables may change. The index is void then.
    pub fn follow(
        &mut self,
        host: &Host<'_>,
        intent: &Intent,
        ([before, view], nodes): ([&View; 2], &[NodeId]),
        attachments: &TypedMap<EndpointId, Attachment>,
        found: ObservedHost<'_>,
    ) -> Option<(DesiredServices, ServiceTables)> {
        let names = self.follow_endpoints(before, view, nodes);
        let (mut services, mut remote, mut observed) = (Vec::new(), Vec::new(), ServiceTables::default());
        for indexed in names.iter().filter_map(|name| self.services.get(*name)) {
            // For such a service, the agent measures the round trips to its backends' nodes.
            services.push(
                intent.services.get(&indexed.id).filter(|it| it.options.prefer != Preference::Nearest)?,
            );
            for (node, id) in &indexed.remote {
                remote.push((*node, view.node_view(*node)?.endpoints.get(id)?));
            }
            indexed.copy_entries(found.tables, &mut observed);
        }
        if services.is_empty() {
            return Some(Default::default());
        }
        // An endpoint with ports of its own may stand for another service.
        let with_ports = attachments.values().filter(|attachment| !attachment.ports.is_empty());
        if with_ports.filter_map(|it| service_of(&it.endpoint)).any(|name| names.contains(name)) {
            return None;
        }
        services.sort_by_key(|service| service.id);
        observed.local_backends = local_backends(&observed.backends);
        let found_detours = &found.tables.detours;
        let (part, found) =
            (Part { services, remote, room: &mut self.room }, ObservedHost { tables: &observed, ..found });
        let mut desired = of_part(host, intent, view, attachments, found, true, part);
        desired.tables.clients.clear();
        let tables = &desired.tables;
        let has_same_keys = tables.services.keys().eq(observed.services.keys())
            && tables.vips.keys().eq(observed.vips.keys());
        let had_detours = found_detours.keys().any(|(slot, _)| observed.backends.contains_key(slot));
        if had_detours || !tables.detours.is_empty() {
            return None;
        }
        if !desired.shortages.is_empty() || !has_same_keys || tables.ports != observed.ports {
            return None;
        }
        self.follow_tables(&names, tables, &observed);
        Some((desired, observed))
    }

    /// Returns the names of the services that the changed endpoints name, or have named.
    fn follow_endpoints<'a>(
        &mut self,
        before: &'a View,
        view: &'a View,
        nodes: &[NodeId],
    ) -> BTreeSet<&'a Name> {
        let mut names = BTreeSet::new();
        for &node in nodes {
            let (Some(old), Some(new)) = (before.node_view(node), view.node_view(node)) else { continue };
            let gone = old.endpoints_not_in(new).map(|endpoint| (endpoint, false));
            for (endpoint, is_there) in gone.chain(new.endpoints_not_in(old).map(|endpoint| (endpoint, true)))
            {
                let Some(name) = service_of(endpoint) else { continue };
                let Some(Indexed { remote, .. }) = self.services.get_mut(name) else { continue };
                if is_there {
                    remote.insert((node, endpoint.id));
                } else {
                    remote.remove(&(node, endpoint.id));
                }
                names.insert(name);
            }
        }
        names
    }

    fn follow_tables(&mut self, names: &BTreeSet<&Name>, desired: &ServiceTables, observed: &ServiceTables) {
        for slot in observed.backends.keys().filter(|slot| !desired.backends.contains_key(slot)) {
            self.room.backends.give_back(slot.range());
        }
        let [old, new] = [observed, desired].map(|tables| tables.maglev().collect::<BTreeSet<_>>());
        for table in old.difference(&new) {
            self.room.maglev.give_back(table.region.range());
        }
        let mut backends: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (slot, backend) in &desired.backends {
            backends.entry(backend.service).or_default().push(*slot);
        }
        for name in names {
            if let Some(service) = self.services.get_mut(*name) {
                service.backends =
                    service.slots.first().and_then(|slot| backends.remove(slot)).unwrap_or_default();
            }
        }
    }
}

impl Indexed {
    fn copy_entries(&self, from: &ServiceTables, to: &mut ServiceTables) {
        fn copy<K: Ord + Copy, V: Copy>(keys: &[K], from: &BTreeMap<K, V>, to: &mut BTreeMap<K, V>) {
            to.extend(keys.iter().filter_map(|key| Some((*key, *from.get(key)?))));
        }
        copy(&self.slots, &from.services, &mut to.services);
        copy(&self.backends, &from.backends, &mut to.backends);
        copy(&self.vips, &from.vips, &mut to.vips);
        copy(&self.ports, &from.ports, &mut to.ports);
    }
}

fn service_of(endpoint: &Endpoint) -> Option<&Name> {
    endpoint.service.as_ref().map(|membership| &membership.service)
}
