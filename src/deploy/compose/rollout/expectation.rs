//! Decides what is expected of the new containers of a service, and whether they may be writing data while they start.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{PortFaults, Protocol};
use overlay_core::cluster::model::release::revision_id;
use overlay_core::services::stand_in::Awaited;
use serde_json::Value;

use super::site::old_containers;
use crate::compose::json::items;
use crate::compose::render::has_check;
use crate::compose::revision::is_same;
use crate::compose::{
    ClusterSurvey, ComposeContainer, ComposeService, Excuse, Goal, Image, Project, ProjectPlan,
    ReadinessCriteria, ServicePlan, Starting, SurveyedHost,
};

/// The inputs from which a service's readiness criteria are derived.
#[derive(Clone, Copy)]
pub(super) struct Expectation<'a> {
    pub(super) project: &'a Project,
    pub(super) cluster: &'a ClusterSurvey,
    pub(super) whole: &'a ProjectPlan<'a>,
    pub(super) plan: &'a ServicePlan<'a>,
}

impl<'a> Expectation<'a> {
    /// Whether an earlier run has started containers of this revision, and has not seen them serve.
    pub(super) fn is_resumed(self) -> bool {
        self.unfinished().any(|starting| is_same(&starting.revision, &self.plan.revision))
    }

    /// The containers whose ports tell what new ones must listen on, the oldest first.
    pub(super) fn models(self) -> Vec<(usize, ComposeContainer)> {
        if !self.plan.has_changes() && !self.is_resumed() {
            return Vec::new();
        }
        let all = self.plan.hosts.iter().flat_map(|(host, host_plan)| {
            old_containers(host_plan)
                .chain(host_plan.kept.iter().copied())
                .map(|container| (*host, container))
        });
        let mut running = Vec::from_iter(all.filter(|(_, container)| container.runs()));
        running.sort_by_key(|(_, container)| container.started());
        running.into_iter().take(3).map(|(host, container)| (host, container.clone())).collect()
    }

    /// Returns the readiness criteria of new containers. `listened` has the ports of the [models](Self::models).
    pub(super) fn criteria(self, listened: &BTreeSet<u16>, timeout: Option<Duration>) -> ReadinessCriteria {
        let (awaited, excuse) = self.ports(listened);
        let mut udp_ports = self.plan.service.only_udp_ports();
        let faults = self.containers().flat_map(|it| self.cluster.endpoints_of(it)).map(PortFaults::of);
        faults.for_each(|faults| udp_ports.retain(|port| !faults.closed_udp.contains(port)));
        // The changes of other services may mend it. Docker waits up to a minute before it restarts a crashing container.
        let may_be_mended =
            !self.plan.has_changes() && self.whole.services.iter().any(ServicePlan::has_changes);
        let is_crashing = may_be_mended && self.containers().any(|it| it.status() == "restarting");
        ReadinessCriteria {
            awaited,
            udp_ports,
            excuse,
            goal: Goal::Serving,
            must_complete: self.plan.is_job,
            replaces: self.plan.hosts.values().any(|host| host.has_outdated),
            is_backend: self.plan.cluster_service.is_some(),
            may_write: self.may_write(),
            may_recover: may_be_mended || self.first_goal().is_some(),
            timeout: timeout.or(is_crashing.then(|| 2 * ReadinessCriteria::TIMEOUT)),
        }
    }

    /// Returns how far a new container must get before others go ahead, if it may need those in order to serve. A container in its
    /// network namespace may serve its ports. The members of a quorum must reach each other, which a hold prevents.
    pub(super) fn first_goal(self) -> Option<Goal> {
        let service = self.plan.service;
        let needs_health = |joiner: &ServicePlan<'_>| joiner.service.dependencies[&service.name].is_healthy;
        let is_peer = |other: &ComposeService| {
            other.name != service.name
                && other.image == service.image
                && other.networks.iter().any(|key| service.networks.contains(key))
                && self.has_check(other)
        };
        let has_peers = self.plan.hosts.values().map(|it| it.count).sum::<usize>() > 1
            || self.project.services.values().any(is_peer);
        match self.joiners().map(needs_health).max() {
            _ if self.plan.is_job => None,
            Some(true) => Some(Goal::Healthy),
            Some(false) => Some(Goal::Running),
            None => (self.plan.stops_first.is_some() && has_peers && self.has_check(service))
                .then_some(Goal::Listening),
        }
    }

