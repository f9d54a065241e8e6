//! What only one container can have: a port of its host, its name, and a fixed address. If an edit gives one of these to another
//! service, the former holder goes first.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::{CONTAINER_LABEL, Endpoint};

use super::{ClusterSurvey, Planner, ServicePlan};
use crate::compose::{ComposeContainer, ComposeError, ComposeService};

impl<'a> Planner<'a> {
    /// Finds the services that have what this one claims. They must be among the `earlier` ones, or orphans that go.
    pub(super) fn take_claims(
        self,
        plan: &mut ServicePlan<'a>,
        earlier: &[ServicePlan<'a>],
    ) -> Result<(), ComposeError> {
        let service = plan.service;
        let starting = plan.hosts.iter().filter(|(_, it)| it.starts() && !self.options.is_one_off);
        let starting = BTreeSet::from_iter(starting.map(|(host, _)| *host));
        for (index, host) in self.hosts().filter(|_| !starting.is_empty()) {
            for container in host.containers() {
                let Some((key, what)) = self.claim_on(service, container, starting.contains(&index)) else {
                    continue;
                };
                let other = container.service();
                if !self.options.removed.contains(other)
                    && !earlier.iter().any(|it| it.service.name == other && it.has_changes())
                {
                    let cause = format!("the container {} on {} has {what}", container.name(), host.name());
                    return Err(service.error(key, cause, self.way_past(other)));
                }
                if plan.takes_ports_of.insert(other) {
                    plan.notes.push(format!("it takes {what} over from {other}, whose containers go first"));
                }
                // Docker has these open so far, and the check of the hosts would take it for another program.
                plan.new_ports.retain(|it| {
                    container.fixed_host_ports().all(|(_, port)| !it.published().contains(port))
                });
            }
        }
        Ok(())
    }

    /// Whether a service claims what a container of another one has.
    pub(super) fn wants_claim_of(self, service: &ComposeService, other: &ComposeService) -> bool {
        let mut containers = self.hosts().flat_map(|(_, host)| host.containers_of(&other.name));
        // Two services on different hosts may both keep a port.
        containers.any(|it| self.claim_on(service, it, true).is_some() && colliding_port(other, it).is_none())
    }

    /// The hint for a service of the project whose containers are in the way.
    pub(super) fn way_past(self, other: &str) -> String {
        match self.project.has_in_any_profile(other) {
            true => format!("run `overlayctl compose down {other}` first, or choose another one"),
            false => format!("the file no longer has {other}, so add --remove-orphans"),
        }
    }

    /// Returns the setting and the thing that a service claims of another one's container, on a host where it `starts` or not.
    fn claim_on(
        self,
        service: &ComposeService,
        container: &ComposeContainer,
        starts: bool,
    ) -> Option<(&'static str, String)> {
        if container.service() == service.name {
            return None;
        }
        if starts && service.settings.get("container_name").is_some_and(|name| name == container.name()) {
            return Some(("container_name", format!("the name {}", container.name())));
        }
        let is_public = |port: &&str| {
            port.parse()
                .is_ok_and(|port| service.ports.everywhere.iter().any(|it| it.published().contains(port)))
        };
        if let Some(port) =
            colliding_port(service, container).filter(|port| container.runs() && (starts || is_public(port)))
        {
            return Some(("ports", format!("port {port}")));
        }
        let address: IpAddr = service.fixed_address()?.parse().ok()?;
        let mut addresses = self.cluster.endpoints_of(container).flat_map(Endpoint::addresses);
        addresses.any(|it| it == address).then(|| ("networks", format!("the address {address}")))
    }
}

impl ClusterSurvey {
    /// The endpoints of a container.
    pub fn endpoints_of<'a>(&'a self, container: &'a ComposeContainer) -> impl Iterator<Item = &'a Endpoint> {
        self.endpoints.iter().filter(|it| it.labels.get(CONTAINER_LABEL) == Some(&container.id))
    }
}

/// A port that Docker has opened for a container, and that a service asks for.
fn colliding_port<'c>(service: &ComposeService, container: &'c ComposeContainer) -> Option<&'c str> {
    let mut ports = container.host_ports();
    let collides = |(at, port, target): &(&str, &str, &str)| {
        service.ports.collides_with(at, port, target.rsplit('/').next().unwrap_or_default())
    };
    ports.find(collides).map(|(_, port, _)| port)
}
