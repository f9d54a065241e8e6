//! Finds the backends of services.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::{
    Endpoint, EndpointId, Name, NodeId, Publish, ResetAfter, ReturnPath, ServiceId, Vni, Weight,
};

use crate::cluster::facts::{Presence, View};
use crate::cluster::intent::{DrainState, Intent};
use crate::cluster::model::{Service, Traffic};
use crate::datapath::reconcile::desired::ServiceInput;
use crate::datapath::reconcile::desired::tables::{peers, vteps};
use crate::datapath::reconcile::tables::{BackendEntry, BackendLocation};
use crate::services::backends::{self, Fitness};
use crate::services::lb::{Generation, ServiceSlot};
use crate::services::outliers::Standing;
use crate::services::status::{BackendStatus, Pool};
use crate::services::{stand_in, weights};

/// The backends of each service.
pub(super) type Backends<'a> = BTreeMap<ServiceId, BTreeMap<EndpointId, Candidate<'a>>>;

/// An endpoint of a backend.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'a> {
    pub(super) entry: BackendEntry,
    /// `None` if only the tables know it, because its node's facts have not arrived.
    pub(super) endpoint: Option<&'a Endpoint>,
    pub(super) status: BackendStatus,
    /// Whether published ports may lead to it.
    is_published: bool,
    /// Whether its aliases lead to the virtual address of its service.
    has_aliases: bool,
    /// Its node, unless only the tables know it.
    pub(super) node: Option<NodeId>,
}

impl Candidate<'_> {
    /// How fit it is for new flows to a published port.
    pub(super) fn fitness_for(&self, service: &Service, standing: &Standing, port: &Publish) -> Fitness {
        match self.endpoint {
            _ if !self.is_published => Fitness::Unfit,
            Some(endpoint) if self.status.is_active => match backends::fitness_for(service, endpoint, port) {
                Fitness::Unfit => Fitness::Unfit,
                _ if standing.is_spared_on(endpoint.backend_id(), port.targets().first()) => Fitness::Healthy,
                fitness => fitness,
            },
            _ => self.fitness(),
        }
    }

    /// How fit it is for new flows to the virtual address.
    pub(super) fn fitness(&self) -> Fitness {
        match self.endpoint {
            _ if self.status.is_spared => Fitness::Healthy,
            Some(endpoint) if self.status.is_active => backends::fitness_for_vip(endpoint, self.has_aliases),
            _ if self.entry.accepts => Fitness::Healthy,
            _ => Fitness::Unfit,
        }
    }

    /// Whether it leaves clients unanswered on all ports: it is suspected of that, or its node holds it.
    pub(super) fn is_ejected(&self) -> bool {
        self.status.ejection.is_some() || self.endpoint.is_some_and(Endpoint::is_held)
    }

    /// Whether it takes the clients of outdated backends, as far as it is fit for them.
    pub(super) fn replaces_outdated(&self) -> bool {
        !self.status.is_outdated
            && !self.is_ejected()
            && !self.status.is_spared
            && self.status.presence.stays()
    }

    /// Whether nothing but its health speaks against giving it the clients of another backend.
    pub(super) fn is_reliable(&self) -> bool {
        !self.is_ejected() && !self.status.is_spared && self.status.presence.answers()
    }

    /// Whether only the tables know it.
    pub(super) const fn is_unheard(&self) -> bool {
        self.endpoint.is_none()
    }
}

/// The services that this node needs, with their slots.
pub(super) type ReachableServices<'a> = BTreeMap<ServiceId, (ServiceSlot, &'a Service)>;

