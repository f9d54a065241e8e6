//! What the agents do with the requests of a deployment and with its containers. The core's own functions decide.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{
    CONTAINER_LABEL, ContainerInfo, Endpoint, EndpointId, Health, HealthState, ImageLabels, Labels, Level,
    MacAddr, Name, NetworkId, Protocol, ServiceId, ServiceMembership, Weight,
};
use overlay_api::{EndpointSockets, NetworkCreate, ServiceDetail, ServiceUpdate};
use overlay_core::cluster::intent::{
    Cluster, Command, CreateNetwork, CreateService, Intent, ServiceChange, State, apply,
};
use overlay_core::cluster::model::Service;
use overlay_core::containers::docker_ports;
use overlay_core::services::backends::{Fitness, fitness_for};
use overlay_core::services::declared::{self, ContainerLabels, Members};
use overlay_core::services::health::{Checks, Failure, Tracker};
use overlay_core::services::stand_in::{self, Awaited};

use super::super::*;

pub(super) struct Agents {
    state: State,
    /// The endpoints with their hosts.
    pub(super) endpoints: Vec<(usize, Endpoint)>,
    made: u8,
}

impl Agents {
    pub(super) fn new() -> Self {
        let cluster = Cluster {
            id: String::new(),
            epoch: 1,
            ca_cert: String::new(),
            next_ca_cert: None,
            old_ca_cert: None,
            ca_generation: 1,
            gossip: Default::default(),
            cert_lifetime: Cluster::CERT_LIFETIME,
            worker_ports: None,
            later_options: Default::default(),
            level: Level::SUPPORTED,
            encryption: Default::default(),
        };
        let mut intent = Intent { cluster: Some(cluster), ..Intent::default() };
        for node in (1..=3).map(node) {
            intent.nodes.insert(node.id, node);
        }
        Self { state: State::without_secrets(intent), endpoints: Vec::new(), made: 0 }
    }

    /// Adds what the managers tell a command.
    pub(super) fn describe(&self, cluster: &mut ClusterSurvey) {
        cluster.networks = self.intent().networks.values().cloned().collect();
        cluster.services =
            self.intent().services.values().map(|it| self.members().as_declared(it).into()).collect();
        cluster.endpoints = self.endpoints.iter().map(|(_, endpoint)| endpoint.clone()).collect();
    }

    pub(super) fn create_network(&mut self, request: &NetworkCreate) -> Result<(), String> {
        let NetworkCreate { name, subnets, gateways, options, labels } = request.clone();
        let id = NetworkId::from_bytes(self.id());
        self.apply(&Command::CreateNetwork(CreateNetwork { id, name, subnets, gateways, options, labels }))
    }

    /// Removes a network, with the services that `down` removes.
    pub(super) fn remove_network(&mut self, name: &str) {
        for id in Vec::from_iter(self.intent().services.keys().copied()) {
            self.apply(&Command::RemoveService { id }).unwrap();
        }
        if let Ok(id) = self.intent().network(name).map(|it| it.id) {
            self.state.intent.networks.remove(&id);
        }
    }

    pub(super) fn ensure(&mut self, plan: &ServicePlan<'_>, awaited: Option<&Awaited>) -> Result<(), String> {
        let found = self.inspect(plan.service.cluster_service.as_str());
        match plan.service_request("shop", found.as_ref(), awaited) {
            Some(ServiceRequest::Create(it)) => {
                let (id, networks) = (ServiceId::from_bytes(self.id()), self.network_ids(&it.networks));
                let (name, publish, options, labels) = (it.name, it.publish, it.options, it.labels);
                self.apply(&Command::CreateService(CreateService {
                    id,
                    name,
                    networks,
                    publish,
                    options,
                    labels,
                }))
            }
            Some(ServiceRequest::Update(change)) => self.update(&found.unwrap().service.into(), change),
            None => Ok(()),
        }
    }

    pub(super) fn admit(&mut self, container: &ComposeContainer) -> Result<(), String> {
        let Some(found) = self.inspect(container.label("overlay.service")) else { return Ok(()) };
        let service = Service::from(found.service);
        retarget(&service, container).map_or(Ok(()), |change| self.update(&service, change))
    }

