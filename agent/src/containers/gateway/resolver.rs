//! Answers the DNS queries of this node's containers: from the cluster's names, or else by asking other resolvers.

use std::path::PathBuf;
use std::sync::Arc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::Name;
use overlay_abi::gateway_port;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::NetnsRef;
use overlay_core::config::Config;
use overlay_core::containers::names::{Directory, DockerContainers, Knowledge};
use overlay_core::datapath::reconcile::desired::container_id;
use overlay_core::policies::LookupOutcome;
use overlayd_kernel::bpf::NamedAddresses;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::clients::{Client, ClientId, Clients, Permit};
use super::counters::Outcome;
use super::dns::{Response, Transport, Zone};
use super::policy::{Journal, Lookup};
use super::{lookups, report, upstream};
use crate::datapath::events::Events;
use crate::node::resolv_conf;
use crate::node::state::AgentState;

/// Answers from what this node knows at the moment of the query.
pub(super) struct Resolver {
    zone: Zone,
    resolv_conf: PathBuf,
    source: Source,
    named: Option<Arc<NamedAddresses>>,
    /// The state of the last query. The next one brings it up to date.
    known: Mutex<(Directory, Clients)>,
}

/// The settings that bear on answers.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Settings {
    zone: String,
    ttl: u32,
    resolv_conf: PathBuf,
    /// The id of the data path's map for the addresses of names.
    #[serde(default)]
    named: Option<u32>,
}

/// Where the names come from.
#[derive(Clone)]
pub(super) enum Source {
    Agent(Box<Live>),
    /// The standby's copy.
    Copy(watch::Receiver<Option<Knowledge>>),
}

/// What the agent knows.
#[derive(Clone)]
pub(crate) struct Live {
    pub(crate) state: watch::Receiver<Arc<AgentState>>,
    /// This host's containers.
    pub(crate) docker: watch::Receiver<Arc<DockerContainers>>,
    pub(crate) events: Arc<Events>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) named: Arc<NamedAddresses>,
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

/// The knowledge of one moment, with its indexes.
struct Known<'a> {
    knowledge: &'a Knowledge,
    clients: &'a Clients,
    directory: &'a Directory,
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
    /// What policies say, if the name is outside and one selects the container.
    lookup: Option<Box<Lookup>>,
}

impl Live {
    /// The settings of the agent's resolver, and of the standby's.
    pub(super) fn settings(&self, config: &Config) -> Settings {
        let Config { dns_zone, dns_ttl, resolv_conf, .. } = config.clone();
        Settings { zone: dns_zone, ttl: dns_ttl, resolv_conf, named: Some(self.named.id()) }
    }

    /// `None` while the node is in no cluster, or lacks its address.
    pub(super) fn knowledge(&self) -> Option<Knowledge> {
        let state = Arc::clone(&self.state.borrow());
        let member = state.member.as_ref()?;
        let facts = member.snapshot();
        Some(Knowledge {
            me: member.node,
            host: state.local.underlay.as_ref()?.vtep,
            intent: member.intent(),
            view: Arc::clone(&facts.view),
            lacks_facts: !facts.synced && !facts.settled,
            attachments: Arc::clone(&state.shown),
            docker: Arc::clone(&self.docker.borrow()),
            round_trips: Arc::clone(&state.local.reachability.round_trips),
        })
    }

    /// Waits until the knowledge may have changed.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.state.changed() => {}
            Ok(()) = self.docker.changed() => {}
            else => std::future::pending().await,
        }
    }
}

impl Resolver {
    /// # Errors
    /// The configured zone is not a domain name.
    pub(super) fn new(
        Settings { zone, ttl, resolv_conf, named }: Settings,
        source: Source,
    ) -> anyhow::Result<Self> {
        let mut origin = Name::from_str_relaxed(zone)?;
        origin.set_fqdn(true);
        let known = Mutex::new((Directory::default(), Clients::new()));
        let named = match &source {
            Source::Agent(live) => Some(Arc::clone(&live.named)),
            Source::Copy(_) => named
                .map(NamedAddresses::open)
                .transpose()
                .unwrap_or_else(|error| {
                    warn!(
                        error = format!("{error:#}"),
                        "while the agent is away, rules for DNS names will open no new addresses"
                    );
                    None
                })
                .map(Arc::new),
        };
        Ok(Self { zone: Zone { origin, ttl }, resolv_conf, source, named, known })
    }

    pub(super) fn knowledge(&self) -> Option<Knowledge> {
        match &self.source {
            Source::Agent(live) => live.knowledge(),
            Source::Copy(copy) => copy.borrow().clone(),
        }
    }

    /// The intent, which is known before all else is.
    pub(super) fn intent(&self) -> Option<Arc<Intent>> {
        match &self.source {
            Source::Agent(live) => Some(live.state.borrow().member.as_ref()?.intent()),
            Source::Copy(copy) => Some(Arc::clone(&copy.borrow().as_ref()?.intent)),
        }
    }

    /// Whether all that bears on the client's answers is known.
    pub(super) fn knows(&self, client: ClientId) -> bool {
        self.with_client(client, |client, _| Some(client.is_introduced)).unwrap_or(false)
    }

    /// Whether that is so for all clients.
    pub(super) fn knows_all(&self) -> bool {
        self.with_known(|known| Some(known.clients.are_introduced())).unwrap_or(false)
    }

