//! The agent's event loop. Each request, new intent, new facts, change in the kernel and timer tick leads to one pass
//! of the reconciler. Then the loop announces this node's facts to the other nodes. The most frequent event in a large cluster,
//! an endpoint or a backend that changes on another node, needs only a short pass.

mod endpoints;
pub(crate) mod flow_growth;
mod holds;
mod membership;
mod names;
mod pass;
mod proposals;
mod quarantine;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::model::{Attachment, Endpoint, EndpointId, Health, Name, NetnsId, NetnsRef, NodeId};
use overlay_api::{ApiError, EndpointUpdate, HoldRequest};
use overlay_core::cluster::facts::{SpareFacts, SpareState, Suppression, View};
use overlay_core::cluster::intent::{Command, Encryption, Intent};
use overlay_core::config::Config;
use overlay_core::containers::attach;
use overlay_core::containers::holds::{Holds, Shown};
use overlay_core::containers::life::Vacated;
use overlay_core::containers::quarantine::{Address, Quarantine, Question};
use overlay_core::datapath::attempts::Verdicts;
use overlay_core::datapath::reconcile::links::Underlay;
use overlay_core::policies::{Announced, PerContainer};
use overlayd_cluster::peers::Answers;
use overlayd_cluster::store::Store;
use overlayd_kernel::docker_dns::DockerDns;
use overlayd_kernel::netlink::NetlinkEvent;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use crate::addresses::Addresses;
use crate::datapath::reachability::Monitor;
use crate::datapath::reconciler::{Audit, Reconciler};
use crate::multicast::{Groups, Reports};
use crate::node::attachments::{Attachments, Endpoints};
use crate::node::member::Member;
use crate::node::resolv_conf::NetnsFiles;
use crate::node::state::{AgentState, Examinations};
use endpoints::EndpointChanges;
use names::Names;

pub(crate) use names::{NameInput, NameLink, NameProgress};
pub use steps::{StepOutcome, StepRequest};

/// The interval at which the loop reads everything from the kernel and compares it, without an event. Changes that
/// others make to the tables raise no event, and are repaired after this time, or [later](Reconciler::resync) if these are
/// large. Steps that failed are tried again, too.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);

/// The delay between detaching a drained backend and removing its drain from the intent. By then, every node knows that
/// the backend is gone. Otherwise a node could take it for an active backend again.
const DRAIN_REMOVAL_DELAY: Duration = Duration::from_secs(60);

/// A request of the local API to the event loop.
pub enum Request {
    /// Starts the membership that `init` or `join` has stored. The node follows these managers first.
    Join(Vec<SocketAddr>, Reply<()>),
    /// Stops the membership, changes the store, and starts the membership again, also with these managers.
    Restart(StoreChange, Vec<SocketAddr>, Reply<()>),
    /// Ends the membership, and removes its state and every endpoint on this node.
    Leave(Reply<()>),
    /// Attaches an endpoint to a network namespace.
    Attach(Box<AttachRequest>, Reply<AttachOutcome>),
    /// Changes the names or the service of a local endpoint.
    Update(EndpointId, Box<EndpointUpdate>, Reply<AttachOutcome>),
    /// Detaches a local endpoint.
    Detach(EndpointId, Reply<Endpoint>),
    /// Takes a step in the life of a Docker container.
    Step(Box<StepRequest>, Reply<StepOutcome>),
    /// Begins, renews or ends a hold.
    Hold(HoldRequest, Reply<()>),
    /// Another node asks under which of these addresses the kernel still knows a former container.
    Remembered(NodeId, Vec<Question>, Reply<BTreeSet<Address>>),
    /// Tells all nodes that this host is about to shut down.
    PrepareShutdown(Reply<()>),
    /// Asks the spares of other nodes to stand in for this node's containers, until then.
    AskForCover(Instant),
    /// The node leaves its floating IPs to others, because it will be drained or shut down by this time.
    HandOver(Instant),
    /// This node's spares have these states.
    Spares(BTreeMap<String, SpareState>),
    /// Whether this host's Docker is down.
    DockerDown(bool),
    /// The Compose services that have a failed container on this host.
    FailedServices(BTreeSet<String>),
    /// Publishes the current state, with current counters.
    Refresh(Reply<()>),
    /// Runs a pass with an audit, and returns the services whose tables it has found changed.
    Audit(Audit, Reply<Vec<Name>>),
    /// Gives the flow table room for so many flows, and returns whether it did.
    GrowFlowTable(u32, oneshot::Sender<bool>),
    /// The node has examined itself.
    Examined(Arc<Examinations>),
    /// These local backends fail their clients, and no others.
    Judged(Verdicts),
    /// Docker has started a container that a user has attached by hand.
    ContainerStarted {
        /// The container's id.
        container: String,
        /// Its network namespace.
        netns: NetnsRef,
    },
    /// The health of a local backend has changed. `None` means that it is not checked any more.
    Health {
        /// The backend.
        endpoint: EndpointId,
        /// Its network namespace when it was checked.
        netns: NetnsId,
        /// Its new health.
        health: Option<Health>,
    },
}

