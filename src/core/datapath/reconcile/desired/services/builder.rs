//! Builds the entries of one service, and chooses the backends of each of its Maglev tables.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{
    Firewall, NetworkId, NodeId, Publish, PublishMode, ReturnPath, ServiceId, ServiceOptions, Unavailable,
};

use super::backends::Candidate;
use super::{DesiredServices, MaglevInputs, Shortage};
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;
use crate::cluster::reachability::RoundTrips;
use crate::datapath::reconcile::tables::{
    BackendEntry, BackendLocation, PortEntry, PortKey, ServiceEntry, ServiceTables, TablesByFamily, VipEntry,
};
use crate::services::backends::Fitness;
use crate::services::families;
use crate::services::lb::{
    BackendSlot, MaglevBackend, MaglevBackends, MaglevTable, ServiceSlot, Slot as _, SlotAllocator,
    TableAllocator, id_of_port, maglev,
};
use crate::services::outliers::Standing;
use crate::services::preference::keep_preferred;

pub(super) struct ServiceBuilder<'a, 'room> {
    pub(super) service: &'a Service,
    pub(super) slot: ServiceSlot,
    pub(super) backends: &'a BTreeMap<BackendSlot, Candidate<'a>>,
    pub(super) standing: &'a Standing,
    pub(super) me: NodeId,
    /// Whether all nodes can give IPv6 clients to backends that have only IPv4.
    pub(super) has_nat64: bool,
    pub(super) round_trips: &'a RoundTrips,
    pub(super) slots: &'a mut SlotAllocator<'room, ServiceSlot, ServiceId>,
    pub(super) regions: &'a mut TableAllocator<'room>,
    pub(super) observed: &'a ServiceTables,
    pub(super) desired: &'a mut DesiredServices,
}

/// The backends for IPv4 clients, and those for IPv6 clients.
type ByFamily = [MaglevBackends; 2];

impl ServiceBuilder<'_, '_> {
    /// Adds the service, and those of its ports that are `open`.
    pub(super) fn add_service(&mut self, open: &[Publish]) {
        let ServiceOptions { affinity, source_ip, unavailable, .. } = self.service.options;
        let unavailable =
            if unavailable == Unavailable::ServeAnyway { Unavailable::Reject } else { unavailable };
        let accepting =
            self.backends.values().filter(|it| it.entry.accepts && !it.entry.vip_only).take(2).count();
        let service = self.service.id;
        let all = TablesByFamily::default();
        let local = TablesByFamily::default();
        let without_tables = ServiceEntry {
            service,
            all,
            local,
            affinity,
            source_ip,
            replies_directly: self.service.options.return_path == ReturnPath::Direct,
            ignores_firewall: self.service.options.firewall == Firewall::Ignore,
            unavailable,
            accepting: accepting as u8,
        };
        let mut entry = without_tables;
        let has_local_backend = self.backends.values().any(|backend| is_local(&backend.entry));
        for mode in [PublishMode::Ingress, PublishMode::Host] {
            let ports = open.iter().filter(|port| port.mode() == mode);
            let ports: Vec<_> = ports.map(|port| (port, self.backends_of(port))).collect();
            // Mostly all ports have the same backends.
            let Some((_, usual)) = ports.iter().max_by_key(|(_, [v4, v6])| v4.len() + v6.len()) else {
                continue;
            };
            entry = self.with_tables(self.slot, entry, mode, usual);
            for (port, backends) in ports.iter().filter(|_| mode == PublishMode::Ingress || has_local_backend)
            {
                let own_tables = (backends != usual)
                    .then(|| self.add_own_tables(without_tables, port, backends))
                    .flatten();
                self.add_port(port, own_tables);
            }
        }
        self.desired.tables.services.insert(self.slot, entry);
    }

