//! Counts the containers of a project's service on each node. A node of which nothing is known counts as having its own.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Availability, CONTAINER_LABEL, ContainerState, Endpoint, NodeId};

use crate::cluster::facts::{Presence, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::release::{Mark, Release};
use crate::diagnosis::doctor::Examination;
use crate::diagnosis::doctor::absent::{Absence, Absent};
use crate::projects::{WantedService, busy};
use crate::services::backends::{Fitness, fitness};
use crate::services::outdated::compose_service;
use crate::services::stand_in::Awaited;

/// The endpoints of all projects, by project and service.
pub(super) struct Census<'a> {
    examination: &'a Examination<'a>,
    absent: &'a Absent,
    endpoints: BTreeMap<(&'a str, &'a str), BTreeMap<NodeId, Vec<&'a Endpoint>>>,
}

/// The container counts of one service.
#[derive(Default)]
pub(super) struct Tally {
    /// The containers that run or may run, spares included.
    pub(super) running: usize,
    /// Those of them that are not known to fail.
    pub(super) serving: usize,
    /// The homes on which too few serve, each with the reason.
    pub(super) lacking: Vec<(NodeId, &'static str)>,
    /// The nodes that run more regular containers than they should.
    pub(super) surplus: Vec<NodeId>,
    /// The nodes of each release, if a deployment has left more than one.
    pub(super) releases: Vec<BTreeSet<NodeId>>,
}

impl<'a> Census<'a> {
    pub(super) fn new(examination: &'a Examination<'a>, absent: &'a Absent) -> Self {
        let mut endpoints = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for (node, endpoint) in examination.view.endpoints() {
            if let Some(service) = compose_service(endpoint) {
                endpoints.entry(service).or_default().entry(node).or_default().push(endpoint);
            }
        }
        Self { examination, absent, endpoints }
    }

    pub(super) fn tally(&self, project: &str, name: &str, service: &WantedService) -> Tally {
        let Examination { intent, view, now, .. } = self.examination;
        let is_busy = busy::is_busy(intent, project, *now);
        let must_be_seen = service.network.is_some() && !service.may_have_finished(intent) && !is_busy;
        let none = BTreeMap::new();
        let seen = self.endpoints.get(&(project, name)).unwrap_or(&none);
        // On any other node, containers with these names are another application's.
        let key = format!("{project}/{name}");
        let has_spare = |node: &&NodeId| intent.projects_on(**node).assignment(&key).is_some();
        let mut tally = Tally::default();
        if !is_busy {
            // A node with a mark has missed a deployment that has succeeded, which is another finding.
            let is_reached = |node: &NodeId| {
                service.homes.contains_key(node)
                    && Mark::of(intent.projects_on(*node), project, name).is_none()
            };
            tally.releases = mixed_releases(seen.iter().filter(|(node, _)| is_reached(node)));
        }
        for node in BTreeSet::from_iter(service.homes.keys().chain(seen.keys().filter(has_spare))) {
            let wanted = service.homes.get(node).copied().map_or(0, usize::from);
            let endpoints = seen.get(node).map_or(&[][..], Vec::as_slice);
            let [running, serving] = containers(endpoints);
            let is_docker_down = view.node(*node).is_some_and(|it| it.spares.is_docker_down);
            let has_failed = view.node(*node).is_some_and(|fact| fact.spares.failed.contains(&key));
            let (running, serving, reason) = match self.absent.get(node) {
                _ if !intent.nodes.contains_key(node) => (0, 0, "has been removed from the cluster"),
                Some((Absence::Down, _)) => (0, 0, "is down or cut off"),
                Some(_) if has_lost_data_path(view, *node) => (0, 0, "has no agent, and passes no packets"),
                absence if absence.is_some() || view.node(*node).is_none() => {
                    (wanted.max(running), wanted.max(serving), "")
                }
                _ if is_docker_down && (service.network.is_some() || !endpoints.is_empty()) => {
                    (running, serving, "has lost its Docker")
                }
                _ if has_failed && running < wanted && !is_busy && !service.may_be_stopped => {
                    (running, serving, "has a container of it that has exited with an error")
                }
                _ if !must_be_seen => (wanted.max(running), wanted.max(serving), ""),
                _ if running == 0 => (0, 0, "runs no container of it"),
                _ if endpoints.iter().any(|it| is_drained(intent, *node, it)) => (running, 0, "is drained"),
                _ if running < wanted => (running, serving, "runs too few containers of it"),
                _ => (running, serving, "has a container of it that is starting, paused or unhealthy"),
            };
            tally.running += running;
            tally.serving += serving;
            if serving < wanted {
                tally.lacking.push((*node, reason));
            }
            if running > wanted && !is_busy && !has_spare(&node) {
                tally.surplus.push(*node);
            }
        }
        tally
    }
}

/// Returns the nodes of each release among the endpoints of a service, or nothing if they have only one. Each architecture has its
/// own image.
fn mixed_releases<'a>(
    seen: impl Iterator<Item = (&'a NodeId, &'a Vec<&'a Endpoint>)>,
) -> Vec<BTreeSet<NodeId>> {
    let mut nodes = BTreeMap::<Release<'_>, BTreeSet<NodeId>>::new();
    for (node, endpoints) in seen {
        for release in endpoints.iter().filter_map(|it| Release::of_endpoint(&it.labels)) {
            let is_alike = |known: &&Release<'_>| {
                known.is_same(release)
                    || known.revision == release.revision && known.architecture != release.architecture
            };
            let known = nodes.keys().find(is_alike).copied();
            nodes.entry(known.unwrap_or(release)).or_default().insert(*node);
        }
    }
    if nodes.len() > 1 { nodes.into_values().collect() } else { Vec::new() }
}

/// Whether a node is lost or has departed. Containers outlive their agent, but not a reboot after which it does not start.
fn has_lost_data_path(view: &View, node: NodeId) -> bool {
    view.presence(node) == Presence::Lost || view.departed().any(|(other, _)| other == node)
}

/// Whether the drain of its node has taken all clients from a server. A worker goes on, and so does a database, whose name leads
/// to its container.
fn is_drained(intent: &Intent, node: NodeId, endpoint: &Endpoint) -> bool {
    let front = intent.service_of(endpoint);
    intent.nodes[&node].availability == Availability::Drain
        && front.is_some_and(|it| it.takes_aliases && matches!(it.awaited, Some(Awaited::Ports(_))))
}

/// How many containers run, and how many of them serve. A container has an endpoint in each of its networks.
fn containers(endpoints: &[&Endpoint]) -> [usize; 2] {
    let mut serves = BTreeMap::new();
    for endpoint in endpoints {
        if endpoint.container_info.as_ref().is_none_or(|it| it.state != ContainerState::Stopping) {
            *serves.entry(endpoint.labels.get(CONTAINER_LABEL)).or_insert(true) &=
                fitness(endpoint) == Fitness::Healthy;
        }
    }
    [serves.len(), serves.values().filter(|it| **it).count()]
}