    /// Gives the services the restrictions of the containers that a rollout has left.
    pub(super) fn settle_restrictions(&mut self) -> Result<(), String> {
        let services: Vec<Service> =
            self.intent().services.values().map(|it| self.members().as_declared(it).into()).collect();
        for service in services {
            let endpoints = self.endpoints.iter().map(|(_, endpoint)| endpoint);
            let backends: Vec<_> = endpoints.filter(|it| service.is_backend(it)).collect();
            if let Some(update) = restriction_update(&service, &backends).filter(|_| !backends.is_empty()) {
                self.update(&service, update)?;
            }
        }
        Ok(())
    }

    /// Attaches a container that starts, unless its labels conflict with what runs.
    pub(super) fn attach(
        &mut self,
        host: usize,
        container: &ComposeContainer,
        labels: &Labels,
        networks: &[&str],
    ) -> Result<(), String> {
        if networks.is_empty() {
            return Ok(());
        }
        let binding = |(at, port, _): (&str, &str, &str)| {
            docker_ports::binding(Protocol::Tcp, at.parse().ok(), port.parse().ok()?)
        };
        let on_host = Vec::from_iter(container.host_ports().filter_map(binding));
        let is_open = |service: &Service| {
            docker_ports::first_shadowed(&on_host, &self.members().open_ports(service)).is_some()
        };
        if self.intent().services.values().any(is_open) {
            return Err(format!("a service publishes a port of {}", container.name()));
        }
        let read = ContainerLabels::new(labels, &Labels::new()).read(
            container.name(),
            networks.iter().copied(),
            ImageLabels::Ignore,
        );
        let declared::Declared { declaration, mut labels } = read.map_err(|error| error.to_string())?;
        if let Some(declaration) = &declaration {
            let (wanted, id) =
                (declared::wanted_options(declaration, &labels), ServiceId::from_bytes(self.id()));
            let plan = declared::plan(&self.members(), declaration, &wanted, id)
                .map_err(|error| error.to_string())?;
            plan.commands.iter().chain(&plan.cleanup).try_for_each(|command| self.apply(command))?;
        }
        labels.insert(CONTAINER_LABEL.to_owned(), container.id.clone());
        for network in self.network_ids(networks) {
            let endpoint = Endpoint {
                id: EndpointId::from_bytes(self.id()),
                network,
                name: Name::fit(container.name()),
                mac: MacAddr::locally_administered([2, 0, 0, 0, 0, self.made]),
                ip4: None,
                ip6: None,
                aliases: Vec::new(),
                labels: labels.clone(),
                forward: false,
                container_info: Some(ContainerInfo {
                    declaration: declaration.clone(),
                    ..ContainerInfo::default()
                }),
                service: declaration.as_ref().map(|it| ServiceMembership {
                    health: Some(Health::starting(0)),
                    ..ServiceMembership::new(it.service.clone(), Weight::default())
                }),
            };
            self.endpoints.push((host, endpoint));
        }
        Ok(())
    }

    pub(super) fn detach(&mut self, id: &str) {
        self.endpoints.retain(|(_, endpoint)| endpoint.labels[CONTAINER_LABEL] != id);
    }