/// Returns the known backends that have flows: local ones that have a device, and those of `remote` that are on peers.
pub(super) fn known_backends<'a>(
    services: &ReachableServices<'_>,
    ServiceInput { host, intent, view, attachments, found }: ServiceInput<'a>,
    remote: &[(NodeId, &'a Endpoint)],
) -> Backends<'a> {
    let by_name: BTreeMap<&Name, (ServiceSlot, &Service)> =
        services.values().map(|(slot, service)| (&service.name, (*slot, *service))).collect();
    let mut backends = Backends::new();
    let mut add = |node, endpoint: &'a Endpoint, location| {
        let Some(membership) = &endpoint.service else { return };
        let Some((slot, service)) = by_name.get(&membership.service) else { return };
        let Some(network) = intent.networks.get(&endpoint.network) else { return };
        if !service.is_backend(endpoint) || !intent.admits(node, network.id) {
            return;
        }
        let drain_state = intent.drain_state(service, endpoint.id, Some(node), found.now);
        if drain_state == DrainState::Drained {
            return;
        }
        let status = BackendStatus::in_service(intent, view, Some(service), node, endpoint);
        let is_published = backends::is_published(intent, service, endpoint);
        let accepts = status.is_active && endpoint.is_healthy() && status.presence.stays();
        let location = match (location, service.options.return_path) {
            (BackendLocation::Remote { vtep, mtu, .. }, ReturnPath::Direct) => {
                BackendLocation::Remote { vtep, mtu, returns: false }
            }
            (BackendLocation::Remote { vtep, mtu, .. }, ReturnPath::Ingress) => {
                BackendLocation::Remote { vtep, mtu, returns: true }
            }
            (location, _) => location,
        };
        let entry = BackendEntry {
            service: *slot,
            endpoint: endpoint.id,
            generation: Generation::of(service.id, endpoint.id),
            vni: network.vni,
            mac: endpoint.mac,
            ip4: endpoint.ip4,
            ip6: endpoint.ip6,
            location,
            // With the weight 0 it is not active, and so in no table.
            weight: Weight::new(weights::of_backend(service, endpoint)).unwrap_or_default(),
            accepts,
            vip_only: accepts && !is_published,
        };
        let candidate = Candidate {
            entry,
            endpoint: Some(endpoint),
            status,
            is_published,
            has_aliases: stand_in::has_aliases(service),
            node: Some(node),
        };
        backends.entry(service.id).or_default().entry(endpoint.id).or_insert(candidate);
    };
    for attachment in attachments.values() {
        if let Some(ifindex) = host.device_of(attachment, found.ifindexes) {
            add(host.me, &attachment.endpoint, BackendLocation::Local { ifindex });
        }
    }
    let peers = peers(host, view);
    let vteps = vteps(host, view, &peers);
    // Clients know this node by another address than the one that their packets arrive with.
    let is_translated = host.underlay.is_some_and(|own| own.advertised != own.vtep);
    for &(owner, endpoint) in remote {
        if let Some(peer) = peers.get(&owner)
            && let Some(entry) = vteps.get(&peer.vtep)
        {
            let returns = is_translated || !found.direct.contains(&peer.vtep);
            add(owner, endpoint, BackendLocation::Remote { vtep: peer.vtep, mtu: entry.mtu, returns });
        }
    }
    backends
}

/// Removes the backends on lost nodes whose clients have waited long enough. These get a reset then, and can connect again.
/// `endpoint_of` finds an endpoint on a node. An operator's choice of the time comes before that of the containers.
pub(super) fn give_up_lost<'a>(
    service: Option<&Service>,
    backends: &mut BTreeMap<EndpointId, Candidate<'_>>,
    endpoint_of: &impl Fn(NodeId, EndpointId) -> Option<&'a Endpoint>,
    lost_for: &BTreeMap<IpAddr, Duration>,
) {
    if backends.values().all(|it| it.status.presence != Presence::Lost) {
        return;
    }
    let serving = serving_networks(backends, |_| true);
    let of_backends =
        backends.values().filter_map(|it| Traffic(endpoint_of(it.node?, it.entry.endpoint)?).reset_after());
    let chosen = service.and_then(|it| it.options.reset_after.0).or_else(|| of_backends.max());
    let chosen = chosen.map_or(Duration::ZERO, |ResetAfter(time)| time.duration());
    backends.retain(|_, backend| match (backend.status.presence, backend.entry.location) {
        (Presence::Lost, BackendLocation::Remote { vtep, .. }) => {
            // A node that is not in the list has just come back, and its facts follow in a moment.
            let silence = lost_for.get(&vtep).copied().unwrap_or_default();
            if serving.contains(&backend.entry.vni) {
                silence < chosen
            } else {
                silence < ResetAfter::LONGEST || !backend.is_unheard()
            }
        }
        _ => true,
    });
}

