//! The agent's event loop. Each request, new intent, new facts, change in the kernel and timer tick leads to one pass
//! of the reconciler. Then the loop announces this node's facts to the other nodes. The most frequent event in a large cluster,
//! an endpoint or a backend that changes on another node, needs only a short pass.
//!
//! Each wing keeps its state in a struct of its own directory. The loop only hands them their inputs, in the order of `pass`.

mod endpoints;
pub(crate) mod flow_growth;
mod membership;
mod pass;
mod steps;

use std::sync::Arc;
use std::time::Duration;

use overlay_core::config::Config;
use overlayd_cluster::peers::Answers;
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::netlink::NetlinkEvent;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::block_in_place;
use tokio::time::{Instant, MissedTickBehavior};
use tracing::warn;

use crate::addresses::Addresses;
use crate::containers::local::LocalContainers;
use crate::datapath::connectivity::Connectivity;
use crate::datapath::reachability::Monitor;
use crate::datapath::reconciler::Reconciler;
use crate::multicast::{Groups, Reports};
use crate::node::announcer::Announcer;
use crate::node::attachments::Attachments;
use crate::node::member::Member;
use crate::node::state::AgentState;
use crate::policies::enforcement::{Enforcement, NameLink};
use crate::spares::status::SpareStatus;
use endpoints::EndpointChanges;
use pass::PassInput;

pub use crate::requests::{
    AttachOutcome, AttachRequest, Reply, Request, StepOutcome, StepRequest, StoreChange,
};

/// The interval at which the loop reads everything from the kernel and compares it, without an event. Changes that
/// others make to the tables raise no event, and are repaired after this time, or [later](Reconciler::resync) if these are
/// large. Steps that failed are tried again, too.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);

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
    member: Option<Member>,
    /// For the membership, which may start later.
    answers: Answers,
    reconciler: Reconciler,
    connectivity: Connectivity,
    containers: LocalContainers,
    addresses: Addresses,
    groups: Groups,
    policies: Enforcement,
    spares: SpareStatus,
    announcer: Announcer,
    last_input: Option<PassInput>,
    /// When a pass is due without an event, as at the end of the grace period of a drained backend.
    next_pass: Option<Instant>,
    state: watch::Sender<Arc<AgentState>>,
}

impl EventLoop {
    /// Makes the loop, with the state that an earlier run stored. Nothing changes before [`EventLoop::run`].
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts { config, store, reconciler, monitor, member, attachments, answers, state } = parts;
        let is_serving = reconciler.data_path().links().is_ok_and(|links| !links.is_empty());
        let mut this = Self {
            connectivity: Connectivity::new(monitor, member.is_some(), is_serving),
            containers: LocalContainers::new(attachments, store.clone(), config.label_prefixes.clone()),
            addresses: Addresses::new(store.clone()),
            groups: Groups::default(),
            policies: Enforcement::default(),
            spares: SpareStatus::default(),
            announcer: Announcer::default(),
            last_input: None,
            next_pass: None,
            config,
            store,
            member,
            answers,
            reconciler,
            state,
        };
        let restricted = this.store.get(Key::Restricted).ok().flatten();
        this.reconciler.host_stack.restricted = restricted.unwrap_or_default();
        this.containers.follow_holds(this.member.as_ref());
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
        self.policies.link()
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
                Some(has_majority) = self.containers.proposals.majority_checked() => {
                    if has_majority && let Some(member) = &self.member {
                        let LocalContainers { proposals, attachments, holds, .. } = &mut self.containers;
                        proposals.return_unused_grants(member, attachments, holds);
                    }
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
                () = self.connectivity.monitor.changed() => {}
                () = self.containers.attachments.changed() => {}
                () = self.addresses.changed() => {}
                () = self.policies.changed() => {}
                () = self.groups.wait() => {
                    if !self.follow_groups().await {
                        continue;
                    }
                }
                () = self.reconciler.host_stack.changed() => {}
                () = self.reconciler.bans.changed() => {}
                () = sleep_until(self.next_pass) => {}
                () = sleep_until(self.announcer.deadline) => {
                    self.announce_again();
                    continue;
                }
                _ = tick.tick() => {
                    if self.reconciler.resync() {
                        self.containers.attachments.resync();
                        self.containers.compact();
                    }
                    if let Some(member) = &self.member {
                        self.containers.tick(member);
                    }
                }
            }
            self.reconcile().await;
        }
        self.containers.compact();
        if let Some(member) = self.member.take() {
            let hold = if self.announcer.shuts_down { 0 } else { self.config.restart_hold.into() };
            member.stop(Duration::from_secs(hold)).await;
        }
    }

    /// Notes the endpoints of other nodes that have begun or ended since the last call.
    fn follow_remote_quarantine(&self) {
        if let Some(member) = &self.member {
            member
                .handle()
                .with_knowledge(|known| self.containers.quarantine.current.lock().follow_facts(known));
        }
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
                    changes.health |= self.containers.attachments.set_health(endpoint, netns, health);
                }
                Request::ContainerStarted { container, netns } => {
                    if self.containers.attachments.follow_container(&container, &netns) {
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
                    self.announcer.shuts_down = true;
                    self.reconcile().await;
                    drop(reply.send(Ok(())));
                }
                Request::Audit(audit, reply) => drop(reply.send(Ok(self.audit(audit).await))),
                Request::GrowFlowTable(flows, reply) => {
                    let _ = reply.send(self.reconciler.grow_flow_table(flows));
                }
                Request::Examined(examined) => self.set_examined(examined),
                Request::Judged(verdicts) => {
                    self.announcer.verdicts = verdicts;
                    self.reconcile().await;
                }
                Request::HandOver(until) => {
                    self.addresses.hand_over(until);
                    self.reconcile().await;
                }
                Request::AskForCover(until) => {
                    self.spares.ask_for_cover(until);
                    self.reconcile().await;
                }
                Request::Spares(states) => {
                    self.spares.reported.states = states;
                    self.reconcile().await;
                }
                Request::FailedServices(services) => {
                    self.spares.reported.failed = services;
                    self.reconcile().await;
                }
                Request::DockerDown(is_down) => {
                    self.spares.reported.is_docker_down = is_down;
                    self.reconcile().await;
                }
                Request::Restricted(all) if all == self.reconciler.host_stack.restricted => {}
                Request::Restricted(all) => {
                    if let Err(error) = block_in_place(|| self.store.put(Key::Restricted, &all)) {
                        warn!(%error, "cannot store the lists of clients of Docker's containers");
                    }
                    self.reconciler.host_stack.restricted = all;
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
