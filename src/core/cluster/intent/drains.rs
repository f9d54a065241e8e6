//! Drains. A backend that is drained, or whose node is drained, accepts no new flows. Its existing flows end when the
//! service's grace period ends. Each node determines this time by its own clock.

use std::ops::RangeInclusive;
use std::time::Duration;

use overlay_api::model::{Availability, Endpoint, EndpointId, NodeId, PublishMode, ServiceId};
use serde::{Deserialize, Serialize};

use super::{Command, Intent, ServiceKey};
use crate::cluster::model::{Node, Service};

/// The shortest and the longest time for which a host drains before it shuts down. systemd waits 90 seconds for a unit.
const SHUTDOWN_DRAIN: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_secs(60);

/// Which flows a backend serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DrainState {
    /// The backend serves new and existing flows.
    Active,
    /// The backend serves only the flows that existed when the drain began.
    Draining,
    /// The grace period has ended. The backend serves no flows.
    Drained,
}

/// The drain of one backend of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendDrain {
    /// The service.
    pub service: ServiceId,
    /// The backend.
    pub endpoint: EndpointId,
    /// The start of the drain, in seconds since the Unix epoch.
    pub since: u64,
}

impl BackendDrain {
    /// Returns the command that drains the backend.
    pub(super) const fn begin(&self) -> Command {
        Command::DrainBackend { service: self.service, endpoint: self.endpoint, since: Some(self.since) }
    }

    /// Returns the command that makes the service forget the drain.
    pub const fn end(&self) -> Command {
        Command::DrainBackend { service: self.service, endpoint: self.endpoint, since: None }
    }
}

impl Intent {
    /// Returns the drains of the backends on a member. The id of an endpoint tells its address, so this needs no facts.
    pub fn drains_on(&self, node: NodeId) -> Vec<BackendDrain> {
        let is_on_node = |BackendDrain { endpoint, .. }: &BackendDrain| {
            self.grants.iter().any(|(network, grants)| {
                let mut addresses = grants
                    .blocks
                    .iter()
                    .filter(|block| block.node == node)
                    .flat_map(|block| block.addresses());
                addresses.any(|address| EndpointId::new(*endpoint.as_bytes(), *network, address) == *endpoint)
            })
        };
        let all = self.services.with(ServiceKey::Drains).flat_map(|service| {
            service.drained.iter().map(|(&endpoint, &since)| BackendDrain {
                service: service.id,
                endpoint,
                since,
            })
        });
        all.filter(is_on_node).collect()
    }

    /// The drain state of a backend of `service` at the time `now`, which counts from the Unix epoch. `node` is the
    /// backend's node, if the caller knows it. A backend on a removed node accepts no new flows. One on a node
    /// outside the service's constraints gets no grace period.
    pub fn drain_state(
        &self,
        service: &Service,
        backend: EndpointId,
        node: Option<NodeId>,
        now: Duration,
    ) -> DrainState {
        if node.is_some_and(|node| self.first_unmet(node, &service.options.constraints).is_some()) {
            return DrainState::Drained;
        }
        let member = node.and_then(|node| self.nodes.get(&node));
        let drained = service.drained_since(backend);
        match drained.into_iter().chain(member.and_then(drained_at)).min() {
            Some(since) if now >= grace_end(service, since) => DrainState::Drained,
            None if member.is_some() == node.is_some() => DrainState::Active,
            Some(_) | None => DrainState::Draining,
        }
    }

    /// Whether a backend of `service` accepts new flows.
    pub fn is_active(&self, service: &Service, backend: EndpointId, node: NodeId) -> bool {
        // A drain ends a backend's activity at once, so the time does not matter.
        self.drain_state(service, backend, Some(node), Duration::ZERO) == DrainState::Active
    }

    /// Whether the node is drained, and the grace periods of all services have ended there.
    pub fn has_drained(&self, node: &Node, now: Duration) -> bool {
        drained_at(node)
            .is_some_and(|since| self.services.values().all(|service| now >= grace_end(service, since)))
    }

    /// How long a host with these endpoints drains before it shuts down: the longest grace period of the services whose clients
    /// may use it. That is no time at all if there is no such service, or no other node.
    pub fn shutdown_drain<'a>(&self, endpoints: impl Iterator<Item = &'a Endpoint>) -> Duration {
        let served = endpoints.filter_map(|endpoint| self.service_of(endpoint));
        let is_published =
            |service: &&Service| service.publish.iter().any(|port| port.mode() == PublishMode::Ingress);
        let used = served.chain(self.services.values().filter(is_published));
        let longest = used.map(|service| service.options.stop_grace_period.duration()).max();
        let longest = longest.filter(|_| self.nodes.len() > 1);
        longest.map_or(Duration::ZERO, |time| time.clamp(*SHUTDOWN_DRAIN.start(), *SHUTDOWN_DRAIN.end()))
    }

    /// The first end of a grace period after `now`. Both times count from the Unix epoch.
    pub fn next_grace_end(&self, now: Duration) -> Option<Duration> {
        let nodes: Vec<u64> = self.nodes.values().filter_map(drained_at).collect();
        let services = match nodes.is_empty() {
            true => Vec::from_iter(self.services.with(ServiceKey::Drains)),
            false => Vec::from_iter(self.services.values()),
        };
        let ends = services.into_iter().flat_map(|service| {
            service.drained.values().chain(&nodes).map(|since| grace_end(service, *since))
        });
        ends.filter(|end| *end > now).min()
    }
}

/// The start of the node's drain in seconds since the Unix epoch, or `None` if the node is not drained.
fn drained_at(node: &Node) -> Option<u64> {
    (node.availability == Availability::Drain).then_some(node.drained_at)
}

/// The end of the grace period of a drain that began at `since`. Both times count from the Unix epoch.
const fn grace_end(service: &Service, since: u64) -> Duration {
    Duration::from_secs(since).saturating_add(service.options.stop_grace_period.duration())
}
