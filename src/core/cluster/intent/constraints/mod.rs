//! Which nodes may take part in a network or a service. The node itself, the managers and all other nodes ask these functions.
//!
//! They read only the intent, so a change of a node's labels takes effect wherever the intent arrives.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::{Constraint, Endpoint, Name, NetworkId, NodeId};
use overlay_api::{ApiError, ErrorCode};
use serde::{Deserialize, Serialize};

use super::{Command, Intent, IntentError};
use crate::cluster::model::{Network, Node, Service};

/// A node does not meet a constraint of a network or a service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, thiserror::Error)]
#[error("the node {hostname} does not meet the constraint {constraint} of the {constrained}")]
pub struct UnmetConstraint {
    /// What has the constraint.
    pub constrained: Constrained,
    /// The first constraint that the node does not meet.
    pub constraint: Constraint,
    /// The node's host name.
    pub hostname: String,
    /// Whether the node is [unknown](Node::is_unknown), and so meets no constraint.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unknown: bool,
}

/// Something that has constraints.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Constrained {
    /// The network with this name.
    Network(Name),
    /// The service with this name.
    Service(Name),
}

impl std::fmt::Display for Constrained {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Network(name) => write!(f, "network {name}"),
            Self::Service(name) => write!(f, "service {name}"),
        }
    }
}

impl UnmetConstraint {
    /// What the user can do.
    pub fn hint(&self) -> String {
        if self.is_unknown {
            return format!(
                "the node is unknown, and meets no constraint; {}",
                confirmation_hint(&self.hostname)
            );
        }
        let cure = match (self.constraint.cure(), &self.constrained) {
            (Some(flag), _) => format!("run `overlayctl node update {} {flag}`", self.hostname),
            (None, Constrained::Service(name)) => {
                format!("run `overlayctl service update {name} --constraint-rm '{}'`", self.constraint)
            }
            (None, Constrained::Network(_)) => "change the constraint with `overlayctl apply`".to_owned(),
        };
        format!("start the container on another node, or {cure} on a manager")
    }
}

/// Returns the hint for an [unknown](Node::is_unknown) node. `node` is how a command names it.
pub fn confirmation_hint(node: &str) -> String {
    format!(
        "on a manager, give it the labels that it should have with `overlayctl node update {node} --label-add KEY=VALUE`, and then \
         run `overlayctl node update {node} --confirm`"
    )
}

impl From<UnmetConstraint> for ApiError {
    fn from(unmet: UnmetConstraint) -> Self {
        Self::new(ErrorCode::Conflict, unmet.to_string()).hint(unmet.hint())
    }
}

impl Intent {
    /// The first of these constraints that the node does not meet. A node that is no member meets none.
    pub fn first_unmet<'a>(
        &self,
        node: NodeId,
        constraints: &'a BTreeSet<Constraint>,
    ) -> Option<&'a Constraint> {
        constraints.iter().find(|it| !self.nodes.get(&node).is_some_and(|node| node.meets(it)))
    }

    /// Returns all that has constraints, each as in "network blue" and with its constraints.
    pub fn all_constraints(&self) -> impl Iterator<Item = (String, &BTreeSet<Constraint>)> {
        let networks = self.networks.values().map(|it| ("network", &it.name, &it.options.constraints));
        let services = self.services.values().map(|it| ("service", &it.name, &it.options.constraints));
        let floating = self.floating.values().map(|it| ("floating IP", &it.name, &it.constraints));
        let all =
            networks.chain(services).chain(floating).filter(|(.., constraints)| !constraints.is_empty());
        all.map(|(kind, name, constraints)| (format!("{kind} {name}"), constraints))
    }

    /// Whether the node with this VTEP meets the constraints. The tables in the kernel know nodes only by that.
    pub fn is_met_at(&self, vtep: IpAddr, constraints: &BTreeSet<Constraint>) -> bool {
        let mut nodes = self.nodes.values().filter(|node| node.addr == vtep);
        constraints.is_empty() || nodes.any(|node| self.first_unmet(node.id, constraints).is_none())
    }

    /// Whether the node may have endpoints in the network.
    pub fn admits(&self, node: NodeId, network: NetworkId) -> bool {
        self.networks.get(&network).is_none_or(|it| self.first_unmet(node, &it.options.constraints).is_none())
    }

    /// Checks that the node may have endpoints in the network.
    ///
    /// # Errors
    /// It does not meet a constraint.
    pub fn check_in_network(&self, node: NodeId, network: &Network) -> Result<(), UnmetConstraint> {
        self.check_met(node, &network.options.constraints, || Constrained::Network(network.name.clone()))
    }

    /// Checks that the node may have backends of the service.
    ///
    /// # Errors
    /// It does not meet a constraint.
    pub fn check_in_service(&self, node: NodeId, service: &Service) -> Result<(), UnmetConstraint> {
        self.check_met(node, &service.options.constraints, || Constrained::Service(service.name.clone()))
    }

    /// Why an endpoint of the node is ignored, if it is: altogether because of its network, or as a backend of its service.
    pub fn why_ignored(&self, node: NodeId, endpoint: &Endpoint) -> Option<UnmetConstraint> {
        let of_service = || {
            let service = self.service_of(endpoint)?;
            self.check_in_service(node, service).err()
        };
        self.check_in_network(node, self.networks.get(&endpoint.network)?).err().or_else(of_service)
    }

    /// Checks that a worker's command leaves alone what the worker is kept out of. A service that it made in such a network would
    /// take a name there. And if it moved a service from there to an open network, it would get that service's clients.
    ///
    /// # Errors
    /// The worker does not meet a constraint of the service, or of one of its networks.
    pub fn check_within_constraints(&self, worker: NodeId, command: &Command) -> Result<(), UnmetConstraint> {
        let (service, added) = match command {
            Command::CreateService(request) => (None, &request.networks),
            Command::UpdateService { id, change } => (self.services.get(id), &change.networks_add),
            _ => return Ok(()),
        };
        service.map_or(Ok(()), |service| self.check_in_service(worker, service))?;
        let networks = service.into_iter().flat_map(|service| &service.networks).chain(added);
        networks.filter_map(|id| self.networks.get(id)).try_for_each(|it| self.check_in_network(worker, it))
    }

    pub(crate) fn check_met(
        &self,
        node: NodeId,
        constraints: &BTreeSet<Constraint>,
        constrained: impl FnOnce() -> Constrained,
    ) -> Result<(), UnmetConstraint> {
        let Some(constraint) = self.first_unmet(node, constraints).cloned() else { return Ok(()) };
        let is_unknown = self.nodes.get(&node).is_some_and(Node::is_unknown);
        Err(UnmetConstraint {
            constrained: constrained(),
            constraint,
            hostname: self.hostname(node),
            is_unknown,
        })
    }
}

pub(super) fn check_count(constraints: &BTreeSet<Constraint>) -> Result<(), IntentError> {
    match constraints.len() {
        ..=Constraint::MAX_COUNT => Ok(()),
        count => Err(IntentError::TooManyConstraints { count, max: Constraint::MAX_COUNT }),
    }
}

#[cfg(test)]
mod tests;
