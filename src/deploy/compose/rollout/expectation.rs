//! Decides what is expected of the new containers of a service, and whether they may be writing data while they start.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_core::services::stand_in::Awaited;

use super::site::old_containers;
use crate::compose::{ClusterSurvey, ComposeContainer, Project, ReadinessCriteria, ServicePlan, Starting};

/// The inputs from which a service's readiness criteria are derived.
#[derive(Clone, Copy)]
pub(super) struct Expectation<'a> {
    pub(super) project: &'a Project,
    pub(super) cluster: &'a ClusterSurvey,
    pub(super) plan: &'a ServicePlan<'a>,
}

impl<'a> Expectation<'a> {
    /// Whether an earlier run has started containers of this revision, and has not seen them serve.
    pub(super) fn is_resumed(self) -> bool {
        self.unfinished().any(|starting| starting.revision == self.plan.revision)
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
        ReadinessCriteria {
            awaited: self.awaited(listened),
            udp_ports: self.plan.service.only_udp_ports(),
            must_complete: self.plan.is_job,
            replaces: self.plan.hosts.values().any(|host| host.has_outdated),
            is_backend: self.plan.cluster_service.is_some(),
            may_write: self.may_write(),
            timeout,
        }
    }

    /// What a host's footprint keeps until the service has succeeded.
    pub(super) fn starting(self, listened: &BTreeSet<u16>) -> Starting {
        let ports = match self.awaited(listened) {
            Awaited::Ports(ports) => ports,
            Awaited::AnyPort => BTreeSet::new(),
        };
        Starting { revision: self.plan.revision.clone(), ports }
    }

    fn awaited(self, listened: &BTreeSet<u16>) -> Awaited {
        if !self.plan.has_changes() && !self.is_resumed() {
            return Awaited::AnyPort;
        }
        // A container that is still starting has not opened the ports of the one that it has replaced.
        let counts = |starting: &&Starting| starting.revision == self.plan.revision || listened.is_empty();
        let inherited = self.unfinished().filter(counts).flat_map(|starting| &starting.ports);
        let ports = listened.iter().chain(inherited).copied().collect();
        let surveys = self.plan.hosts.keys().filter_map(|host| self.cluster.hosts[*host].survey());
        let images = surveys.filter_map(|survey| survey.images.get(&self.plan.service.image));
        Awaited::after(
            &ports,
            self.plan.service.listed_ports(),
            &images.flat_map(|it| it.exposed()).collect(),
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
