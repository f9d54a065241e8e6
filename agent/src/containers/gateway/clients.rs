//! The endpoints on this node as clients of DNS: who asks, and how much of the agent each one may occupy.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use overlay_api::model::{CONTAINER_LABEL, Endpoint, EndpointId, NodeId};
use overlay_core::cluster::facts::NodeView;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::{Attachment, NetnsRef};
use overlay_core::containers::names::{Asker, DockerContainers};
use overlay_core::policies::{Identity, PerContainer, Selection};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::node::attachments::Endpoints;

/// The number of an endpoint's queries that may wait at once, whatever other endpoints do.
const OWN_QUERIES: usize = 64;
/// The number of further ones that it may have, and that all endpoints together may have. Each takes up to three sockets.
const EXTRA_QUERIES: usize = 2048;
const ALL_EXTRA_QUERIES: usize = 2 * EXTRA_QUERIES;
/// The number of an endpoint's TCP connections.
const CONNECTIONS: usize = 128;

/// How long the first queries of a container wait for what Docker says about it. Programs give up after 5 seconds.
const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(3);

/// Identifies an endpoint on this node by the VNI of its network and its MAC address.
pub(super) type ClientId = (u32, [u8; 6]);

/// The endpoints on this node.
pub(super) struct Clients {
    attachments: Arc<Endpoints>,
    intent: Arc<Intent>,
    docker: Arc<DockerContainers>,
    /// The endpoints as other nodes see them.
    pub(super) facts: Arc<NodeView>,
    containers: PerContainer<Vec<ClientId>>,
    clients: HashMap<ClientId, Client>,
    extra_queries: Arc<Semaphore>,
}

/// An endpoint on this node.
pub(super) struct Client {
    pub(super) netns: NetnsRef,
    /// Its container, when that asks the gateway, and when it asks Docker's resolver.
    pub(super) asker: Asker,
    pub(super) asker_in_docker: Asker,
    /// Whether one of the container's networks leads to the outside.
    pub(super) has_egress: bool,
    /// Whether the container has resolvers of its own (`--dns`).
    pub(super) has_own_resolvers: bool,
    /// Whether it has Docker's resolver.
    pub(super) is_of_docker: bool,
    /// Docker describes a container only after it has started it. Until then, its names, its links and its bridges are unknown.
    pub(super) is_introduced: bool,
    /// Who its container is, if a policy selects that.
    pub(super) watched: Option<Identity>,
    usage: Arc<Usage>,
}

/// What stays as long as the endpoint.
struct Usage {
    endpoint: EndpointId,
    own_queries: Arc<Semaphore>,
    extra_queries: Arc<Semaphore>,
    connections: Arc<Semaphore>,
    introduction_deadline: OnceLock<Instant>,
}

/// The right to occupy the agent, until it is dropped.
pub(super) struct Permit {
    _own: OwnedSemaphorePermit,
    _shared: Option<OwnedSemaphorePermit>,
}

impl Clients {
    pub(super) fn new() -> Self {
        Self {
            attachments: Arc::default(),
            intent: Arc::default(),
            docker: Arc::default(),
            facts: Arc::default(),
            containers: PerContainer::default(),
            clients: HashMap::new(),
            extra_queries: semaphore(ALL_EXTRA_QUERIES),
        }
    }

