//! The containers that proxies are offered. A container is made of its endpoints, whichever runtime has attached them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::{
    Availability, CONTAINER_LABEL, ContainerInfo, ContainerState, Endpoint, EndpointId, ExposedPort,
    HealthState, LabelPrefixes, Labels, MacAddr, Name, NetworkId, NodeId,
};

use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Network};
use crate::cluster::shared::SharedMap;
use crate::services::outdated;
use crate::services::status::{BackendStatus, Pool};

/// The label with the host name of a container's node.
const NODE_LABEL: &str = "overlay.node";

/// The labels in which the runtimes' plugins keep the id of an endpoint's container.
const ID_LABELS: [&str; 3] = [CONTAINER_LABEL, "podman.container", "cni.container"];

/// The number of digits in the ids of Docker, Podman and containerd's CRI.
const ID_LENGTH: usize = 64;

/// What a node knows about the cluster.
#[derive(Debug, Clone, Copy)]
pub struct CatalogInput<'a> {
    /// This node's id.
    pub me: NodeId,
    /// The networks, services and drains.
    pub intent: &'a Intent,
    /// The facts of all live nodes.
    pub view: &'a View,
    /// This node's endpoints.
    pub attachments: &'a SharedMap<EndpointId, Attachment>,
    /// Which labels of endpoints and networks are shown. For those of a container, its own node has chosen.
    pub prefixes: &'a LabelPrefixes,
}

/// The cluster's networks, and the containers that may get clients.
#[derive(Debug, Default)]
pub struct Catalog {
    pub(super) networks: BTreeMap<NetworkId, Arc<Network>>,
    /// By their ids.
    pub(super) containers: BTreeMap<String, Arc<Container>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Container {
    pub(super) id: String,
    pub(super) name: Name,
    pub(super) health: Option<HealthState>,
    pub(super) labels: Labels,
    pub(super) ports: BTreeSet<ExposedPort>,
    /// Internal networks come last, because some tools take only the first one.
    pub(super) interfaces: Vec<Interface>,
}

/// A container's endpoint in one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Interface {
    pub(super) network: Arc<Network>,
    pub(super) endpoint: EndpointId,
    pub(super) mac: MacAddr,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) names: Vec<Name>,
}

impl Catalog {
    /// Makes the catalog. It shares unchanged containers with `previous`, which slow readers of events may still hold.
    pub fn new(input: &CatalogInput<'_>, previous: &Self) -> Self {
        let networks = input.intent.networks.values().map(|network| {
            let labels = input.shown(&network.shown_labels()).collect();
            (network.id, Arc::new(Network { labels, ..network.clone() }))
        });
        let mut catalog = Self { networks: networks.collect(), containers: BTreeMap::new() };
        let mut offered =
            Vec::from_iter(input.by_container().filter(|(node, it)| input.is_offered(*node, it)));
        input.drop_outdated(&mut offered);
        let overruled = input.overruled_health(&offered);
        for (node, mut endpoints) in offered {
            // Hosts that were cloned have containers with the same ids.
            let is_unique = |id: &&str| is_digest(id) && !catalog.containers.contains_key(*id);
            let id = runtime_id(endpoints[0]).filter(is_unique);
            let id = id.map_or_else(|| endpoints[0].id.to_string(), str::to_owned);
            endpoints.sort_by_key(|endpoint| {
                let network = &input.intent.networks[&endpoint.network];
                (network.options.internal, &network.name)
            });
            let container = catalog.describe(input, id.clone(), node, &endpoints, &overruled);
            let unchanged = previous.containers.get(&id).filter(|old| ***old == container).cloned();
            catalog.containers.insert(id, unchanged.unwrap_or_else(|| Arc::new(container)));
        }
        catalog
    }

    fn describe(
        &self,
        input: &CatalogInput<'_>,
        id: String,
        node: NodeId,
        endpoints: &[&Endpoint],
        overruled: &BTreeMap<EndpointId, HealthState>,
    ) -> Container {
        let infos = || endpoints.iter().filter_map(|endpoint| endpoint.container_info.as_ref());
        let labels = infos().flat_map(|info| info.labels.clone());
        let labels = labels.filter(|(key, _)| key != ContainerInfo::OWN_DATA_LABEL);
        let labels = labels.chain(endpoints.iter().flat_map(|endpoint| input.shown(&endpoint.labels)));
        let checks = endpoints.iter().filter_map(|endpoint| {
            overruled
                .get(&endpoint.id)
                .copied()
                .or_else(|| Some(endpoint.service.as_ref()?.health.as_ref()?.state))
        });
        let states: Vec<_> = infos().filter_map(|info| info.health).chain(checks).collect();
        let worst_first = [HealthState::Unhealthy, HealthState::Starting, HealthState::Healthy];
        let interface = |endpoint: &&Endpoint| Interface {
            network: Arc::clone(&self.networks[&endpoint.network]),
            endpoint: endpoint.id,
            mac: endpoint.mac,
            addresses: endpoint.addresses().collect(),
            names: endpoint.names().cloned().collect(),
        };
        Container {
            id,
            name: endpoints[0].name.clone(),
            health: worst_first.into_iter().find(|state| states.contains(state)),
            labels: labels.chain([(NODE_LABEL.to_owned(), input.intent.hostname(node))]).collect(),
            ports: endpoints.iter().flat_map(|endpoint| input.ports(endpoint)).collect(),
            interfaces: endpoints.iter().map(interface).collect(),
        }
    }
}