    /// Lets the client open one more connection, unless it has too many.
    pub(super) fn admit_connection(&self, client: ClientId) -> Option<Permit> {
        self.with_client(client, |client, _| client.admit_connection())
    }

    /// Returns `None` if the query gets no response. One query too many is lost like any datagram, and the client asks again.
    pub(super) fn answer(&self, origin: Origin, query: &[u8]) -> Option<Answer> {
        match self.step(origin, query)? {
            Step::Respond(draft) if draft.docker.is_none() && !draft.asks_host => {
                self.finish(draft, None, origin, query).map(Answer::Now)
            }
            _ => self
                .with_client(origin.client, |client, known| known.clients.admit_query(client))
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
        let mut source = self.source.clone();
        let draft = loop {
            match (self.step(origin, query)?, &mut source) {
                (Step::Respond(draft), _) => break draft,
                (Step::Wait(deadline), Source::Agent(live)) => {
                    drop(timeout_at(deadline, live.changed()).await);
                }
                (Step::Wait(_), Source::Copy(_)) => return None,
            }
        };
        let start = Instant::now();
        let mut reply = None;
        let mut search = Vec::new();
        if let Some(netns) = &draft.docker {
            reply = upstream::ask_docker(netns, query).await;
        }
        // Docker forwards to the host's resolvers only for a container to which it has given a default route itself.
        if draft.asks_host && reply.as_ref().is_none_or(upstream::Reply::is_failure) {
            let conf = resolv_conf::of_host(&self.resolv_conf);
            reply = upstream::ask_host(&conf, query).await;
            search = conf.search;
        }
        if draft.asks_host {
            lookups::note(query, reply.as_ref(), start.elapsed(), &search);
        }
        self.finish(draft, reply, origin, query)
    }

    fn finish(
        &self,
        mut draft: Draft,
        reply: Option<upstream::Reply>,
        origin: Origin,
        query: &[u8],
    ) -> Option<Vec<u8>> {
        let lookup = draft.lookup.take();
        let outcome = match &reply {
            Some(reply) => reply.outcome(),
            None if draft.asks_host || draft.docker.is_some() => LookupOutcome::Failed,
            None => LookupOutcome::NotAsked,
        };
        if let (Some(lookup), Some(reply), Some(named)) = (&lookup, &reply, &self.named) {
            lookup.note_addresses(&reply.bytes, named);
        }
        let response = draft.finish(reply, origin.transport);
        if let Source::Agent(live) = &self.source {
            live.events.dns(|| {
                let mut described = report::describe(origin.client, query, response.as_deref())?;
                described
                    .otherwise
                    .extend(lookup.as_ref().and_then(|lookup| lookup.denial()).map(|why| format!(": {why}")));
                Some(described)
            });
            lookup.into_iter().for_each(|lookup| live.journal.note(*lookup, outcome));
        }
        response
    }

    fn step(&self, origin: Origin, query: &[u8]) -> Option<Step> {
        self.with_client(origin.client, |client, Known { knowledge, directory, .. }| {
            let Knowledge { host, lacks_facts, .. } = **knowledge;
            let is_for_docker = origin.port == gateway_port::DOCKER_DNS;
            // A copy would wait in vain.
            if is_for_docker
                && matches!(self.source, Source::Agent(_))
                && let Some(deadline) = client.waits_until()
            {
                return Some(Step::Wait(deadline));
            }
            let asker = if is_for_docker { &client.asker_in_docker } else { &client.asker };
            let mut response = self.zone.respond(query, asker, host, directory)?;
            let lookup = client.watched.as_ref().filter(|_| response.is_for_others).map(|identity| {
                Box::new(Lookup::judge(
                    &response.message,
                    container_id(&client.netns),
                    identity,
                    &knowledge.intent,
                    self.named.as_deref(),
                ))
            });
            if lookup.as_ref().is_some_and(|lookup| lookup.is_denied()) {
                response.deny();
            }
            let asks_host =
                response.is_for_others && client.has_egress && !(is_for_docker && client.has_own_resolvers);
            // Docker asks from within the container, which would need a rule for the resolvers, and could then ask these for any name.
            let asks_docker = response.is_for_others && is_for_docker && !(asks_host && lookup.is_some());
            let docker = asks_docker.then(|| client.netns.clone());
            if response.is_for_others && docker.is_none() && !asks_host {
                response.refuse();
            }
            Some(Step::Respond(Draft { response, docker, asks_host, lacks_facts, lookup }))
        })
    }

    /// Passes what is known to `read`, if the client exists.
    fn with_client<T>(&self, id: ClientId, read: impl FnOnce(&Client, &Known<'_>) -> Option<T>) -> Option<T> {
        self.with_known(|known| read(known.clients.get(id)?, known))
    }

    /// Brings the indexes up to date, and passes them to `read`.
    fn with_known<T>(&self, read: impl FnOnce(&Known<'_>) -> Option<T>) -> Option<T> {
        // A panic may leave the state incomplete. The next update makes it complete again.
        let mut known = self.known.lock();
        let (directory, clients) = &mut *known;
        let knowledge = &self.knowledge()?;
        let Knowledge { me, intent, view, attachments, docker, round_trips, .. } = knowledge;
        clients.update(*me, attachments, intent, docker);
        directory.update(intent, view, *me, &clients.facts);
        directory.round_trips = Arc::clone(round_trips);
        read(&Known { knowledge, clients, directory })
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
