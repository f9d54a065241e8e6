//! What the intent and the facts say about the nodes of one service.

use std::collections::BTreeSet;

use overlay_api::model::{Availability, CONTAINER_LABEL, ContainerState, Endpoint, NodeId};

use super::Assignment;
use crate::cluster::facts::{NodeFact, SpareState, View};
use crate::cluster::intent::Intent;
use crate::services::outdated;
use crate::services::status::BackendStatus;

/// Whether an endpoint's container has been told to stop, or has exited.
pub fn is_stopping(endpoint: &Endpoint) -> bool {
    endpoint.container_info.as_ref().is_some_and(|it| it.state == ContainerState::Stopping)
}

#[derive(Clone, Copy)]
pub(super) struct Roster<'a> {
    pub(super) intent: &'a Intent,
    pub(super) view: &'a View,
    /// `PROJECT/SERVICE`.
    pub(super) service: &'a str,
}

impl<'a> Roster<'a> {
    pub(super) fn assignment(self, node: NodeId) -> Option<Assignment> {
        self.intent.projects_on(node).assignment(self.service).cloned()
    }

    /// The nodes with a spare, in the order in which they start it.
    pub(super) fn spares(self) -> impl Iterator<Item = NodeId> {
        self.intent.nodes.keys().copied().filter(move |node| self.assignment(*node).is_some())
    }

    pub(super) fn state(self, node: NodeId) -> Option<SpareState> {
        self.view.node(node)?.spares.states.get(self.service).copied()
    }

    pub(super) fn endpoints(self, node: NodeId) -> impl Iterator<Item = &'a Endpoint> {
        let names = self.service.split_once('/');
        self.view.endpoints_of(node).filter(move |it| outdated::compose_service(it) == names)
    }

    /// How many containers of the service serve on a node, and will go on doing so.
    pub(super) fn serving(self, node: NodeId) -> usize {
        if self.leaves(node) {
            return 0;
        }
        let serving = self
            .endpoints(node)
            .filter(|it| BackendStatus::announced(self.intent, self.view, node, it).serves());
        BTreeSet::from_iter(serving.map(|it| it.labels.get(CONTAINER_LABEL))).len()
    }

    /// Whether fewer than `count` containers are left on a node whose Docker is down. Containers can outlive Docker, and one
    /// that fails its checks is still there.
    pub(super) fn has_lost_containers(self, node: NodeId, count: usize) -> bool {
        let left =
            self.endpoints(node).filter(|it| !is_stopping(it)).map(|it| it.labels.get(CONTAINER_LABEL));
        self.view.is_attended(node)
            && self.view.node(node).is_some_and(|fact| fact.spares.is_docker_down)
            && BTreeSet::from_iter(left).len() < count
    }

    /// Whether a node is removed or drained, or has said that it goes.
    pub(super) fn leaves(self, node: NodeId) -> bool {
        let goes = |fact: &NodeFact| fact.shuts_down || fact.spares.asks_for_cover;
        self.intent.nodes.get(&node).is_none_or(|it| it.availability == Availability::Drain)
            || self.view.node(node).is_some_and(goes)
            || self.view.departed().any(|(other, fact)| other == node && fact.shuts_down)
    }
}
