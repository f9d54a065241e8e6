//! Answers the DNS queries of this node's containers.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::Name;
use overlay::config::Config;
use overlay::facts::NodeView;
use overlay::intent::Intent;
use overlay::model::{Attachment, NetnsId, NetnsRef, NetworkId};
use overlay::names::Directory;
use overlay_abi::gateway_port;
use tokio::sync::{Semaphore, watch};

use super::dns::{Asker, Response, Zone};
use super::upstream::{self, Upstream};
use crate::attachments::Endpoints;
use crate::state::AgentState;

/// The number of queries of one endpoint that wait for the node's resolvers at once.
const MAX_FORWARDED: usize = 64;

/// Answers from what this node knows at the moment of the query.
pub(super) struct Resolver {
    zone: Zone,
    upstream: Upstream,
    state: watch::Receiver<Arc<AgentState>>,
    known: Mutex<Known>,
}

/// The state of the last query. The next one brings it up to date.
#[derive(Default)]
struct Known {
    directory: Directory,
    containers: Containers,
}

/// The containers with endpoints on this node.
#[derive(Default)]
struct Containers {
    attachments: Arc<Endpoints>,
    intent: Arc<Intent>,
    /// The endpoints as other nodes see them.
    facts: Arc<NodeView>,
    /// Who asks, by VNI and MAC address.
    clients: HashMap<(u32, [u8; 6]), Client>,
}

/// An endpoint on this node.
struct Client {
    netns: NetnsRef,
    /// The networks of its container. Its own network comes first.
    networks: Vec<NetworkId>,
    /// Bounds the queries that wait for the node's resolvers.
    forwarding: Arc<Semaphore>,
}

impl Resolver {
    /// # Errors
    /// The configured zone is not a domain name.
    pub(super) fn new(config: &Config, state: watch::Receiver<Arc<AgentState>>) -> anyhow::Result<Self> {
        let mut origin = Name::from_str_relaxed(&config.dns_zone)?;
        origin.set_fqdn(true);
        Ok(Self {
            zone: Zone { origin, ttl: config.dns_ttl },
            upstream: Upstream::new(config.resolv_conf.clone()),
            state,
            known: Mutex::default(),
        })
    }

    /// Answers a query that the endpoint with this MAC address sent to a port of a network's gateway. If the response
    /// lacks something, [`Resolver::complete`] adds it.
    pub(super) fn respond(&self, vni: u32, client: [u8; 6], port: u16, query: &[u8]) -> Option<Response> {
        let state = Arc::clone(&self.state.borrow());
        let member = state.member.as_ref()?;
        let (intent, facts) = (member.intent(), member.snapshot());
        // A panic may leave the state incomplete. The next update makes it complete again.
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let Known { directory, containers } = &mut *known;
        containers.update(&state.attachments, &intent);
        directory.update(&intent, &facts.view, member.node, &containers.facts);
        let Client { netns, networks, forwarding } = containers.clients.get(&(vni, client))?;
        let has_docker_dns = port == gateway_port::DOCKER_DNS;
        let host = state.local.underlay.as_ref()?.vtep;
        let mut response = self.zone.respond(query, &Asker { networks, host, has_docker_dns }, directory)?;
        response.lacks_facts = !facts.synced && !facts.settled;
        let is_internal = |id| intent.networks.get(id).is_none_or(|network| network.options.internal);
        if has_docker_dns {
            response.docker = Some(netns.clone());
        } else if response.forward.is_some() && networks.iter().all(is_internal) {
            response.forward = None;
            response.message.metadata.response_code = ResponseCode::Refused;
        }
        if response.forward.is_some() {
            // A query too many is lost like any datagram, and the client asks again.
            response.permit = Some(Arc::clone(forwarding).try_acquire_owned().ok()?);
        }
        Some(response)
    }

    /// Asks the other resolvers for what the response lacks.
    pub(super) async fn complete(&self, response: &mut Response) {
        if let Some(question) = response.forward.take() {
            match response.docker.take() {
                Some(netns) => upstream::complete_from_docker(netns, &question, &mut response.message).await,
                None => self.upstream.complete(&question, &mut response.message).await,
            }
            response.permit = None;
        }
    }
}

impl Containers {
    fn update(&mut self, attachments: &Arc<Endpoints>, intent: &Arc<Intent>) {
        if Arc::ptr_eq(&self.attachments, attachments) && Arc::ptr_eq(&self.intent, intent) {
            return;
        }
        let endpoints =
            attachments.values().map(|attachment| (attachment.endpoint.id, attachment.endpoint.clone()));
        self.facts = Arc::new(NodeView { endpoints: endpoints.collect(), ..NodeView::default() });
        let mut networks_of: HashMap<NetnsId, Vec<NetworkId>> = HashMap::new();
        for Attachment { endpoint, netns, .. } in attachments.values() {
            networks_of.entry(netns.id).or_default().push(endpoint.network);
        }
        self.clients.clear();
        for Attachment { endpoint, netns, .. } in attachments.values() {
            let Some(network) = intent.networks.get(&endpoint.network) else { continue };
            let mut networks = networks_of[&netns.id].clone();
            networks.sort_by_key(|id| (*id != network.id, *id));
            let forwarding = Arc::new(Semaphore::new(MAX_FORWARDED));
            let client = Client { netns: netns.clone(), networks, forwarding };
            self.clients.insert((network.vni.get(), endpoint.mac.bytes()), client);
        }
        (self.attachments, self.intent) = (Arc::clone(attachments), Arc::clone(intent));
    }
}
