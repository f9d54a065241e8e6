//! What a project needs of the cluster itself: its networks and its ports.

use overlay_api::NetworkCreate;
use overlay_api::model::Multicast;
use overlay_api::model::{Endpoint, Name, Publish};
use overlay_core::cluster::model::{Network, Service};
use overlay_core::containers::docker_ports::HOST_BINDING;
use overlay_core::services::declared::check_obeyed;

use super::{Planner, ServicePlan};
use crate::compose::project::ProjectNetwork;
use crate::compose::{ComposeContainer, ComposeError, ComposeService, PROJECT_LABEL};

impl<'a> Planner<'a> {
    pub(super) fn network(self, name: &str) -> Option<&'a Network> {
        self.cluster.networks.iter().find(|network| network.name.as_str() == name)
    }

    /// The names of a service's networks in the cluster, and the keys of its other networks.
    pub(super) fn networks_of(self, service: &ComposeService) -> (Vec<Name>, Vec<String>) {
        let mut in_cluster = Vec::new();
        let mut local = Vec::new();
        for (key, network) in self.project.networks.iter().filter(|(key, _)| service.networks.contains(key)) {
            match (network, self.network(network.name())) {
                (ProjectNetwork::Own { network, .. }, _) => in_cluster.push(network.name.clone()),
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
        let is_used = |key| self.selected().any(|it| it.networks.contains(key));
        for (key, network) in self.project.networks.iter().filter(|(key, _)| is_used(*key)) {
            let name = network.name();
            let refuse = |setting, cause: String, hint: &str| {
                Err(ComposeError::new("networks", key, setting, cause, hint))
            };
            let mut hosts = self.cluster.hosts.iter();
            let with_own = hosts.find(|host| host.survey().is_some_and(|it| it.networks.contains(name)));
            match (network, self.network(name), with_own.map(|host| host.name())) {
                (ProjectNetwork::Local(_), ..) | (ProjectNetwork::External(_), Some(_), None) => {}
                (ProjectNetwork::External(_), None, Some(host)) => {
                    notes.push(format!(
                        "the network {name} is not the cluster's, so its services stay on {host}"
                    ));
                }
                (ProjectNetwork::External(_), None, None) => {
                    let hint = format!("create it with `overlayctl network create {name}`");
                    return refuse("external", format!("the cluster has no network {name}"), &hint);
                }
                (_, _, Some(host)) => {
                    let project = &self.project.name;
                    let hint = if with_own.is_some_and(|host| !host.foreign().is_empty()) {
                        format!(
                            "another application on {host} is called {project}; give this project another name with --project-name"
                        )
                    } else {
                        format!(
                            "run `docker compose -p {project} down` on {host}, which keeps the volumes, or `docker network rm {name}`"
                        )
                    };
                    return refuse("", format!("Docker on {host} has a network {name} of its own"), &hint);
                }
                (ProjectNetwork::Own { network: wanted, .. }, Some(found), None) => {
                    let has = |subnet| found.subnets.iter().any(|it| it.net == subnet);
                    // Docker's driver would go on refusing ports without an address.
                    let is_unbound =
                        found.labels.contains_key(HOST_BINDING) && !wanted.labels.contains_key(HOST_BINDING);
                    let difference = (wanted.options.internal != found.options.internal)
                        .then_some("internal")
                        .or(is_unbound.then_some("driver_opts"));
                    if let Some(setting) =
                        difference.or((!wanted.subnets.iter().copied().all(has)).then_some("ipam"))
                    {
                        let hint = "`overlayctl compose down` removes it, and keeps the volumes; or give it another name";
                        return refuse(
                            setting,
                            format!("the network {name} exists with other settings"),
                            hint,
                        );
                    }
                    if let Some(setting) = unapplied(wanted, found) {
                        notes.push(format!(
                            "the network {name} does NOT get the file's {setting}, until `overlayctl compose down` removes it"
                        ));
                    }
                    let multicast = Multicast::of_labels(&wanted.labels);
                    if multicast != Ok(None) && multicast != Ok(found.multicast.clone()) {
                        notes.push(format!("the network {name} keeps its multicast as it is; `overlayctl network update` changes that"));
                    }
                }
                (ProjectNetwork::Own { network: wanted, .. }, None, None) => {
                    let overlaps = |other: &&Network| {
                        other.subnets.iter().any(|it| wanted.subnets.iter().any(|own| it.overlaps(own)))
                    };
                    if let Some(Network { name: other, .. }) = self.cluster.networks.iter().find(overlaps) {
                        let hint = format!(
                            "choose another subnet; or take that network's containers down, as with `overlayctl compose down`, \
                             and run `overlayctl network rm {other}`"
                        );
                        return refuse(
                            "ipam",
                            format!("its subnet overlaps that of the network {other}"),
                            &hint,
                        );
                    }
                    missing.extend(missing.iter().all(|it| it.name != wanted.name).then(|| wanted.clone()));
                }
            }
        }
        Ok(missing)
    }

    /// Finds the ports that a service opens on all hosts, but for those that its own containers have on theirs so far. It can take
    /// a port over from one of the `earlier` services, or from an orphan that goes.
    pub(super) fn add_ports(
        self,
        plan: &mut ServicePlan<'a>,
        earlier: &[ServicePlan<'a>],
    ) -> Result<(), ComposeError> {
        let service = plan.service;
        let own = self.cluster.services.iter().find(|it| it.name == service.cluster_service);
        if let Some(own) = own.filter(|_| plan.cluster_service.is_some() && !self.options.is_one_off) {
            check_obeyed(own, &service.options()).map_err(|it| service.error("labels", it.cause, it.hint))?;
            let public = own.publish.iter().filter(|it| it.address().is_none() && !self.options.is_rollback);
            if let Some(it) =
                public.filter(|it| !own.leaves_to_labels(it)).find(|it| service.ports.confines(it))
            {
                let (name, port) = (&own.name, format!("{}/{}", it.published(), it.protocol()));
                let cause = format!("{port} has an address, but an operator has made it public");
                let hint = format!("run `overlayctl service update {name} --publish-rm {port}`");
                return Err(service.error("ports", cause, hint));
            }
        }
        let in_file = || self.project.services.values().map(|it| &it.ports.everywhere);
        for port in own.iter().flat_map(|own| own.publish.iter().filter(|port| own.leaves_to_labels(port))) {
            if in_file().all(|ports| Publish::first_shared(&[*port], ports).is_none()) {
                plan.notes.push(format!("{}/{} is no longer public", port.published(), port.protocol()));
            }
        }
        let gives_way = |other: &str| {
            self.options.removed.contains(other) || earlier.iter().any(|it| it.service.name == other)
        };
        if !plan.networks.is_empty()
            && plan.hosts.values().any(|host| host.starts())
            && !self.options.is_one_off
        {
            self.check_port_modes(plan)?;
            plan.takes_ports_of.extend(self.publishers_of_host_ports(service).filter(|it| gives_way(it)));
        }
        if plan.cluster_service.is_none() || plan.hosts.values().all(|host| host.count == 0) {
            return Ok(());
        }
        for port in &service.ports.everywhere {
            let Some((holder, number)) = self.holder(port) else {
                plan.new_ports.extend(self.held_on_host(service, port).is_none().then_some(*port));
                continue;
            };
            if holder.name == service.cluster_service {
                continue;
            }
            let port = format!("{number}/{}", port.protocol());
            let hint = match self.behind(holder) {
                Some(other) if gives_way(other) => {
                    plan.notes.push(format!(
                        "it takes {port} over from {other}, so the port is closed until it serves"
                    ));
                    plan.takes_ports_of.insert(other);
                    continue;
                }
                Some(other) => self.way_past(other),
                None => "choose another port, or take it from that service first".to_owned(),
            };
            let cause = format!("the service {} publishes port {port}", holder.name);
            return Err(service.error("ports", cause, hint));
        }
        Ok(())
    }

    /// Refuses to move a port between the cluster and Docker on several hosts. They change in turn, and no host can have it both ways.
    fn check_port_modes(self, plan: &ServicePlan<'a>) -> Result<(), ComposeError> {
        let ComposeService { name, ports, cluster_service, .. } = plan.service;
        let own =
            self.cluster.services.iter().filter(|it| it.name == *cluster_service && it.follows_labels());
        let mut public = own.flat_map(|it| &it.publish);
        let containers = self.hosts().flat_map(|(_, host)| host.containers_of(name));
        let running = Vec::from_iter(containers.filter(|it| it.runs()));
        // A port on a loopback address is in nobody's way.
        let mut held = running.iter().flat_map(|it| it.host_ports()).filter(|(at, ..)| !is_loopback(at));
        let leaves_docker = held.find_map(|(_, port, target)| {
            let port = port.parse().ok()?;
            let is_wanted =
                |it: &Publish| it.published().contains(port) && target.ends_with(&it.protocol().to_string());
            ports.everywhere.iter().any(is_wanted).then_some(port)
        });
        let moved = leaves_docker.or_else(|| public.find_map(|it| ports.first_on_host(it)));
        let runs = !running.is_empty();
        let Some(port) = moved.filter(|_| runs && plan.hosts.values().filter(|it| it.count > 0).count() > 1)
        else {
            return Ok(());
        };
        let cause = format!(
            "port {port} cannot be open on all hosts and on single ones at once, as it would be during the update"
        );
        let hint = format!("run `overlayctl compose down {name}` first, or choose another port");
        Err(plan.service.error("ports", cause, hint))
    }

    /// Notes that a service leaves all of its networks, as when its only one gets another name.
    pub(super) fn change_networks(self, plan: &mut ServicePlan<'a>) {
        let name = &plan.service.name;
        let is_left = |container: &ComposeContainer| {
            let mut declarations = self.cluster.endpoints_of(container).filter_map(Endpoint::declaration);
            declarations.any(|it| {
                it.service == plan.service.cluster_service
                    && !it.networks.iter().any(|it| plan.networks.contains(it))
            })
        };
        let leaves_all = self.hosts().any(|(_, host)| host.containers_of(name).any(is_left));
        if let Some(cluster_service) = plan.cluster_service.as_mut().filter(|_| leaves_all) {
            cluster_service.changes_networks = true;
        }
    }

    /// Whether a service wants a port that another one of the project has.
    pub(super) fn wants_port_of(self, service: &ComposeService, other: &ComposeService) -> bool {
        let mut holders = service.ports.everywhere.iter().filter_map(|port| self.holder(port));
        service.name != other.name && holders.any(|(holder, _)| self.behind(holder) == Some(&other.name))
            || self.publishers_of_host_ports(service).any(|it| it == other.name)
    }

    /// The cluster's service that has one of these ports, and that port.
    fn holder(self, ports: &Publish) -> Option<(&'a Service, u16)> {
        self.cluster.services.iter().find_map(|it| Some((it, Publish::first_shared(&[*ports], &it.publish)?)))
    }

    /// The project's other services that publish on all hosts what this one wants on its own.
    fn publishers_of_host_ports(self, service: &ComposeService) -> impl Iterator<Item = &'a str> {
        let is_in_the_way =
            |it: &&Service| it.publish.iter().any(|port| service.ports.first_on_host(port).is_some());
        let holders = self.cluster.services.iter().filter(is_in_the_way);
        holders.filter_map(move |it| self.behind(it)).filter(|other| *other != service.name)
    }

    /// The project's service whose containers decide the ports of a service of the cluster.
    fn behind(self, holder: &Service) -> Option<&'a str> {
        let mut containers = self.hosts().flat_map(|(_, host)| host.containers());
        let found = containers
            .find(|it| holder.follows_labels() && it.label("overlay.service") == holder.name.as_str());
        found.map(ComposeContainer::service)
    }

    /// The first of these ports that Docker has opened for a container of the service.
    pub(super) fn held_on_host(self, service: &ComposeService, ports: &Publish) -> Option<u16> {
        let containers = self.hosts().flat_map(|(_, host)| host.containers_of(&service.name));
        let mut held = containers.flat_map(|container| container.fixed_host_ports());
        held.find(|(protocol, port)| *protocol == ports.protocol() && ports.published().contains(*port))
            .map(|it| it.1)
    }
}