/// Compares the backends of a service, and decides which of them keep their known clients.
pub(super) fn compare(
    intent: &Intent,
    view: &View,
    backends: &mut BTreeMap<EndpointId, Candidate<'_>>,
) -> Standing {
    let known: Vec<_> = backends.values().filter_map(|it| it.node.zip(it.endpoint)).collect();
    let pool = Pool::new(intent, view, &known);
    for backend in backends.values_mut() {
        let Some(endpoint) = backend.endpoint else { continue };
        backend.status = pool.weigh(endpoint, backend.status);
        if backend.status.is_spared {
            backend.entry.accepts = backend.status.presence.stays();
            backend.entry.vip_only = backend.entry.accepts && !backend.is_published;
        }
    }
    set_aside(backends, |it| it.status.is_outdated, |it| it.replaces_outdated());
    set_aside(backends, |it| it.is_ejected(), |it| !it.is_ejected());
    pool.standing
}

/// Keeps known clients from the backends that are out, in the networks where a replacement takes them.
fn set_aside(
    backends: &mut BTreeMap<EndpointId, Candidate<'_>>,
    is_out: fn(&Candidate<'_>) -> bool,
    is_replacement: fn(&Candidate<'_>) -> bool,
) {
    if backends.values().any(is_out) {
        let serving = serving_networks(backends, is_replacement);
        for backend in backends.values_mut().filter(|it| is_out(it) && serving.contains(&it.entry.vni)) {
            backend.entry.accepts = false;
            backend.entry.vip_only = false;
        }
    }
}

/// The networks in which one of the chosen backends accepts new flows.
fn serving_networks(
    backends: &BTreeMap<EndpointId, Candidate<'_>>,
    is_chosen: impl Fn(&Candidate<'_>) -> bool,
) -> BTreeSet<Vni> {
    backends.values().filter(|it| it.entry.accepts && is_chosen(it)).map(|it| it.entry.vni).collect()
}

/// Adds the remote backends that are in the observed tables but not known yet, because the facts are incomplete or their
/// node is out of reach.
/// Backends that users have removed or fully drained in the meantime are left out, those that constraints shut out, and those of
/// VTEPs without a `presence`.
pub(super) fn keep_observed_backends(
    backends: &mut Backends<'_>,
    services: &ReachableServices<'_>,
    ServiceInput { intent, view, found, .. }: ServiceInput<'_>,
    presence: impl Fn(&IpAddr) -> Option<Presence>,
) {
    let observed = found.tables;
    // Only its own node speaks for an endpoint.
    let owners = view.endpoints().filter_map(|(node, it)| Some((view.node(node)?.vtep, it.id)));
    let known = BTreeSet::from_iter(owners);
    for entry in observed.backends.values() {
        let service = observed.services.get(&entry.service).and_then(|entry| services.get(&entry.service));
        let Some((slot, service)) = service else {
            continue;
        };
        let BackendLocation::Remote { vtep, .. } = entry.location else { continue };
        let presence = presence(&vtep).filter(|_| !known.contains(&(vtep, entry.endpoint)));
        let Some(presence) = presence else { continue };
        let mut networks = service.networks.iter().filter_map(|id| intent.networks.get(id));
        if let Some(network) = networks.find(|network| network.vni == entry.vni)
            && intent.is_met_at(vtep, &network.options.constraints)
            && intent.is_met_at(vtep, &service.options.constraints)
        {
            let drain_state = intent.drain_state(service, entry.endpoint, None, found.now);
            if drain_state == DrainState::Drained {
                continue;
            }
            let is_active = drain_state == DrainState::Active;
            let is_published = !entry.vip_only;
            let accepts = entry.accepts && is_active && presence != Presence::Lost;
            let entry =
                BackendEntry { service: *slot, accepts, vip_only: accepts && !is_published, ..*entry };
            let kept = Candidate {
                entry,
                endpoint: None,
                status: BackendStatus {
                    is_active,
                    fitness: if accepts { Fitness::Healthy } else { Fitness::Unfit },
                    presence,
                    ejection: None,
                    is_spared: false,
                    is_outdated: false,
                },
                is_published,
                has_aliases: stand_in::has_aliases(service),
                node: None,
            };
            backends.entry(service.id).or_default().entry(entry.endpoint).or_insert(kept);
        }
    }
}
