//! Leads clients past a backend that is out on one port. The service's tables stay as they are, so nothing changes for its other
//! ports, or for the clients of other backends.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{HealthCheck, HealthState, PortFaults, Protocol, Publish, PublishMode};

use super::Shortage;
use super::backends::Candidate;
use super::builder::{ServiceBuilder, has_family, is_local};
use crate::datapath::reconcile::tables::{AskedPort, ServiceTables, TablesByFamily};
use crate::services::backends::Fitness;
use crate::services::lb::BackendSlot;

impl ServiceBuilder<'_, '_> {
    /// Adds the detours of the virtual addresses, and of the published ports that are `open`.
    pub(super) fn add_detours(&mut self, open: &[Publish]) {
        let mut by_port: BTreeMap<_, BTreeSet<BackendSlot>> = BTreeMap::new();
        for (slot, backend) in self.backends {
            for port in self.ports_out(backend) {
                by_port.entry(port).or_default().insert(*slot);
            }
        }
        if by_port.is_empty() {
            return;
        }
        let service = self.service;
        let standing = self.standing;
        let vips = self.desired.tables.vips.iter().filter(|(_, vip)| vip.service == self.slot);
        let networks: BTreeSet<_> = vips.map(|((vni, _), _)| *vni).collect();
        for ((protocol, target), out) in by_port {
            for vni in &networks {
                let asked = AskedPort { protocol, port: target, is_published: false };
                self.add_detour(asked, &out, |it| (it.entry.vni == *vni).then(|| it.fitness()));
            }
            for publish in open.iter().filter(|it| it.protocol() == protocol && it.targets().contains(target))
            {
                let port = publish.published().first() + (target - publish.targets().first());
                self.add_detour(AskedPort { protocol, port, is_published: true }, &out, |backend| {
                    let is_there = publish.mode() == PublishMode::Ingress || is_local(&backend.entry);
                    is_there.then(|| backend.fitness_for(service, standing, publish))
                });
            }
        }
    }

    /// The ports of a backend that should get no clients, although others may.
    fn ports_out(&self, backend: &Candidate<'_>) -> Vec<(Protocol, u16)> {
        let Some(endpoint) = backend.endpoint else { return Vec::new() };
        let id = endpoint.backend_id();
        let health = endpoint.service.as_ref().and_then(|membership| membership.health.as_ref());
        let closed = health.into_iter().flat_map(|health| health.closed_ports.iter().copied());
        let closed = closed.filter(|port| !self.standing.is_spared_on(id, *port));
        let tcp = closed.chain(self.standing.ejected_ports(id)).filter(|_| backend.entry.accepts);
        // Datagrams of known flows also go to a backend that accepts no new ones.
        let mut udp = PortFaults::of(endpoint).closed_udp.clone();
        if let HealthCheck::Dns(port) = self.service.options.health
            && health.is_some_and(|health| health.state == HealthState::Unhealthy)
        {
            udp.insert(port);
        }
        tcp.map(|port| (Protocol::Tcp, port))
            .chain(udp.into_iter().map(|port| (Protocol::Udp, port)))
            .collect()
    }

    /// Leads past the backends that are `out`, if a healthy one is left. `fitness` is `None` for a backend that these clients
    /// never reach.
    fn add_detour(
        &mut self,
        asked: AskedPort,
        out: &BTreeSet<BackendSlot>,
        fitness: impl Fn(&Candidate<'_>) -> Option<Fitness>,
    ) {
        let backends = self.backends;
        let passed: Vec<_> =
            out.iter().filter(|slot| backends.get(slot).and_then(&fitness).is_some()).collect();
        if passed.is_empty() {
            return;
        }
        if self.desired.tables.detours.len() + passed.len() > ServiceTables::DETOURS_MAX {
            self.desired.shortages.insert(Shortage::Tables { service: self.service.name.clone() });
            return;
        }
        let out: BTreeSet<_> =
            out.iter().filter_map(|slot| Some(backends.get(slot)?.entry.endpoint)).collect();
        let [v4, v6] = [true, false].map(|v4| {
            let others = self.fittest(|backend| {
                let serves = (has_family(&backend.entry, v4)
                    || asked.is_published && self.serves_outside(&backend.entry, v4))
                    && backend.is_reliable()
                    && !out.contains(&backend.entry.endpoint)
                    && fitness(backend) == Some(Fitness::Healthy);
                if serves { Fitness::Healthy } else { Fitness::Unfit }
            });
            self.table(others, None)
        });
        if v4.is_some() || v6.is_some() {
            for slot in passed {
                self.desired.tables.detours.insert((*slot, asked), TablesByFamily { v4, v6 });
            }
        }
    }
}