    pub(super) fn add_vips(&mut self, intent: &Intent, local_networks: &BTreeSet<NetworkId>) {
        for vip in self.service.vips.iter().filter(|vip| local_networks.contains(&vip.network)) {
            let Some(vni) = intent.networks.get(&vip.network).map(|network| network.vni) else { continue };
            let backends = self.fittest(|backend| {
                let is_there = backend.entry.vni == vni && has_family(&backend.entry, vip.address.is_ipv4());
                if is_there { backend.fitness() } else { Fitness::Unfit }
            });
            let former = self.observed.vips.get(&(vni, vip.address)).filter(|it| it.service == self.slot);
            let entry =
                VipEntry { service: self.slot, table: self.table(backends, former.and_then(|it| it.table)) };
            self.desired.tables.vips.insert((vni, vip.address), entry);
        }
    }

    pub(super) fn add_clients(&mut self) {
        let subnets = self.service.options.allow_from.subnets();
        self.desired.tables.clients.extend(subnets.map(|subnet| ((self.slot, subnet), ())));
    }

    fn add_port(&mut self, publish: &Publish, own_tables: Option<ServiceSlot>) {
        let options = &self.service.options;
        let source_ip = options.source_ip;
        let restricted = !options.allow_from.is_any();
        let local_only = publish.mode() == PublishMode::Host;
        for (port, target) in publish.published().ports().zip(publish.targets().ports()) {
            let entry =
                PortEntry { service: self.slot, target, source_ip, local_only, restricted, own_tables };
            let key = PortKey { protocol: publish.protocol(), port, address: publish.address() };
            self.desired.tables.ports.entry(key).or_insert(entry);
        }
    }

    /// Adds an entry with the tables of one port, and returns its slot.
    fn add_own_tables(
        &mut self,
        entry: ServiceEntry,
        port: &Publish,
        backends: &ByFamily,
    ) -> Option<ServiceSlot> {
        let service = id_of_port(self.service.id, port);
        let Some(slot) = self.slots.allocate(service).filter(|slot| slot.get() <= PortEntry::OWN_TABLES_MAX)
        else {
            self.desired.shortages.insert(Shortage::Tables { service: self.service.name.clone() });
            return None;
        };
        let entry = self.with_tables(slot, ServiceEntry { service, ..entry }, port.mode(), backends);
        self.desired.tables.services.insert(slot, entry);
        Some(slot)
    }

    fn with_tables(
        &mut self,
        slot: ServiceSlot,
        entry: ServiceEntry,
        mode: PublishMode,
        [v4, v6]: &ByFamily,
    ) -> ServiceEntry {
        let former = self
            .observed
            .services
            .get(&slot)
            .map(|it| if mode == PublishMode::Ingress { it.all } else { it.local });
        let former = former.unwrap_or_default();
        let tables =
            TablesByFamily { v4: self.table(v4.clone(), former.v4), v6: self.table(v6.clone(), former.v6) };
        match mode {
            PublishMode::Ingress => ServiceEntry { all: tables, ..entry },
            PublishMode::Host => ServiceEntry { local: tables, ..entry },
        }
    }

    fn backends_of(&self, port: &Publish) -> ByFamily {
        [true, false].map(|v4| {
            let is_open = !self.is_closed(port, v4);
            self.fittest(|backend| {
                let is_there = is_open
                    && self.serves_outside(&backend.entry, v4)
                    && (port.mode() == PublishMode::Ingress || is_local(&backend.entry));
                if is_there { backend.fitness_for(self.service, self.standing, port) } else { Fitness::Unfit }
            })
        })
    }

    /// Whether a backend can serve the clients of published ports in a family.
    pub(super) const fn serves_outside(&self, backend: &BackendEntry, v4: bool) -> bool {
        has_family(backend, v4) || self.has_nat64 && backend.ip4.is_some()
    }

    /// Whether a port is closed for a family. One backend that asks for that is enough. While only the tables know the backends, a
    /// port that serves just the other family stays so.
    fn is_closed(&self, port: &Publish, v4: bool) -> bool {
        let mut known = self.backends.values().filter_map(|it| it.endpoint).peekable();
        if known.peek().is_some() {
            return known.any(|endpoint| families::is_closed(endpoint, port, v4));
        }
        let key =
            PortKey { protocol: port.protocol(), port: port.published().first(), address: port.address() };
        let slot = self
            .observed
            .ports
            .get(&key)
            .filter(|it| it.service == self.slot)
            .map(|it| it.own_tables.unwrap_or(it.service));
        let tables = slot.and_then(|slot| self.observed.services.get(&slot)).map(|it| it.all);
        tables.is_some_and(|it| (it.v4.is_some(), it.v6.is_some()) == (!v4, v4))
    }

