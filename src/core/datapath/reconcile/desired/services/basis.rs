//! All that the service tables are computed from, besides other nodes' facts. It tells which services a change concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;
use std::time::Duration;

use overlay_api::model::{EndpointId, NetworkId, NodeId, ServiceId};

use super::ServiceInput;
use crate::cluster::diff::differences;
use crate::cluster::intent::{IndexedMap, Intent, SharedMap};
use crate::cluster::model::{Attachment, Network, Node, Service};
use crate::cluster::reachability::RoundTrips;
use crate::datapath::reconcile::links::Underlay;
use crate::datapath::reconcile::scope::Changed;
use crate::datapath::reconcile::tables::AddressEntry;
use crate::projects::HostProjects;

/// The input of one pass. Whatever [`super::services`] reads must be in here.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Basis {
    common: Common,
    pub(super) peers: Peers,
    networks: IndexedMap<NetworkId, Network>,
    pub(super) services: IndexedMap<ServiceId, Service>,
    /// The local endpoints that name a service.
    backends: Endpoints,
    /// From the pass until the next grace period ends.
    period: Range<Duration>,
}

/// What may bear on any service.
#[derive(Debug, PartialEq, Eq)]
struct Common {
    me: NodeId,
    underlay: Option<Underlay>,
    addresses: BTreeMap<IpAddr, AddressEntry>,
    round_trips: RoundTrips,
    projects: SharedMap<NodeId, HostProjects>,
    has_floating: bool,
    local_networks: BTreeMap<NetworkId, Option<Network>>,
    /// The local endpoints with ports of their own.
    with_ports: Endpoints,
}

/// What bears only on the backends of single nodes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Peers {
    nodes: SharedMap<NodeId, Node>,
    path_mtus: BTreeMap<IpAddr, u16>,
    direct: BTreeSet<IpAddr>,
    lost_for: BTreeMap<IpAddr, Duration>,
}

impl Peers {
    /// The nodes whose entries in the intent have changed, and the VTEPs about which anything has.
    pub(super) fn changes_since(&self, before: &Self) -> (BTreeSet<NodeId>, BTreeSet<IpAddr>) {
        let nodes = || self.nodes.changes_since(&before.nodes).flat_map(|(_, old, new)| [old, new]).flatten();
        let vteps = differences(&self.path_mtus, &before.path_mtus)
            .into_iter()
            .chain(differences(&self.lost_for, &before.lost_for))
            .chain(self.direct.symmetric_difference(&before.direct).copied())
            .chain(nodes().map(|node| node.addr));
        (nodes().map(|node| node.id).collect(), vteps.collect())
    }
}

/// Local endpoints, each with its device.
type Endpoints = SharedMap<EndpointId, (Attachment, Option<u32>)>;

impl Basis {
    /// Returns the basis of `input`. Endpoints that have not changed are taken from the `last` basis.
    pub(super) fn of(input: ServiceInput<'_>, last: Option<(&Self, &Changed)>) -> Self {
        let ServiceInput { host, intent, attachments, found, .. } = input;
        let select = |known: fn(&Self) -> &Endpoints, is_meant: fn(&Attachment) -> bool| {
            let mut selected = last.map(|(basis, _)| known(basis).clone()).unwrap_or_default();
            last.iter().flat_map(|(_, it)| &it.endpoints).for_each(|id| drop(selected.remove(id)));
            let meant =
                last.map_or(attachments, |(_, it)| &it.attachments).iter().filter(|(_, it)| is_meant(it));
            selected.extend(meant.map(|(id, it)| (*id, (it.clone(), host.device_of(it, found.ifindexes)))));
            selected
        };
        let local_networks = BTreeSet::from_iter(attachments.values().map(|it| it.endpoint.network));
        let common = Common {
            me: host.me,
            underlay: host.underlay.cloned(),
            addresses: found.addresses.clone(),
            round_trips: found.round_trips.clone(),
            projects: intent.project_table.hosts.clone(),
            has_floating: !intent.floating.is_empty(),
            local_networks: local_networks
                .into_iter()
                .map(|id| (id, intent.networks.get(&id).cloned()))
                .collect(),
            with_ports: select(|it| &it.common.with_ports, |it| !it.ports.is_empty()),
        };
        Self {
            common,
            peers: Peers {
                nodes: SharedMap::clone(&intent.nodes),
                path_mtus: host.path_mtus.clone(),
                direct: found.direct.clone(),
                lost_for: found.lost_for.clone(),
            },
            networks: intent.networks.clone(),
            services: intent.services.clone(),
            backends: select(|it| &it.backends, |it| it.endpoint.service.is_some()),
            period: found.now..intent.next_grace_end(found.now).unwrap_or(Duration::MAX),
        }
    }

    /// The services whose entries may differ from those for the basis `before`, [`Peers`] aside. `None` if that may be any. This basis
    /// must be that of `intent`.
    pub(super) fn concerned(&self, before: &Self, intent: &Intent) -> Option<BTreeSet<ServiceId>> {
        if self.common != before.common || !before.period.contains(&self.period.start) {
            return None;
        }
        let mut ids = BTreeSet::from_iter(self.services.changes_since(&before.services).map(|(id, ..)| *id));
        for (network, old, new) in self.networks.changes_since(&before.networks) {
            // Its endpoints may keep the ports of services in other networks open.
            if old.is_some() && new.is_some() {
                return None;
            }
            ids.extend(intent.services_in(*network).map(|service| service.id));
        }
        let changed = self.backends.changes_since(&before.backends).flat_map(|(_, old, new)| [old, new]);
        let memberships = changed.flatten().filter_map(|(it, _)| it.endpoint.service.as_ref());
        ids.extend(memberships.filter_map(|it| intent.service_named(&it.service)).map(|service| service.id));
        Some(ids)
    }
}