    pub(super) fn get(&self, id: ClientId) -> Option<&Client> {
        self.clients.get(&id)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Client> {
        self.clients.values()
    }

    pub(super) fn are_introduced(&self) -> bool {
        self.clients.values().all(|client| client.is_introduced)
    }

    /// Lets one more query of the client wait, unless it has too many.
    pub(super) fn admit_query(&self, client: &Client) -> Option<Permit> {
        let Usage { own_queries, extra_queries, .. } = &*client.usage;
        match acquire(own_queries) {
            Some(own) => Some(Permit { _own: own, _shared: None }),
            None => {
                Some(Permit { _own: acquire(extra_queries)?, _shared: Some(acquire(&self.extra_queries)?) })
            }
        }
    }

    pub(super) fn update(
        &mut self,
        me: NodeId,
        attachments: &Arc<Endpoints>,
        intent: &Arc<Intent>,
        docker: &Arc<DockerContainers>,
    ) {
        if Arc::ptr_eq(&self.attachments, attachments)
            && Arc::ptr_eq(&self.intent, intent)
            && Arc::ptr_eq(&self.docker, docker)
        {
            return;
        }
        for (id, _, new) in attachments.changes_since(&self.attachments) {
            let endpoints = &mut Arc::make_mut(&mut self.facts).endpoints;
            endpoints.remove(id);
            endpoints.extend(new.map(|it| (*id, it.endpoint.clone())));
        }
        // A container also knows the names of the others on its bridges.
        let is_same_docker = Arc::ptr_eq(&self.docker, docker);
        let mut containers =
            Some(std::mem::take(&mut self.containers)).filter(|_| is_same_docker).unwrap_or_default();
        self.attachments = Arc::clone(attachments);
        self.intent = Arc::clone(intent);
        self.docker = Arc::clone(docker);
        let renews_all = containers.iter().next().is_none();
        let mut renewed = Vec::new();
        let outdated = containers.update(attachments, intent, |all| {
            let clients = self.clients_in(me, all);
            let ids = clients.iter().map(|(id, _)| *id).collect();
            renewed.extend(clients);
            ids
        });
        if renews_all {
            self.clients.clear();
        }
        for id in outdated.iter().flatten().flatten() {
            self.clients.remove(id);
        }
        self.clients.extend(renewed);
        self.containers = containers;
    }

    /// The clients in the container with `all` these endpoints.
    fn clients_in(&self, me: NodeId, all: &[&Attachment]) -> Vec<(ClientId, Client)> {
        let client = |Attachment { endpoint, netns, .. }: &Attachment| {
            let id = (self.intent.networks.get(&endpoint.network)?.vni.get(), endpoint.mac.bytes());
            let mut endpoints = Vec::from_iter(all.iter().map(|it| &it.endpoint));
            endpoints.sort_by_key(|other| (other.id != endpoint.id, other.network));
            Some((id, self.client(me, netns, &endpoints, self.usage(id, endpoint.id))))
        };
        // A hold's placeholder asks nothing, and may have the MAC address of its successor.
        all.iter().copied().filter(|it| !it.netns.is_reservation()).filter_map(client).collect()
    }

    /// `endpoints` are those of the client's container, with its own first.
    fn client(&self, me: NodeId, netns: &NetnsRef, endpoints: &[&Endpoint], usage: Arc<Usage>) -> Client {
        let mut networks =
            endpoints.iter().filter_map(|endpoint| self.intent.networks.get(&endpoint.network));
        let id = endpoints.iter().find_map(|endpoint| endpoint.labels.get(CONTAINER_LABEL));
        let container = id.and_then(|id| self.docker.get(id));
        let lacks_names =
            |endpoint: &&Endpoint| endpoint.is_joined_by_docker() && endpoint.dns_names().next().is_none();
        let mut by_id = endpoints.to_vec();
        by_id.sort_by_key(|endpoint| endpoint.id);
        // The host's resolvers may ask here themselves.
        let is_host = endpoints.iter().any(|endpoint| endpoint.is_of_host());
        let identity =
            (!self.intent.policies.is_empty() && !is_host).then(|| Identity::of(by_id, &self.intent));
        Client {
            watched: identity.filter(|identity| Selection::of(identity, &self.intent).is_watched()),
            netns: netns.clone(),
            asker: Asker::new(me, endpoints, &self.intent),
            asker_in_docker: Asker::in_docker(me, endpoints, &self.intent, &self.docker),
            has_egress: !is_host && networks.any(|network| !network.options.internal),
            has_own_resolvers: container.is_some_and(|container| container.has_own_resolvers),
            is_of_docker: container.is_some(),
            is_introduced: id.is_none() || (container.is_some() && !endpoints.iter().any(lacks_names)),
            usage,
        }
    }

    fn usage(&self, id: ClientId, endpoint: EndpointId) -> Arc<Usage> {
        match self.get(id) {
            Some(Client { usage, .. }) if usage.endpoint == endpoint => Arc::clone(usage),
            _ => Arc::new(Usage {
                endpoint,
                own_queries: semaphore(OWN_QUERIES),
                extra_queries: semaphore(EXTRA_QUERIES),
                connections: semaphore(CONNECTIONS),
                introduction_deadline: OnceLock::new(),
            }),
        }
    }
}

impl Client {
    /// Lets the client open one more connection, unless it has too many.
    pub(super) fn admit_connection(&self) -> Option<Permit> {
        Some(Permit { _own: acquire(&self.usage.connections)?, _shared: None })
    }

    /// Until when the client's queries wait for what Docker says about its container, if they do.
    pub(super) fn waits_until(&self) -> Option<Instant> {
        let deadline =
            || *self.usage.introduction_deadline.get_or_init(|| Instant::now() + INTRODUCTION_TIMEOUT);
        (!self.is_introduced).then(deadline).filter(|deadline| Instant::now() < *deadline)
    }
}

fn semaphore(permits: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(permits))
}

fn acquire(semaphore: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    Arc::clone(semaphore).try_acquire_owned().ok()
}