    /// Whether the rollout stops a service that this one may use without saying so, which may make its containers exit.
    pub(super) fn may_be_disturbed(self) -> bool {
        let pauses = |other: &&ServicePlan<'_>| {
            other.stops_first.is_some() && other.hosts.values().any(|it| it.has_outdated)
        };
        let (own, whole) = (self.plan.service, self.whole);
        whole.services.iter().filter(pauses).map(|it| it.service).any(|other| {
            other.name != own.name
                && !whole.needed_by(own).contains(other.name.as_str())
                && !whole.needed_by(other).contains(own.name.as_str())
        })
    }

    /// Whether the changes of another service wait for this one's.
    pub(super) fn is_awaited(self) -> bool {
        let name = self.plan.service.name.as_str();
        let mut changed = self.whole.services.iter().filter(|it| it.has_changes());
        changed.any(|it| {
            it.service.dependencies.contains_key(name) || it.predecessors().any(|other| other == name)
        })
    }

    /// The services that run in this one's network namespace.
    pub(super) fn joiners(self) -> impl Iterator<Item = &'a ServicePlan<'a>> {
        self.whole.services.iter().filter(|it| it.service.is_in_network_of(&self.plan.service.name))
    }

    /// The fingerprint of the image that new containers get on a host, or an empty text.
    pub(super) fn image_on(self, host: usize) -> String {
        let image = self.cluster.hosts[host].survey().and_then(|it| it.images.get(&self.plan.service.image));
        image.map(Image::fingerprint).unwrap_or_default()
    }

    /// What a host's footprint keeps until the service has succeeded.
    pub(super) fn starting(self, listened: &BTreeSet<u16>) -> Starting {
        let ports = match self.ports(listened).0 {
            Awaited::Ports(ports) => ports,
            Awaited::AnyPort => BTreeSet::new(),
        };
        Starting { revision: revision_id(&self.plan.revision).to_owned(), ports }
    }

    /// Returns the ports that a new container must open, and what lets it serve without them.
    fn ports(self, listened: &BTreeSet<u16>) -> (Awaited, Excuse) {
        let (service, any) = (self.plan.service, Excuse::OtherPort(BTreeSet::new()));
        // No agent sees the sockets of a container outside the cluster's networks.
        if !self.plan.has_changes() && !self.is_resumed() || self.plan.networks.is_empty() {
            return (Awaited::AnyPort, any);
        }
        // A container that is still starting has not opened the ports of the one that it has replaced.
        let counts =
            |starting: &&Starting| is_same(&starting.revision, &self.plan.revision) || listened.is_empty();
        let inherited = self.unfinished().filter(counts).flat_map(|starting| &starting.ports);
        let before: BTreeSet<u16> = listened.iter().chain(inherited).copied().collect();
        if before.is_empty() || self.loses_joiner() {
            return (Awaited::AnyPort, any);
        }
        // A published port that has never opened may be idle, unless it takes the place of one that has.
        let mut in_file = service.ports.listed.clone();
        if self.containers().flat_map(published_targets).all(|port| !before.contains(&port)) {
            let published = items(service.setting("ports")).iter().filter_map(|it| it["target"].as_u64());
            published.for_each(|port| in_file.retain(|it| u64::from(*it) != port || before.contains(it)));
        }
        let in_image = self.images(service).flat_map(Image::exposed).collect();
        let is_retargeted = self.containers().flat_map(ComposeContainer::published).any(|old| {
            let mut new = service.ports.everywhere.iter();
            new.any(|new| new.published() == old.published() && new.targets() != old.targets())
        });
        let excuse = if self.whole.is_rollback {
            // That release has served before, whatever its successor listens on.
            any
        } else if in_file.is_empty() {
            Excuse::OtherPort(before.clone())
        } else if is_retargeted && in_file.is_disjoint(&before) || self.joiners().next().is_some() {
            Excuse::Never
        } else {
            Excuse::HealthCheck
        };
        (Awaited::after(&before, &in_file, &in_image), excuse)
    }

    /// Whether a container leaves the service's network namespace. Nobody knows which of the open ports go with it.
    fn loses_joiner(self) -> bool {
        let name = &self.plan.service.name;
        let stays = |joiner| self.project.services.get(joiner).is_some_and(|it| it.joins.contains(name));
        let is_own = |id| self.containers().any(|own| own.id == id);
        let mut others = self.cluster.hosts.iter().flat_map(SurveyedHost::containers);
        others.any(|other| other.joined().any(is_own) && !stays(other.service()))
    }

    fn containers(self) -> impl Iterator<Item = &'a ComposeContainer> {
        self.cluster.hosts.iter().flat_map(|host| host.containers_of(&self.plan.service.name))
    }

    fn images(self, service: &'a ComposeService) -> impl Iterator<Item = &'a Image> {
        self.plan
            .hosts
            .keys()
            .filter_map(|host| self.cluster.hosts[*host].survey()?.images.get(&service.image))
    }

    fn has_check(self, service: &'a ComposeService) -> bool {
        has_check(
            service.setting("healthcheck"),
            self.images(service).next().map_or(&Value::Null, Image::health_check),
        )
    }

    fn unfinished(self) -> impl Iterator<Item = &'a Starting> {
        let footprints = self.plan.hosts.keys().map(|host| &self.cluster.hosts[*host].footprint);
        footprints.filter_map(|footprint| footprint.starting.get(&self.plan.service.name))
    }

    /// Whether new containers may be writing data, as a migration does to its own or to that of a dependency.
    fn may_write(self) -> bool {
        let has_data = |name: &String| {
            let mut containers = self.cluster.hosts.iter().flat_map(|host| host.containers_of(name));
            let service = &self.project.services[name];
            !service.data.is_empty()
                || service.anonymous_volume.is_some()
                || containers.any(|container| container.anonymous_volume().is_some())
        };
        let needed = self.project.select(std::slice::from_ref(&self.plan.service.name), true);
        self.plan.is_job || needed.map_or(true, |names| names.iter().any(has_data))
    }
}

/// The TCP ports of a container to which its published ports lead, on all hosts or on its own.
fn published_targets(container: &ComposeContainer) -> impl Iterator<Item = u16> {
    let everywhere =
        container.published().filter(|it| it.protocol() == Protocol::Tcp).map(|it| it.targets().first());
    everywhere
        .chain(container.host_ports().filter_map(|(_, _, target)| target.strip_suffix("/tcp")?.parse().ok()))
}