    /// The backends that get new flows. One that is only spared may well be dead, so it displaces no healthy one, however it ranks.
    pub(super) fn fittest(&self, fitness: impl Fn(&Candidate<'_>) -> Fitness) -> MaglevBackends {
        let mut fittest = self.best(&fitness);
        if self.backends.values().any(|it| it.status.is_spared && fittest.contains_key(&it.entry.endpoint)) {
            fittest.extend(self.best(&|backend| match fitness(backend) {
                Fitness::Healthy if backend.is_reliable() => Fitness::Healthy,
                _ => Fitness::Unfit,
            }));
        }
        fittest
    }

    /// The best of the backends that may get flows at all. One on a node that does not answer is the last choice, and among
    /// equals, those that are not ejected come first. Then the presence of their nodes decides, and then the service's preference.
    /// An outdated backend takes part only if no current one serves.
    fn best(&self, fitness: &dyn Fn(&Candidate<'_>) -> Fitness) -> MaglevBackends {
        let least = match self.service.options.unavailable {
            Unavailable::ServeAnyway => Fitness::Unhealthy,
            Unavailable::Reject | Unavailable::Drop => Fitness::LastResort,
        };
        let has_current =
            self.backends.values().any(|it| it.replaces_outdated() && fitness(it) == Fitness::Healthy);
        let rank = |backend: &Candidate<'_>| {
            let takes_part = !(backend.status.is_outdated && has_current);
            let fitness = Some(fitness(backend)).filter(|fitness| takes_part && *fitness >= least)?;
            Some((
                backend.status.presence.answers(),
                fitness,
                !backend.is_ejected(),
                backend.status.presence,
                !backend.status.is_outdated,
            ))
        };
        let best = self.backends.values().filter_map(rank).max();
        let fittest = self.backends.iter().filter(|(_, backend)| best.is_some() && rank(backend) == best);
        let mut fittest = Vec::from_iter(fittest);
        let prefer = self.service.options.prefer;
        keep_preferred(&mut fittest, prefer, self.me, self.round_trips, |(_, backend)| backend.node);
        let entry =
            |slot, backend: &BackendEntry| (backend.endpoint, MaglevBackend { slot, weight: backend.weight });
        fittest.into_iter().map(|(slot, backend)| entry(*slot, &backend.entry)).collect()
    }

    /// Returns the table of these backends. If the array has no room for it, it overwrites the `former` table, or else is smaller.
    pub(super) fn table(
        &mut self,
        backends: MaglevBackends,
        former: Option<MaglevTable>,
    ) -> Option<MaglevTable> {
        if backends.is_empty() {
            return None;
        }
        let service = self.service.id;
        let full_size = maglev::size(&backends);
        for size in maglev::SIZES.into_iter().rev().filter(|size| *size <= full_size) {
            let digest = maglev::digest(service, &backends, size);
            let table = self.regions.allocate(digest, size).or_else(|| {
                let former = former.filter(|former| self.stay_in_network(*former, &backends))?;
                self.regions.overwrite(former, digest, size)
            });
            if let Some(table) = table {
                self.desired.maglev.insert(table, MaglevInputs { service, backends });
                return Some(table);
            }
            self.desired.shortages.insert(Shortage::Tables { service: self.service.name.clone() });
        }
        None
    }

    /// Whether the clients of the virtual addresses that use a table would stay in their network with these backends.
    fn stay_in_network(&self, table: MaglevTable, backends: &MaglevBackends) -> bool {
        let mut vips = self.observed.vips.iter().filter(|(_, vip)| vip.table == Some(table));
        vips.all(|((vni, _), _)| backends.values().all(|it| self.backends[&it.slot].entry.vni == *vni))
    }
}

pub(super) const fn is_local(backend: &BackendEntry) -> bool {
    matches!(backend.location, BackendLocation::Local { .. })
}

pub(super) const fn has_family(backend: &BackendEntry, v4: bool) -> bool {
    if v4 { backend.ip4.is_some() } else { backend.ip6.is_some() }
}
