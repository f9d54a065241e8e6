//! What a project needs of the cluster itself: its networks and its ports.

use overlay_api::NetworkCreate;
use overlay_api::model::{Name, Network, Publish};

use super::{Planner, ServicePlan};
use crate::containers::compose::project::ProjectNetwork;
use crate::containers::compose::{ComposeError, ComposeService};

impl<'a> Planner<'a> {
    pub(super) fn network(self, name: &str) -> Option<&'a Network> {
        self.cluster.networks.iter().find(|network| network.name.as_str() == name)
    }

    /// The names of a service's networks in the cluster, and the keys of its other networks.
    pub(super) fn networks_of(self, service: &ComposeService) -> (Vec<Name>, Vec<String>) {
        let (mut in_cluster, mut local) = (Vec::new(), Vec::new());
        for (key, network) in self.project.networks.iter().filter(|(key, _)| service.networks.contains(key)) {
            match (network, self.network(network.name())) {
                (ProjectNetwork::Own(network, _), _) => in_cluster.push(network.name.clone()),
                (ProjectNetwork::External(_), Some(network)) => in_cluster.push(network.name.clone()),
                _ => local.push(key.clone()),
            }
        }
        (in_cluster, local)
    }

    pub(super) fn networks_to_create(
        self,
        notes: &mut Vec<String>,
    ) -> Result<Vec<NetworkCreate>, ComposeError> {
        let mut missing: Vec<NetworkCreate> = Vec::new();
        let used = self
            .project
            .networks
            .iter()
            .filter(|(key, _)| self.selected().any(|it| it.networks.contains(key)));
        for (key, network) in used {
            let name = network.name();
            let refuse = |setting, cause: String, hint: String| {
                Err(ComposeError::new("networks", key, setting, cause, hint))
            };
            let mut with_own =
                self.hosts().filter(|(_, host)| host.survey().is_some_and(|it| it.networks.contains(name)));
            let with_own = with_own.next().map(|(_, host)| host.name());
            match (network, self.network(name), with_own) {
                (ProjectNetwork::Local(_), ..) | (ProjectNetwork::External(_), Some(_), None) => {}
                (ProjectNetwork::External(_), None, Some(host)) => {
                    notes.push(format!(
                        "the network {name} is not the cluster's, so its services stay on {host}"
                    ));
                }
                (ProjectNetwork::External(_), None, None) => {
                    let hint = format!("create it with `overlayctl network create {name}`");
                    return refuse("external", format!("the cluster has no network {name}"), hint);
                }
                (_, _, Some(host)) => {
                    let hint = format!(
                        "run `docker compose -p {} down` on {host}, which keeps the volumes, or `docker network rm {name}`",
                        self.project.name
                    );
                    return refuse("", format!("Docker on {host} has a network {name} of its own"), hint);
                }
                (ProjectNetwork::Own(wanted, _), Some(found), None) => {
                    let has = |subnet| found.subnets.iter().any(|it| it.net == subnet);
                    let difference =
                        (wanted.options.internal != found.options.internal).then_some("internal");
                    if let Some(setting) =
                        difference.or((!wanted.subnets.iter().copied().all(has)).then_some("ipam"))
                    {
                        let hint = "`overlayctl compose down` removes it, and keeps the volumes; or give it another name";
                        return refuse(
                            setting,
                            format!("the network {name} exists with other settings"),
                            hint.to_owned(),
                        );
                    }
                }
                (ProjectNetwork::Own(wanted, ignored), None, None) => {
                    notes.extend(
                        ignored.iter().map(|setting| format!("the network {name} goes without {setting}")),
                    );
                    missing.extend(missing.iter().all(|it| it.name != wanted.name).then(|| wanted.clone()));
                }
            }
        }
        Ok(missing)
    }

    /// The ports that a service opens on all hosts, without those that its own containers have on theirs so far.
    pub(super) fn new_ports(self, plan: &ServicePlan<'_>) -> Result<Vec<Publish>, ComposeError> {
        let Some(front) = plan.front.as_ref().filter(|_| plan.hosts.values().any(|host| host.count > 0))
        else {
            return Ok(Vec::new());
        };
        let mut new = Vec::new();
        for port in &front.publish {
            match self
                .cluster
                .services
                .iter()
                .find_map(|it| Some((it, Publish::first_shared(&[*port], &it.publish)?)))
            {
                Some((service, _)) if service.name == front.name => {}
                Some((service, number)) => {
                    let cause =
                        format!("the service {} publishes port {number}/{}", service.name, port.protocol());
                    let hint = "choose another port, or take it from that service first";
                    return Err(ComposeError::of_service(&plan.service.name, "ports", cause, hint));
                }
                None => new.extend(self.held_on_host(plan.service, port).is_none().then_some(*port)),
            }
        }
        Ok(new)
    }

    /// The first of these ports that Docker has opened for a container of the service.
    pub(super) fn held_on_host(self, service: &ComposeService, ports: &Publish) -> Option<u16> {
        let containers = self.hosts().flat_map(|(_, host)| host.containers_of(&service.name));
        let mut held = containers.flat_map(|container| container.fixed_host_ports());
        held.find(|(protocol, port)| *protocol == ports.protocol() && ports.published().contains(*port))
            .map(|it| it.1)
    }
}
