//! The answer to "does this backend get clients?". The data path, DNS, the catalog for proxies, spares, `trace` and `service ps`
//! all read it here.

use std::collections::BTreeSet;

use overlay_api::model::{Endpoint, EndpointId, NodeId};

use super::backends::{Fitness, fitness};
use super::outliers::{Ejection, Siblings, Standing};
use super::{outdated, weights};
use crate::cluster::facts::{Presence, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;

/// All that speaks for or against giving new clients to an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackendStatus {
    /// Whether no drain, no constraint and no weight of 0 takes it out.
    pub is_active: bool,
    /// The result of its checks and of its container's state.
    pub fitness: Fitness,
    /// How far its node can be relied on.
    pub presence: Presence,
    /// Why it is out on all ports, on a suspicion.
    pub ejection: Option<Ejection>,
    /// Whether it is unhealthy only because its checks time out, and too many of its pool are suspected to take it out.
    pub is_spared: bool,
    /// Whether it is of an earlier release of its project.
    pub is_outdated: bool,
}

impl BackendStatus {
    /// The status by the word of the endpoint's own node. [`Pool::status`] also compares it with the other backends.
    pub fn announced(intent: &Intent, view: &View, node: NodeId, endpoint: &Endpoint) -> Self {
        Self::in_service(intent, view, intent.service_of(endpoint), node, endpoint)
    }

    /// [`Self::announced`] for a caller that has looked up the endpoint's service.
    pub(crate) fn in_service(
        intent: &Intent,
        view: &View,
        service: Option<&Service>,
        node: NodeId,
        endpoint: &Endpoint,
    ) -> Self {
        Self {
            is_active: service.is_none_or(|service| {
                intent.is_active(service, endpoint.id, node) && weights::of_backend(service, endpoint) > 0
            }),
            fitness: fitness(endpoint),
            presence: view.presence(node),
            ejection: view.is_ejected(node, endpoint.backend_id()).then_some(Ejection::Unanswered),
            is_spared: false,
            is_outdated: false,
        }
    }

    /// Whether the container answers clients, whatever is planned for it or its node.
    pub fn works(&self) -> bool {
        self.fitness == Fitness::Healthy && self.ejection.is_none()
    }

    /// Whether the backend gets new clients, and can take those of another one.
    pub fn serves(&self) -> bool {
        self.works() && self.is_active && self.presence.stays() && !self.is_outdated
    }

    /// Whether the backend serves, and an agent checks that.
    fn is_known_to_serve(&self) -> bool {
        self.serves() && self.presence == Presence::Present
    }
}

/// Endpoints that can take each other's clients: the backends of a service, or the containers behind a name. Whether a
/// suspicion takes one of them out depends on the others.
#[derive(Debug)]
pub struct Pool<'a> {
    intent: &'a Intent,
    view: &'a View,
    /// The suspicions that take effect, by port.
    pub(crate) standing: Standing,
    outdated: BTreeSet<EndpointId>,
}

impl<'a> Pool<'a> {
    /// Compares the `members`.
    pub fn new(intent: &'a Intent, view: &'a View, members: &[(NodeId, &Endpoint)]) -> Self {
        let mut standing = Standing::default();
        if members.iter().any(|(node, endpoint)| Standing::may_concern(view, *node, endpoint)) {
            let service = intent
                .service_of(members[0].1)
                .filter(|service| members.iter().all(|(_, endpoint)| service.is_backend(endpoint)));
            standing = Siblings::of(intent, view, service, members.iter().copied()).standing();
        }
        Self { intent, view, standing, outdated: outdated::among(intent, members.iter().copied()) }
    }

    /// The status of a member.
    pub fn status(&self, node: NodeId, endpoint: &Endpoint) -> BackendStatus {
        self.weigh(endpoint, BackendStatus::announced(self.intent, self.view, node, endpoint))
    }

    /// Corrects the `announced` status of a member by the comparison.
    pub(crate) fn weigh(&self, endpoint: &Endpoint, announced: BackendStatus) -> BackendStatus {
        let backend = endpoint.backend_id();
        BackendStatus {
            ejection: self.standing.whole_ejection(backend),
            is_spared: announced.is_active && !endpoint.is_healthy() && self.standing.is_spared(backend),
            is_outdated: self.outdated.contains(&endpoint.id),
            ..announced
        }
    }

    /// The `members` that get no clients because their agent is away, while a member that an agent checks serves.
    pub(crate) fn unchecked_standbys(&self, members: &[(NodeId, &Endpoint)]) -> BTreeSet<EndpointId> {
        if !members.iter().any(|(node, endpoint)| self.status(*node, endpoint).is_known_to_serve()) {
            return BTreeSet::new();
        }
        let unchecked = members.iter().filter(|(node, _)| self.view.presence(*node) == Presence::Unattended);
        unchecked.map(|(_, endpoint)| endpoint.id).collect()
    }

    /// Why other members get the clients of a healthy one, for users.
    pub fn standby(&self, node: NodeId, endpoint: &Endpoint) -> Option<String> {
        if self.intent.service_of(endpoint).is_some_and(|service| weights::of_backend(service, endpoint) == 0)
        {
            return Some(weights::STANDBY.to_owned());
        }
        let status = self.status(node, endpoint);
        let doubt = status.presence.doubt().or(status.is_outdated.then_some(outdated::STANDBY));
        self.standing.ejection(endpoint.backend_id()).or_else(|| doubt.map(str::to_owned))
    }
}
