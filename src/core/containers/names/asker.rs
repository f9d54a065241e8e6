//! The container that looks a name up, and where it looks.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::iter;
use std::net::IpAddr;

use overlay_api::model::{CONTAINER_LABEL, Endpoint, EndpointId, IDENTITY_LABEL, Name, NetworkId, NodeId};
use serde::{Deserialize, Serialize};

use crate::cluster::intent::Intent;
use crate::cluster::model::{Network, Service};

/// The containers that Docker runs on this host, by their ids.
pub type DockerContainers = BTreeMap<String, DockerContainer>;

/// What only its own host knows about one of Docker's containers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerContainer {
    /// Its networks by their names: the cluster's and the host's.
    pub connections: BTreeMap<String, DockerConnection>,
    /// Whether it has resolvers of its own (`--dns`).
    pub has_own_resolvers: bool,
}

/// One of Docker's containers in one network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DockerConnection {
    /// The container's addresses.
    pub addresses: Vec<IpAddr>,
    /// The names that lead to them, in lower case.
    pub names: Vec<String>,
    /// The container's own names for others (`--link`), and what they stand for. Both are in lower case.
    pub links: BTreeMap<String, String>,
    /// Networks with a higher number come first (`gw_priority`).
    pub priority: i64,
    /// Whether the network leads to the outside.
    pub has_gateway: bool,
}

/// A container on this node.
#[derive(Debug, Clone)]
pub struct Asker {
    pub(super) node: NodeId,
    /// Its networks, in the order in which it searches them.
    pub(super) scopes: Vec<Scope>,
    /// Its Compose project.
    pub(super) project: Option<String>,
    endpoints: BTreeSet<EndpointId>,
    /// The services of which it is a backend.
    services: BTreeSet<Name>,
    /// Those of them in which it is not healthy.
    joining: BTreeSet<Name>,
}

/// A network in which a container looks for names.
#[derive(Debug, Clone)]
pub(super) struct Scope {
    /// In lower case.
    pub(super) name: String,
    pub(super) source: NameSource,
    links: BTreeMap<String, String>,
}

/// Who has the names of a network.
#[derive(Debug, Clone)]
pub(super) enum NameSource {
    Cluster(NetworkId),
    /// One of Docker's networks that only this host has.
    Bridge(BTreeMap<String, Vec<IpAddr>>),
}

impl Asker {
    /// The container with these endpoints. It searches their networks in this order.
    pub fn new(node: NodeId, endpoints: &[&Endpoint], intent: &Intent) -> Self {
        let scope = |endpoint: &&Endpoint| {
            let name = intent.networks.get(&endpoint.network)?.name.as_str().to_ascii_lowercase();
            Some(Scope { name, source: NameSource::Cluster(endpoint.network), links: BTreeMap::new() })
        };
        let service = |endpoint: &&Endpoint| Some(endpoint.service.as_ref()?.service.clone());
        Self {
            node,
            scopes: endpoints.iter().filter_map(scope).collect(),
            project: endpoints.iter().find_map(|endpoint| project_of(endpoint)).map(str::to_owned),
            endpoints: endpoints.iter().map(|endpoint| endpoint.id).collect(),
            services: endpoints.iter().filter_map(service).collect(),
            joining: endpoints.iter().filter(|endpoint| !endpoint.is_healthy()).filter_map(service).collect(),
        }
    }

    /// Somebody on this node who has no endpoint, and looks into a network.
    pub(super) fn from_outside(node: NodeId, network: &Network) -> Self {
        let name = network.name.as_str().to_ascii_lowercase();
        let scopes = vec![Scope { name, source: NameSource::Cluster(network.id), links: BTreeMap::new() }];
        let (project, endpoints, services, joining) = Default::default();
        Self { node, scopes, project, endpoints, services, joining }
    }