impl From<Verdicts> for Request {
    fn from(verdicts: Verdicts) -> Self {
        Self::Judged(verdicts)
    }
}

/// A change of the store that the membership must not see half done. It may block.
pub type StoreChange = Box<dyn FnOnce(&Store) + Send + Sync>;

/// The channel for the answer to a request.
pub type Reply<T> = oneshot::Sender<Result<T, ApiError>>;

/// The parameters of [`Request::Attach`].
pub struct AttachRequest {
    /// The user's request.
    pub endpoint: overlay_api::EndpointAttach,
    /// The network namespace that the request names.
    pub netns: NetnsRef,
    /// The names of the interfaces that exist in the namespace.
    pub ifnames: BTreeSet<String>,
    /// The subnets in which the managers have given this request no further address.
    pub exhausted: BTreeSet<IpNet>,
    /// Random bytes for this request.
    pub random: attach::Random,
}

/// The outcome of [`Request::Attach`].
pub enum AttachOutcome {
    /// The endpoint is attached.
    Attached(Box<Attachment>),
    /// The managers must first accept this command, which grants addresses to this node.
    NeedsGrant(Box<Command>),
    /// The endpoint cannot be attached now, but a later attempt may succeed.
    Retry(ApiError),
}

/// What the event loop takes over when the agent starts.
pub(crate) struct Parts {
    pub(crate) config: Config,
    pub(crate) store: Store,
    pub(crate) reconciler: Reconciler,
    pub(crate) monitor: Monitor,
    pub(crate) member: Option<Member>,
    pub(crate) attachments: Attachments,
    pub(crate) answers: Answers,
    /// Where the loop publishes the agent's state.
    pub(crate) state: watch::Sender<Arc<AgentState>>,
}

/// The event loop with its state.
pub struct EventLoop {
    config: Config,
    store: Store,
    reconciler: Reconciler,
    monitor: Monitor,
    member: Option<Member>,
    attachments: Attachments,
    addresses: Addresses,
    groups: Groups,
    names: Names,
    /// For the membership, which may start later.
    answers: Answers,
    resolv_conf: NetnsFiles,
    docker_dns: DockerDns,
    /// The containers whose routes it has.
    with_docker_dns: PerContainer<NetnsId>,
    /// Granted addresses that no endpoint uses any more, until they are returned to the managers.
    unused_grants: attach::UnusedGrants,
    vacated: Vacated,
    quarantine: Arc<Mutex<Quarantine>>,
    saved_quarantine: quarantine::Saved,
    holds: Holds,
    /// The endpoints as the last pass has shown them.
    shown: Shown,
    announcements: Announcements,
    proposals: JoinSet<()>,
    /// The running check whether a majority of the managers answers.
    majority_check: JoinSet<bool>,
    /// Running requests for what local endpoints already use.
    reclaims: JoinSet<()>,
    /// The version of the intent and the endpoints with which no such request was needed.
    reclaimed: Option<(u64, Arc<Endpoints>)>,
    underlay: Option<Underlay>,
    /// Why no underlay device was found.
    underlay_error: Option<String>,
    /// When a pass is due without an event, as at the end of the grace period of a drained backend.
    next_pass: Option<Instant>,
    /// The intent, the facts, and whether these were complete, in the last pass.
    last_input: Option<(Arc<Intent>, Arc<View>, bool)>,
    /// Whether the node comes back after its host's boot, and has not had its underlay since.
    is_booting: bool,
    /// This field and the next four are published in [`crate::node::state::LocalState`], which describes them.
    is_serving: bool,
    enforced: Option<Arc<Intent>>,
    encryption: Encryption,
    shuts_down: bool,
    examined: Arc<Examinations>,
    /// The local backends that fail their clients.
    verdicts: Verdicts,
    /// The states of this node's spares, and of its Docker.
    spares: SpareFacts,
    /// Until when the spares of other nodes are asked to stand in for this node's containers.
    cover_until: Option<Instant>,
    state: watch::Sender<Arc<AgentState>>,
}