    /// Checks the backends of a container that has these sockets, and returns its endpoints.
    pub(super) fn check(
        &mut self,
        container: &ComposeContainer,
        sockets: &EndpointSockets,
        age: Duration,
    ) -> Vec<Endpoint> {
        let intent = &self.state.intent;
        let own = self
            .endpoints
            .iter_mut()
            .map(|(_, it)| it)
            .filter(|it| it.labels[CONTAINER_LABEL] == container.id);
        let check = |endpoint: &mut Endpoint| {
            let (Some(info), Some(membership)) = (&mut endpoint.container_info, &mut endpoint.service) else {
                return;
            };
            info.health = container
                .health()
                .map(|it| if it == "healthy" { HealthState::Healthy } else { HealthState::Starting });
            let service = intent.service_named(&membership.service).unwrap();
            let checks = Checks::of(service, Some(info));
            let awaited = Awaited::of_backend(service, Some(info))
                .filter(|it| checks.is_none() || *it != Awaited::AnyPort);
            let is_unchecked = membership.health == Some(Health::starting(0));
            if info.unready().is_some()
                || is_unchecked && awaited.is_some_and(|it| it.lack(sockets, age).is_some())
            {
                return;
            }
            membership.health = checks.and_then(|checks| {
                let result = |port| {
                    if sockets.tcp.contains(&port) {
                        Ok(())
                    } else {
                        Err(Failure::Refused(format!("{port} is closed")))
                    }
                };
                let results = Vec::from_iter(checks.probes.iter().map(|probe| result(probe.port())));
                let mut tracker = Tracker::new(checks, Some(Health::starting(0)));
                tracker.record(results, age);
                tracker.health().cloned()
            });
        };
        own.map(|endpoint| {
            check(endpoint);
            endpoint.clone()
        })
        .collect()
    }

    /// Describes the services with containers: their options, and their open ports with the number of backends that answer.
    pub(super) fn outcome(&self) -> BTreeSet<String> {
        let (intent, members) = (self.intent(), self.members());
        let describe = |service: &Service| {
            let backends = || self.endpoints.iter().map(|(_, it)| it).filter(|it| service.is_backend(it));
            let ports = BTreeSet::from_iter(members.open_ports(service).iter().map(|port| {
                format!(
                    "{port:?} by {}",
                    backends().filter(|it| fitness_for(service, it, port) == Fitness::Healthy).count()
                )
            }));
            let healthy = backends().filter(|it| it.is_healthy()).count();
            format!(
                "{}: {healthy} healthy, {ports:?}, aliases {}, {:?}",
                service.name,
                stand_in::has_aliases(service),
                service.options
            )
        };
        intent.services.values().filter(|it| members.has_any(it)).map(describe).collect()
    }

    fn update(&mut self, shown: &Service, request: ServiceUpdate) -> Result<(), String> {
        declared::check_service_labels(&request.labels_add, &request.options).map_err(|slip| slip.cause)?;
        // The agent drops the ports that no container declares any more, which it has not shown.
        let closed =
            self.intent().services[&shown.id].publish.iter().filter(|it| !shown.publish.contains(it));
        let removed = request.publish_rm.iter().map(|it| (it.protocol, it.published));
        let mut change = ServiceChange {
            networks_add: self.network_ids(&request.networks_add),
            options: request.options,
            publish_rm: removed.chain(closed.map(|it| (it.protocol(), it.published()))).collect(),
            publish_add: request.publish_add,
            labels_rm: request.labels_rm,
            labels_add: request.labels_add,
            ..ServiceChange::default()
        };
        declared::take_over(&self.members(), shown, &mut change).map_err(|error| error.to_string())?;
        self.apply(&Command::UpdateService { id: shown.id, change })
    }

    fn inspect(&self, name: &str) -> Option<ServiceDetail> {
        let service = self.members().as_declared(self.intent().service_named(&name.parse().ok()?)?);
        let network_names =
            service.networks.iter().map(|id| self.intent().networks[id].name.clone()).collect();
        Some(ServiceDetail { service, network_names, backends: Vec::new() })
    }

    const fn intent(&self) -> &Intent {
        &self.state.intent
    }

    fn members(&self) -> Members<'_> {
        let node = |host: usize| NodeId::from_bytes([host as u8 + 1; 16]);
        Members::of(self.intent(), self.endpoints.iter().map(|(host, endpoint)| (node(*host), endpoint)))
    }

    fn network_ids(&self, names: &[impl AsRef<str>]) -> Vec<NetworkId> {
        names.iter().map(|name| self.intent().network(name.as_ref()).unwrap().id).collect()
    }

    fn apply(&mut self, command: &Command) -> Result<(), String> {
        apply(&mut self.state, command).map(drop).map_err(|error| error.to_string())
    }

    const fn id(&mut self) -> [u8; 16] {
        self.made += 1;
        [self.made; 16]
    }
}