    /// The container with these endpoints, when it asks Docker's resolver. It has its links and its bridges too, and searches
    /// its networks in Docker's order: by priority, then those that lead to the outside, then by name. But at the same
    /// priority, the host's own networks come before the cluster's, which strangers on other hosts may share.
    pub fn in_docker(
        node: NodeId,
        endpoints: &[&Endpoint],
        intent: &Intent,
        docker: &DockerContainers,
    ) -> Self {
        let container =
            endpoints.iter().find_map(|endpoint| docker.get(endpoint.labels.get(CONTAINER_LABEL)?));
        let mut connections = container.map(|container| container.connections.clone()).unwrap_or_default();
        let mut scopes = Vec::new();
        for endpoint in endpoints {
            let Some(network) = intent.networks.get(&endpoint.network) else { continue };
            // Docker does not know the network of an endpoint that a user has attached.
            let connection =
                endpoint.is_joined_by_docker().then(|| connections.remove(network.name.as_str()));
            let DockerConnection { links, priority, .. } = connection.flatten().unwrap_or_default();
            let scope =
                Scope { name: network.name.to_string(), source: NameSource::Cluster(network.id), links };
            scopes.push(((Reverse(priority), true, network.options.internal), scope));
        }
        for (name, DockerConnection { links, priority, has_gateway, .. }) in connections {
            let scope = Scope { source: NameSource::Bridge(names_in(&name, docker)), name, links };
            scopes.push(((Reverse(priority), false, !has_gateway), scope));
        }
        scopes.sort_by_cached_key(|(rank, scope)| (*rank, scope.name.clone()));
        let in_lower_case = |(_, scope): (_, Scope)| Scope { name: scope.name.to_ascii_lowercase(), ..scope };
        Self { scopes: scopes.into_iter().map(in_lower_case).collect(), ..Self::new(node, endpoints, intent) }
    }

    /// Its networks that belong to the cluster.
    pub fn networks(&self) -> impl Iterator<Item = NetworkId> {
        self.scopes.iter().filter_map(Scope::network)
    }

    pub(super) fn has(&self, endpoint: &Endpoint) -> bool {
        self.endpoints.contains(&endpoint.id)
    }

    pub(super) fn is_backend_of(&self, service: &Service) -> bool {
        self.services.contains(&service.name)
    }

    /// Whether it is a backend of the service that is not healthy.
    pub(super) fn is_joining(&self, service: &Service) -> bool {
        self.joining.contains(&service.name)
    }

    /// Looks `name` up in each network. If no network has it, its end can be the name of a network. As in Docker, a link
    /// comes before the names of all networks, and hides the same name in its own.
    pub(super) fn search<T>(&self, name: &str, find_in: impl Fn(&Scope, &str) -> Option<T>) -> Option<T> {
        let name = name.to_ascii_lowercase();
        let qualified = name.match_indices('.').map(|(dot, _)| (&name[..dot], Some(&name[dot + 1..])));
        iter::once((name.as_str(), None)).chain(qualified).find_map(|(name, network)| {
            let scopes =
                || self.scopes.iter().filter(|scope| network.is_none_or(|network| network == scope.name));
            let mut unlinked = scopes().filter(|scope| !scope.links.contains_key(name));
            let linked = scopes().find_map(|scope| find_in(scope, scope.links.get(name)?));
            linked.or_else(|| unlinked.find_map(|scope| find_in(scope, name)))
        })
    }
}

impl Scope {
    pub(super) const fn network(&self) -> Option<NetworkId> {
        match self.source {
            NameSource::Cluster(network) => Some(network),
            NameSource::Bridge(_) => None,
        }
    }
}

/// The Compose project of an endpoint's container.
pub(super) fn project_of(endpoint: &Endpoint) -> Option<&str> {
    Some(endpoint.labels.get(IDENTITY_LABEL)?.split_once('/')?.0)
}

/// The names in one of Docker's networks, with their addresses.
fn names_in(network: &str, docker: &DockerContainers) -> BTreeMap<String, Vec<IpAddr>> {
    let mut names: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
    for connection in docker.values().filter_map(|container| container.connections.get(network)) {
        for name in &connection.names {
            names.entry(name.clone()).or_default().extend(&connection.addresses);
        }
    }
    names
}
