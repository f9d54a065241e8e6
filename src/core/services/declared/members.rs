//! The containers of the services, and the ports that they keep open.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{self as api, Endpoint, Name, NetworkId, NodeId, Publish, ServiceDeclaration};

use crate::cluster::intent::{Intent, ServiceKey};
use crate::cluster::model::Service;
use crate::services::outdated;

/// The endpoints that name a service, as one node knows them.
pub struct Members<'a> {
    pub(super) intent: &'a Intent,
    by_service: BTreeMap<&'a Name, Vec<(NodeId, &'a Endpoint)>>,
}

impl<'a> Members<'a> {
    /// Sorts all endpoints of the cluster. Those that constraints shut out are no members.
    pub fn of(intent: &'a Intent, endpoints: impl Iterator<Item = (NodeId, &'a Endpoint)>) -> Self {
        Self::of_services(intent, intent.services.with(ServiceKey::Constraints), endpoints)
    }

    /// Sorts the endpoints as [`Members::of`] does, but only for questions about these services.
    pub fn of_services(
        intent: &'a Intent,
        services: impl Iterator<Item = &'a Service>,
        endpoints: impl Iterator<Item = (NodeId, &'a Endpoint)>,
    ) -> Self {
        let constraints = services.map(|service| (&service.name, &service.options.constraints));
        let constrained: BTreeMap<_, _> = constraints.filter(|(_, it)| !it.is_empty()).collect();
        let mut by_service: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (node, endpoint) in endpoints {
            if let Some(membership) = &endpoint.service
                && intent.admits(node, endpoint.network)
                && constrained
                    .get(&membership.service)
                    .is_none_or(|it| intent.first_unmet(node, it).is_none())
            {
                by_service.entry(&membership.service).or_default().push((node, endpoint));
            }
        }
        Self { intent, by_service }
    }

    /// Whether a port of the service is in use. A backend without labels keeps all ports open, and any backend those of an
    /// operator. An outdated container keeps only those that the current release has too.
    pub fn is_open(&self, service: &Service, port: &Publish) -> bool {
        let declares = |(node, endpoint): (NodeId, &Endpoint)| {
            endpoint.declaration().filter(|_| service.leaves_to_labels(port)).is_none_or(|declaration| {
                declaration.publish.contains(port)
                    && !self.intent.is_internal(endpoint.network)
                    && outdated::mark_against(self.intent, node, &endpoint.labels)
                        .is_none_or(|mark| mark.ports.contains(port))
            })
        };
        !service.follows_labels() || self.in_service(service).any(declares)
    }

    /// The ports of the service that are in use.
    pub fn open_ports(&self, service: &Service) -> Vec<Publish> {
        service.publish.iter().filter(|port| self.is_open(service, port)).copied().collect()
    }

    /// The service as users see it: without the ports that no container declares any more.
    pub fn as_declared(&self, service: &Service) -> api::Service {
        Service { publish: self.open_ports(service), ..service.clone() }.into()
    }

    /// Whether any container names the service.
    pub fn has_any(&self, service: &Service) -> bool {
        self.by_service.contains_key(&service.name)
    }

    /// The backends that the service would lose if it were only in these networks.
    pub fn left_behind(&self, service: &Service, networks: &[NetworkId]) -> BTreeSet<&'a Name> {
        let backends = || self.in_service(service).map(|(_, endpoint)| endpoint);
        let stays = backends().filter(|it| networks.contains(&it.network));
        let stays: BTreeSet<_> = stays.map(Endpoint::backend_id).collect();
        backends()
            .filter(|it| service.is_backend(it) && !stays.contains(&it.backend_id()))
            .map(|it| &it.name)
            .collect()
    }

    /// The service's networks in which it has containers, or will have: a container joins its networks one after the other.
    pub(super) fn used_networks(&self, service: &Service) -> BTreeSet<NetworkId> {
        let of = |(_, endpoint): (NodeId, &Endpoint)| {
            let declared = endpoint.declaration().map(|declaration| networks_of(self.intent, declaration));
            declared.into_iter().flatten().chain([endpoint.network])
        };
        self.in_service(service).flat_map(of).collect()
    }

    /// The service's containers that are not outdated.
    pub(super) fn current(&self, service: &Service) -> impl Iterator<Item = &'a Endpoint> {
        let is_current = |(node, it): &(NodeId, &Endpoint)| {
            outdated::mark_against(self.intent, *node, &it.labels).is_none()
        };
        self.in_service(service).filter(is_current).map(|(_, endpoint)| endpoint)
    }

    pub(super) fn in_service(&self, service: &Service) -> impl Iterator<Item = (NodeId, &'a Endpoint)> {
        self.by_service.get(&service.name).into_iter().flatten().copied()
    }
}

/// The cluster's networks among those of a container.
pub(super) fn networks_of(intent: &Intent, declaration: &ServiceDeclaration) -> BTreeSet<NetworkId> {
    declaration.networks.iter().filter_map(|name| Some(intent.network_named(name)?.id)).collect()
}

/// The ports that a container can serve. Like Docker, Overlay publishes none for one that has only internal networks.
pub(super) fn ports_of(intent: &Intent, declaration: &ServiceDeclaration) -> Vec<Publish> {
    let has_way_out = networks_of(intent, declaration).iter().any(|network| !intent.is_internal(*network));
    declaration.publish.iter().filter(|_| has_way_out).copied().collect()
}
