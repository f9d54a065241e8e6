//! A backend is a container, however many endpoints it has. This module says which endpoint stands for it, and how fit it is
//! for new flows.

use std::collections::BTreeMap;

use overlay_api::model::{
    ContainerState, Endpoint, EndpointId, HealthState, Name, NetworkId, NodeId, Publish,
};

use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, NetnsId, Service};
use crate::cluster::shared::SharedMap;
use crate::services::health::checked_port;

/// How fit a backend is for new flows. They go to the fittest backends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fitness {
    /// It gets none.
    Unfit,
    /// It fails the checks, and gets flows only if its service serves anyway.
    Unhealthy,
    /// It may well answer, which is better than a refusal.
    LastResort,
    /// It passes the checks.
    Healthy,
}

/// How fit an endpoint that is not drained is for new flows, whatever their port.
pub fn fitness(endpoint: &Endpoint) -> Fitness {
    match endpoint.container_info.as_ref().map(|info| (info.state, info.health)) {
        // Many programs serve until they are killed.
        Some((ContainerState::Stopping, None | Some(HealthState::Healthy))) => Fitness::LastResort,
        Some((ContainerState::Paused, _) | (_, Some(HealthState::Starting | HealthState::Unhealthy))) => {
            Fitness::Unfit
        }
        _ if endpoint.is_healthy() => Fitness::Healthy,
        _ => Fitness::Unhealthy,
    }
}

/// Whether the endpoint's container is neither paused nor about to stop.
pub(crate) fn is_running(endpoint: &Endpoint) -> bool {
    endpoint.container_info.as_ref().is_none_or(|info| info.state == ContainerState::Running)
}

/// As [`fitness`], for the virtual address. If aliases lead there, it is open while no backend is healthy, as on a bridge: the
/// health of a container can depend on a client that connects first.
pub(crate) fn fitness_for_vip(endpoint: &Endpoint, has_aliases: bool) -> Fitness {
    let least = if is_running(endpoint) && has_aliases { Fitness::LastResort } else { Fitness::Unfit };
    fitness(endpoint).max(least)
}

/// As [`fitness`], for a published port of its service.
pub fn fitness_for(service: &Service, endpoint: &Endpoint, port: &Publish) -> Fitness {
    if !service.leads_to(port, endpoint.declaration()) {
        return Fitness::Unfit;
    }
    let health = endpoint.service.as_ref().and_then(|membership| membership.health.as_ref());
    let Some(closed) = health.map(|health| &health.closed_ports).filter(|closed| !closed.is_empty()) else {
        return fitness(endpoint);
    };
    // A program that serves a port by TCP and UDP, as for DNS or QUIC, fails on both together.
    let is_closed = closed.contains(&port.targets().first());
    match (fitness(endpoint), checked_port(port)) {
        (Fitness::Healthy, Some(_)) if is_closed => Fitness::Unhealthy,
        (Fitness::Healthy, None) if is_closed => Fitness::LastResort,
        // Nothing is known against a port that is not checked.
        (Fitness::Unhealthy, None) if !is_closed => Fitness::LastResort,
        (fitness, _) => fitness,
    }
}

/// Whether published ports lead to this endpoint of a backend. In an internal network, it has no route for its replies, unless
/// a user has added one for a service that has no other network.
pub fn is_published(intent: &Intent, service: &Service, endpoint: &Endpoint) -> bool {
    let is_internal = |network: &NetworkId| intent.is_internal(*network);
    endpoint.backend_id() == endpoint.id
        && (!is_internal(&endpoint.network) || service.networks.iter().all(is_internal))
}

/// Returns the changes of [`overlay_api::model::ServiceMembership::primary`] that the endpoints of the node `me` need. The primary
/// endpoint is in a network that admits the node, and has a route to the outside and both address families, if any has. Otherwise it stays the same.
pub fn changed_primaries(
    me: NodeId,
    intent: &Intent,
    attachments: &SharedMap<EndpointId, Attachment>,
) -> Vec<(EndpointId, Option<EndpointId>)> {
    let mut containers: BTreeMap<(NetnsId, &Name), Vec<&Endpoint>> = BTreeMap::new();
    for Attachment { endpoint, netns, .. } in attachments.values() {
        if let Some(membership) = &endpoint.service {
            containers.entry((netns.id, &membership.service)).or_default().push(endpoint);
        }
    }
    let mut changes = Vec::new();
    for ((_, service), endpoints) in containers {
        let rank = |endpoint: &&&Endpoint| {
            let is_backend =
                intent.service_named(service).is_some_and(|service| service.is_backend(endpoint))
                    && intent.admits(me, endpoint.network);
            let is_followed = endpoints.iter().filter(|other| other.backend_id() == endpoint.id).count();
            (is_backend, !intent.is_internal(endpoint.network), endpoint.addresses().count(), is_followed)
        };
        let primary = match endpoints.as_slice() {
            [only] => only.id,
            several => several.iter().max_by_key(rank).map(|endpoint| endpoint.id).unwrap_or_default(),
        };
        let outdated = endpoints.iter().filter(|endpoint| endpoint.backend_id() != primary);
        changes.extend(outdated.map(|endpoint| (endpoint.id, Some(primary).filter(|id| *id != endpoint.id))));
    }
    changes
}
