//! Answers the DNS queries of this node's containers: from the cluster's names, or else by asking other resolvers.

use std::path::PathBuf;
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::Name;
use overlay_abi::gateway_port;
use overlay_api::model::NetnsRef;
use overlay_core::config::Config;
use overlay_core::containers::names::{Directory, DockerContainers};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::clients::{Client, ClientId, Clients, Permit};
use super::counters::Outcome;
use super::dns::{Response, Transport, Zone};
use super::{report, upstream};
use crate::datapath::events::Events;
use crate::node::resolv_conf;
use crate::node::state::AgentState;

/// Answers from what this node knows at the moment of the query.
pub(super) struct Resolver {
    zone: Zone,
    resolv_conf: PathBuf,
    state: watch::Receiver<Arc<AgentState>>,
    docker: watch::Receiver<Arc<DockerContainers>>,
    events: Arc<Events>,
    /// The state of the last query. The next one brings it up to date.
    known: Mutex<(Directory, Clients)>,
}

/// Where a query comes from.
#[derive(Clone, Copy)]
pub(super) struct Origin {
    pub(super) client: ClientId,
    /// The port of the gateway.
    pub(super) port: u16,
    pub(super) transport: Transport,
}

/// What becomes of a query.
pub(super) enum Answer {
    Now(Vec<u8>),
    /// [`Resolver::answer_later`] has to wait for it.
    Later(Permit),
}

/// The next step towards a response.
enum Step {
    /// Docker has not described the container yet.
    Wait(Instant),
    Respond(Draft),
}

/// The cluster's own response, and the resolvers that may have a better one.
struct Draft {
    response: Response,
    /// The network namespace of Docker's resolver, which is asked first.
    docker: Option<NetnsRef>,
    asks_host: bool,
    /// Whether the agent has just started, and may not know the names on other nodes yet.
    lacks_facts: bool,
}

impl Resolver {
    /// # Errors
    /// The configured zone is not a domain name.
    pub(super) fn new(
        config: &Config,
        state: watch::Receiver<Arc<AgentState>>,
        docker: watch::Receiver<Arc<DockerContainers>>,
        events: Arc<Events>,
    ) -> anyhow::Result<Self> {
        let mut origin = Name::from_str_relaxed(&config.dns_zone)?;
        origin.set_fqdn(true);
        Ok(Self {
            zone: Zone { origin, ttl: config.dns_ttl },
            resolv_conf: config.resolv_conf.clone(),
            state,
            docker,
            events,
            known: Mutex::new((Directory::default(), Clients::new())),
        })
    }

    /// Lets the client open one more connection, unless it has too many.
    pub(super) fn admit_connection(&self, client: ClientId) -> Option<Permit> {
        self.with_client(client, |client, _, _| client.admit_connection())
    }

    /// Returns `None` if the query gets no response. One query too many is lost like any datagram, and the client asks again.
    pub(super) fn answer(&self, origin: Origin, query: &[u8]) -> Option<Answer> {
        match self.step(origin, query)? {
            Step::Respond(draft) if draft.docker.is_none() && !draft.asks_host => {
                self.finish(draft, None, origin, query).map(Answer::Now)
            }
            _ => self
                .with_client(origin.client, |client, clients, _| clients.admit_query(client))
                .map(Answer::Later)
                .or_else(|| {
                    Outcome::Dropped.count();
                    None
                }),
        }
    }

    /// Waits for the response to a query that has none at once.
    pub(super) async fn answer_later(
        &self,
        origin: Origin,
        query: &[u8],
        _permit: Permit,
    ) -> Option<Vec<u8>> {
        let (mut state, mut docker) = (self.state.clone(), self.docker.clone());
        let draft = loop {
            match self.step(origin, query)? {
                Step::Respond(draft) => break draft,
                Step::Wait(deadline) => tokio::select! {
                    Ok(()) = state.changed() => {}
                    Ok(()) = docker.changed() => {}
                    () = sleep_until(deadline) => {}
                },
            }
        };
        let mut reply = None;
        if let Some(netns) = &draft.docker {
            reply = upstream::ask_docker(netns, query).await;
        }
        // Docker forwards to the host's resolvers only for a container to which it has given a default route itself.
        if draft.asks_host && reply.as_ref().is_none_or(upstream::Reply::is_failure) {
            reply = upstream::ask_host(&resolv_conf::of_host(&self.resolv_conf), query).await;
        }
        self.finish(draft, reply, origin, query)
    }

    fn finish(
        &self,
        draft: Draft,
        reply: Option<upstream::Reply>,
        origin: Origin,
        query: &[u8],
    ) -> Option<Vec<u8>> {
        let response = draft.finish(reply, origin.transport);
        self.events.dns(|| report::describe(origin.client, query, response.as_deref()));
        response
    }

    fn step(&self, origin: Origin, query: &[u8]) -> Option<Step> {
        let (host, lacks_facts) = {
            let state = self.state.borrow();
            let facts = state.member.as_ref()?.snapshot();
            (state.local.underlay.as_ref()?.vtep, !facts.synced && !facts.settled)
        };
        self.with_client(origin.client, |client, _, directory| {
            let is_for_docker = origin.port == gateway_port::DOCKER_DNS;
            if is_for_docker && let Some(deadline) = client.waits_until() {
                return Some(Step::Wait(deadline));
            }
            let asker = if is_for_docker { &client.asker_in_docker } else { &client.asker };
            let mut response = self.zone.respond(query, asker, host, directory)?;
            let docker = (response.is_for_others && is_for_docker).then(|| client.netns.clone());
            let asks_host =
                response.is_for_others && client.has_egress && !(is_for_docker && client.has_own_resolvers);
            if response.is_for_others && docker.is_none() && !asks_host {
                response.refuse();
            }
            Some(Step::Respond(Draft { response, docker, asks_host, lacks_facts }))
        })
    }

    /// Brings what is known up to date, and passes it to `read` if the client exists.
    fn with_client<T>(
        &self,
        id: ClientId,
        read: impl FnOnce(&Client, &Clients, &Directory) -> Option<T>,
    ) -> Option<T> {
        // A panic may leave the state incomplete. The next update makes it complete again.
        let mut known = self.known.lock();
        let (directory, clients) = &mut *known;
        let (state, docker) = (Arc::clone(&self.state.borrow()), Arc::clone(&self.docker.borrow()));
        let member = state.member.as_ref()?;
        let intent = member.intent();
        clients.update(member.node, &state.attachments, &intent, &docker);
        directory.update(&intent, &member.snapshot().view, member.node, &clients.facts);
        directory.round_trips = Arc::clone(&state.local.reachability.round_trips);
        read(clients.get(id)?, clients, directory)
    }
}

impl Draft {
    /// Returns the message for the client. A name that may exist is not denied: a program gives up after a denial, but asks
    /// again after silence.
    fn finish(self, reply: Option<upstream::Reply>, transport: Transport) -> Option<Vec<u8>> {
        let own_code = self.response.message.response_code;
        let reply = reply.filter(|reply| !reply.is_failure() || own_code != ResponseCode::NXDomain);
        let code = reply.as_ref().map_or(own_code, upstream::Reply::code);
        if self.lacks_facts && code != ResponseCode::NoError {
            Outcome::Dropped.count();
            return None;
        }
        Outcome::of(code, reply.is_some()).count();
        match reply {
            Some(reply) => self.response.relay(reply.bytes, transport),
            None => self.response.encode(transport),
        }
    }
}