impl ServicePlan<'_> {
    /// Whether another service of the cluster publishes a port that this one is to have, on all hosts or on its own.
    pub fn wants_port_of(&self, other: &Service) -> bool {
        let ports = &self.service.ports;
        other.name != self.service.cluster_service
            && (Publish::first_shared(&ports.everywhere, &other.publish).is_some()
                || other.publish.iter().any(|port| ports.first_on_host(port).is_some()))
    }
}

/// A setting of the file that an existing network lacks. None of them restricts anything, so the services can run without it.
fn unapplied(wanted: &NetworkCreate, found: &Network) -> Option<&'static str> {
    let has_ipv6 = found.subnets.iter().any(|it| it.net.addr().is_ipv6());
    let has_gateway = |gateway| found.subnets.iter().any(|it| it.gateway == gateway);
    // Another project may have made the network, and multicast has a note of its own.
    let is_own = wanted.labels.get(PROJECT_LABEL) == found.labels.get(PROJECT_LABEL);
    let lacks_label = |(key, value): (&String, &String)| {
        !key.starts_with("overlay.multicast") && found.labels.get(key) != Some(value)
    };
    let differences = [
        ("MTU", wanted.options.mtu.is_some() && wanted.options.mtu != found.options.mtu),
        ("gateway", !wanted.gateways.iter().copied().all(has_gateway)),
        ("enable_ipv6", is_own && has_ipv6 && wanted.subnets.iter().all(|it| it.addr().is_ipv4())),
        ("labels and options", is_own && wanted.labels.iter().any(lacks_label)),
    ];
    differences.into_iter().find(|(_, differs)| *differs).map(|(setting, _)| setting)
}

fn is_loopback(address: &str) -> bool {
    address.parse().is_ok_and(|address: std::net::IpAddr| address.is_loopback())
}