impl<'a> CatalogInput<'a> {
    /// Returns the node and the endpoints of each container. An endpoint that no runtime knows is a container of its own.
    fn by_container(&self) -> impl Iterator<Item = (NodeId, Vec<&'a Endpoint>)> + use<'a> {
        let mut containers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (node, endpoint) in self.view.endpoints_with(self.me, self.attachments) {
            if self.intent.networks.contains_key(&endpoint.network)
                && self.intent.admits(node, endpoint.network)
            {
                containers.entry((node, runtime_id(endpoint).ok_or(endpoint.id))).or_default().push(endpoint);
            }
        }
        containers.into_iter().map(|((node, _), endpoints)| (node, endpoints))
    }

    fn is_offered(&self, node: NodeId, endpoints: &[&Endpoint]) -> bool {
        let takes_clients = |endpoint: &&Endpoint| {
            // Without its labels, a proxy could make a default route that lacks the container's authentication.
            let is_fit = |info: &ContainerInfo| {
                info.state == ContainerState::Running && info.omitted_label_bytes.is_none()
            };
            let status = self.announced(node, endpoint);
            endpoint.container_info.as_ref().is_none_or(is_fit) && status.is_active && status.presence.stays()
        };
        self.intent.nodes.get(&node).is_some_and(|node| node.availability != Availability::Drain)
            && endpoints.iter().all(takes_clients)
    }

    /// Leaves out the outdated containers of each Compose service of which a current one serves.
    fn drop_outdated(&self, containers: &mut Vec<(NodeId, Vec<&'a Endpoint>)>) {
        let endpoints = containers.iter().flat_map(|(node, all)| all.iter().map(move |it| (*node, *it)));
        let outdated = outdated::among(self.intent, endpoints);
        if outdated.is_empty() {
            return;
        }
        let is_outdated = |endpoints: &[&Endpoint]| endpoints.iter().any(|it| outdated.contains(&it.id));
        let service =
            |endpoints: &[&'a Endpoint]| endpoints.iter().copied().find_map(outdated::compose_service);
        let wanted = BTreeSet::from_iter(
            containers.iter().filter(|(_, it)| is_outdated(it)).map(|(_, it)| service(it)),
        );
        let current = containers.iter().filter(|(node, all)| {
            wanted.contains(&service(all))
                && !is_outdated(all)
                && all.iter().all(|it| self.announced(*node, it).serves())
        });
        let served = BTreeSet::from_iter(current.map(|(_, it)| service(it)));
        containers.retain(|(_, it)| !is_outdated(it) || !served.contains(&service(it)));
    }

    fn announced(&self, node: NodeId, endpoint: &Endpoint) -> BackendStatus {
        BackendStatus::announced(self.intent, self.view, node, endpoint)
    }

    /// The health of the endpoints whose checks do not tell whether they get clients: the ejected, the spared, and the backends
    /// that nobody checks while a checked one serves. They stay in the catalog, so that monitoring keeps them.
    fn overruled_health(
        &self,
        containers: &[(NodeId, Vec<&'a Endpoint>)],
    ) -> BTreeMap<EndpointId, HealthState> {
        let mut pools: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (node, endpoint) in containers.iter().flat_map(|(node, all)| all.iter().map(|it| (*node, *it))) {
            let service =
                self.intent.service_of(endpoint).filter(|it| it.is_backend(endpoint)).map(|it| it.id);
            let replicas = if service.is_none() { outdated::compose_service(endpoint) } else { None };
            if service.is_some() || replicas.is_some() {
                pools.entry((service, replicas)).or_default().push((node, endpoint));
            }
        }
        let mut overruled = BTreeMap::new();
        for ((service, _), members) in &pools {
            let pool = Pool::new(self.intent, self.view, members);
            let standbys = if service.is_some() { pool.unchecked_standbys(members) } else { BTreeSet::new() };
            for (node, endpoint) in members {
                let status = pool.status(*node, endpoint);
                if status.ejection.is_some() || standbys.contains(&endpoint.id) {
                    overruled.insert(endpoint.id, HealthState::Unhealthy);
                } else if status.is_spared {
                    overruled.insert(endpoint.id, HealthState::Healthy);
                }
            }
        }
        overruled
    }

    /// The exposed ports, or else those to which the endpoint's service leads. A container of Docker has no ports while
    /// its labels are unknown, so that a proxy makes no default route to it.
    fn ports(&self, endpoint: &Endpoint) -> Vec<ExposedPort> {
        if let Some(info) = &endpoint.container_info {
            return info.exposed.clone();
        }
        let service =
            self.intent.service_of(endpoint).filter(|_| !endpoint.labels.contains_key(CONTAINER_LABEL));
        let targets = service.into_iter().flat_map(|service| &service.publish).flat_map(|publish| {
            publish.targets().ports().map(|port| ExposedPort { port, protocol: publish.protocol() })
        });
        targets.take(ContainerInfo::MAX_EXPOSED).collect()
    }

    fn shown(&self, labels: &Labels) -> impl Iterator<Item = (String, String)> {
        let shown = labels.iter().filter(|(key, _)| self.prefixes.matches(key));
        shown.map(|(key, value)| (key.clone(), value.clone()))
    }
}

fn runtime_id(endpoint: &Endpoint) -> Option<&str> {
    let told = endpoint.container_info.as_ref().map(|info| &info.id).filter(|id| !id.is_empty());
    told.or_else(|| ID_LABELS.iter().find_map(|label| endpoint.labels.get(*label))).map(String::as_str)
}

/// Whether an id looks like Docker's. CNI allows any text, and clients put ids into paths.
fn is_digest(id: &str) -> bool {
    id.len() == ID_LENGTH && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}