/// What this node tells the others by gossip.
#[derive(Default)]
struct Announcements {
    endpoints: Announced,
    suppression: Suppression,
    /// When an observation is due that was left to other nodes so far.
    next: Option<Instant>,
}

impl EventLoop {
    /// Makes the loop, with the state that an earlier run stored. Nothing changes before [`EventLoop::run`].
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts { config, store, reconciler, monitor, member, attachments, answers, state } = parts;
        let is_serving = reconciler.data_path().links().is_ok_and(|links| !links.is_empty());
        let is_booting = member.is_some() && !is_serving;
        let mut this = Self {
            config,
            addresses: Addresses::new(store.clone()),
            quarantine: Arc::new(Mutex::new(quarantine::load(&store))),
            saved_quarantine: quarantine::Saved::Unknown,
            groups: Groups::default(),
            names: Names::default(),
            store,
            reconciler,
            monitor,
            member,
            attachments,
            answers,
            resolv_conf: NetnsFiles::default(),
            docker_dns: DockerDns::start(),
            with_docker_dns: PerContainer::default(),
            unused_grants: attach::UnusedGrants::default(),
            vacated: Vacated::default(),
            holds: Holds::default(),
            shown: Shown::default(),
            announcements: Announcements::default(),
            proposals: JoinSet::default(),
            majority_check: JoinSet::default(),
            reclaims: JoinSet::default(),
            reclaimed: None,
            underlay: None,
            underlay_error: None,
            next_pass: None,
            last_input: None,
            is_booting,
            is_serving,
            enforced: None,
            encryption: Encryption::default(),
            shuts_down: false,
            examined: Arc::default(),
            verdicts: Verdicts::default(),
            spares: SpareFacts::default(),
            cover_until: None,
            state,
        };
        this.follow_holds();
        // Readers need the membership even before the first pass is done.
        this.publish();
        this
    }

    /// Where the gateway leaves the containers' reports about multicast groups.
    pub(crate) fn group_reports(&self) -> Reports {
        self.groups.reports.clone()
    }

    /// Where the gateway learns whose names it must resolve.
    pub(crate) fn name_link(&self) -> NameLink {
        self.names.link()
    }

    /// Runs until the sender of `ended` is dropped. The data path stays in place.
    pub async fn run(
        mut self,
        mut requests: mpsc::Receiver<Request>,
        mut kernel: mpsc::UnboundedReceiver<NetlinkEvent>,
        mut ended: oneshot::Receiver<()>,
    ) {
        let mut tick = tokio::time::interval(RESYNC_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut pending = Vec::new();
        let mut netlink_events = Vec::new();
        let limit = requests.max_capacity();
        loop {
            tokio::select! {
                _ = &mut ended => break,
                1.. = requests.recv_many(&mut pending, limit) => {
                    self.handle(std::mem::take(&mut pending)).await;
                    continue;
                }
                Some(has_majority) = self.majority_check.join_next() => {
                    self.return_unused_grants(has_majority.unwrap_or(false));
                    continue;
                }
                address_changed = member_changed(self.member.as_mut()) => {
                    if address_changed {
                        self.follow_address().await;
                    } else if self.follow_without_whole_pass() {
                        self.follow_remote_quarantine();
                        continue;
                    }
                }
                1.. = kernel.recv_many(&mut netlink_events, limit) => {
                    if !self.reconciler.handle_events(&netlink_events.drain(..).collect()).await {
                        continue;
                    }
                }
                () = self.monitor.changed() => {}
                () = self.attachments.changed() => {}
                () = self.addresses.changed() => {}
                () = self.names.changed() => {}
                () = self.groups.wait() => {
                    if !self.follow_groups().await {
                        continue;
                    }
                }
                () = self.reconciler.firewall_changed() => {}
                () = sleep_until(self.next_pass) => {}
                () = sleep_until(self.announcements.next) => {
                    self.announce_again();
                    continue;
                }
                _ = tick.tick() => {
                    if self.reconciler.resync() {
                        self.attachments.resync();
                        self.compact_store();
                    }
                    self.find_unused_grants();
                    self.expire_quarantine();
                }
            }
            self.reconcile().await;
        }
        self.compact_store();
        if let Some(member) = self.member.take() {
            let hold = if self.shuts_down { 0 } else { self.config.restart_hold.into() };
            member.stop(Duration::from_secs(hold)).await;
        }
    }

    /// Writes the lists whole that were edited, so that an earlier release can read them.
    fn compact_store(&mut self) {
        self.attachments.compact();
        self.compact_quarantine();
    }

    /// Handles the waiting requests. Endpoints that are attached and detached at the same time share one pass, because
    /// a host may start all its containers at once.
    async fn handle(&mut self, requests: Vec<Request>) {
        let mut changes = EndpointChanges::default();
        for request in requests {
            // If nobody waits for the answer of a request that has begun, its result stays.
            match request {
                // Whoever has given up may have looked for the endpoint since, and would never detach it.
                Request::Attach(_, reply) if reply.is_closed() => {}
                Request::Attach(request, reply) => self.attach(*request, reply, &mut changes).await,
                Request::Update(id, change, reply) => self.update(id, &change, reply, &mut changes),
                Request::Detach(id, reply) => self.detach(id, reply, &mut changes),
                Request::Step(_, reply) if reply.is_closed() => {}
                Request::Step(request, reply) => {
                    let is_first = changes.steps.is_empty();
                    changes.steps.extend(self.step(&request, is_first, reply).await);
                }
                Request::Health { endpoint, netns, health } => {
                    changes.health |= self.attachments.set_health(endpoint, netns, health);
                }
                Request::ContainerStarted { container, netns } => {
                    if self.attachments.follow_container(&container, &netns) {
                        self.reconcile().await;
                    }
                }
                Request::Hold(request, reply) => {
                    self.apply_changes(std::mem::take(&mut changes)).await;
                    drop(reply.send(self.change_hold(&request).await));
                }
                Request::Remembered(asker, questions, reply) => {
                    drop(reply.send(self.remembered(asker, &questions)));
                }
                Request::PrepareShutdown(reply) => {
                    self.shuts_down = true;
                    self.reconcile().await;
                    drop(reply.send(Ok(())));
                }
                Request::Audit(audit, reply) => drop(reply.send(Ok(self.audit(audit).await))),
                Request::GrowFlowTable(flows, reply) => {
                    let _ = reply.send(self.reconciler.grow_flow_table(flows));
                }
                Request::Examined(examined) => self.set_examined(examined),
                Request::Judged(verdicts) => {
                    self.verdicts = verdicts;
                    self.reconcile().await;
                }
                Request::HandOver(until) => {
                    self.addresses.hand_over(until);
                    self.reconcile().await;
                }
                Request::AskForCover(until) => {
                    self.cover_until = Some(until);
                    self.reconcile().await;
                }
                Request::Spares(states) => {
                    self.spares.states = states;
                    self.reconcile().await;
                }
                Request::FailedServices(services) => {
                    self.spares.failed = services;
                    self.reconcile().await;
                }
                Request::DockerDown(is_down) => {
                    self.spares.is_docker_down = is_down;
                    self.reconcile().await;
                }
                Request::Refresh(reply) => {
                    self.publish();
                    drop(reply.send(Ok(())));
                }
                Request::Join(seeds, reply) => {
                    self.apply_changes(std::mem::take(&mut changes)).await;
                    drop(reply.send(self.join(seeds).await));
                }
                Request::Restart(change, seeds, reply) => {
                    self.apply_changes(std::mem::take(&mut changes)).await;
                    drop(reply.send(self.restart(change, seeds).await));
                }
                Request::Leave(reply) => {
                    self.apply_changes(std::mem::take(&mut changes)).await;
                    drop(reply.send(self.leave().await));
                }
            }
        }
        self.apply_changes(changes).await;
    }
}

/// Waits until that moment, or forever if there is none.
async fn sleep_until(moment: Option<Instant>) {
    match moment {
        Some(moment) => tokio::time::sleep_until(moment).await,
        None => std::future::pending().await,
    }
}

/// Waits as [`Member::changed`] does, or forever without a membership.
async fn member_changed(member: Option<&mut Member>) -> bool {
    match member {
        Some(member) => member.changed().await,
        None => std::future::pending().await,
    }
}
