//! One pass: gathers the reconciler's input, runs it, and tells the other nodes and the rest of the agent the result.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Name, NodeId};
use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::facts::{MAX_PRIVATE, NodeFact, View};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Attachment;
use overlay_core::cluster::reachability::ReachabilityReport;
use overlay_core::cluster::shared::SharedMap;
use overlay_core::containers::attach;
use overlay_core::containers::quarantine::{Address, Question};
use overlay_core::datapath::direct_routing;
use overlay_core::datapath::reconcile::scope;
use overlay_core::membership::without_clients;
use overlay_core::services::preference;
use overlayd_kernel::clock;
use tokio::time::Instant;

use super::EventLoop;
use crate::addresses::{Addresses, ElectionInput};
use crate::containers::local::LocalContainers;
use crate::datapath::connectivity::{Connectivity, Paths};
use crate::datapath::encryption::keys;
use crate::datapath::reconciler::{Audit, ReconcileInput, Surroundings};
use crate::multicast::Groups;
use crate::node::member::{Member, node_fact};
use crate::node::state::{AgentState, Examinations, LocalState, STARTING};

/// The pause between two passes while encryption is turned on or off. Nothing reports a handshake.
const TUNNEL_INTERVAL: Duration = Duration::from_millis(500);

/// What the node knows of its cluster at the start of a pass. All steps of the pass work from it.
#[derive(Clone)]
pub(super) struct PassInput {
    me: NodeId,
    intent: Arc<Intent>,
    view: Arc<View>,
    /// Whether `view` is complete.
    is_settled: bool,
    is_locked_out: bool,
    /// The time since the Unix epoch.
    now: Duration,
}

impl PassInput {
    pub(super) fn outside_of_cluster() -> Self {
        let (me, now) = (NodeId::from_bytes([0; 16]), clock::since_epoch());
        Self { me, intent: Arc::default(), view: Arc::default(), is_settled: true, is_locked_out: false, now }
    }

    /// Adds what the wings want of the kernel. The result has no key for the tunnel.
    pub(super) fn with<'a>(
        &'a self,
        containers: &'a LocalContainers,
        connectivity: &'a Connectivity,
        addresses: &'a Addresses,
        groups: &'a Groups,
        reachability: &'a ReachabilityReport,
    ) -> ReconcileInput<'a> {
        ReconcileInput {
            me: self.me,
            intent: &self.intent,
            view: &self.view,
            complete: self.is_settled,
            attachments: containers.attachments.present(),
            shown: &containers.shown,
            underlay: connectivity.underlay.as_ref(),
            reachability,
            tunnel_secret: None,
            floating: addresses.desired(),
            memberships: &groups.memberships,
            is_locked_out: self.is_locked_out,
            is_booting: connectivity.is_booting,
            is_serving: connectivity.is_serving,
            now: self.now,
        }
    }
}

impl EventLoop {
    /// Withdraws endpoints whose namespace is gone, runs a pass, and publishes the new state.
    pub(super) async fn reconcile(&mut self) {
        self.containers.withdraw(self.member.as_ref());
        self.pass().await;
        let (veths, prefix) = (self.reconciler.veths(), &self.config.veth_prefix);
        if self.member.as_ref().is_some_and(|member| self.containers.restore(member, veths, prefix)) {
            self.pass().await;
        }
        let intent = self.member.as_ref().map(Member::intent).unwrap_or_default();
        self.containers.resolvers.update(&self.containers.attachments, &intent, &self.config);
        self.publish();
    }

    /// Runs one pass of the reconciler, and announces this node's facts.
    async fn pass(&mut self) {
        if let Some(member) = &self.member {
            self.connectivity.find_underlay(member, &mut self.reconciler.kernel).await;
        }
        self.follow_groups().await;
        self.containers.begin_pass(self.member.as_ref());
        let Some((input, paths)) = self.gather() else { return };
        self.elect(&input, &paths).await;
        let (started, was_serving) = (Instant::now(), self.connectivity.is_serving);
        self.write_kernel(&input, &paths).await;
        self.addresses.act();
        self.next_pass = self.next_deadline(&input, started, was_serving);
        self.follow_up(&input, &paths);
        self.announce(&input.intent);
    }

    /// Takes the intent, the facts and the paths to the peers for a pass. There are none outside of a cluster.
    fn gather(&mut self) -> Option<(PassInput, Paths)> {
        if self.policies.read_progress() {
            self.reconciler.policies.judge_again();
        }
        let Some(member) = &self.member else {
            self.policies.forget();
            return None;
        };
        let me = member.node();
        let (mut intent, is_locked_out) = member.intent_and_lockout();
        // A node that serves goes on while it fetches a new list. Any other would open its ports to banned clients.
        if !self.connectivity.is_serving && !self.reconciler.bans.keeper.current().has_lists_of(&intent) {
            intent = Arc::new(without_clients(&intent));
        }
        let intent = self.policies.admit(me, intent, self.containers.attachments.present());
        let snapshot = member.snapshot();
        let (view, is_settled) = (Arc::clone(&snapshot.view), snapshot.settled);
        let input = self.last_input.insert(PassInput {
            me,
            intent,
            view,
            is_settled,
            is_locked_out,
            now: clock::since_epoch(),
        });
        self.containers.proposals.unused_grants.forget_released(&input.intent);
        let peers = self.connectivity.peers(me, &input.view, self.addresses.watched());
        let awaited = input.intent.nodes.keys().filter(|_| !is_settled);
        let is_deaf = self.reconciler.data_path().needs_handover();
        Some((input.clone(), self.connectivity.begin_pass(member, peers, awaited, is_deaf)))
    }

    /// Takes a step in the elections for floating IPs.
    async fn elect(&mut self, PassInput { me, intent, view, is_settled, .. }: &PassInput, paths: &Paths) {
        let host = if intent.floating.is_empty() {
            Ok(Surroundings::default())
        } else {
            self.reconciler.surroundings(intent).await
        };
        // If the kernel cannot be read, the reconciler says so.
        if let Ok(host) = host {
            let is_drained = self.addresses.follow_drain(*me, intent);
            self.addresses.decide(&ElectionInput {
                me: *me,
                config: &self.config,
                intent,
                view,
                is_settled: *is_settled,
                liveness: &paths.report.liveness,
                is_serving: self.connectivity.is_serving,
                shuts_down: self.announcer.shuts_down,
                is_drained,
                host,
                underlay: self.connectivity.underlay.as_ref(),
                attachments: self.containers.attachments.present(),
            });
        }
    }

    /// Runs the reconciler, and notes how far the kernel has the intent.
    async fn write_kernel(&mut self, input: &PassInput, paths: &Paths) {
        let Some(member) = &self.member else { return };
        let desired = ReconcileInput {
            tunnel_secret: keys::for_tunnel(&self.store, &input.intent, input.me),
            ..input.with(&self.containers, &self.connectivity, &self.addresses, &self.groups, &paths.report)
        };
        if self.reconciler.run(&desired).await {
            self.connectivity.note_complete(&input.intent, paths);
            member.applied(input.intent.version);
        }
        if self.reconciler.policies.are_written() {
            self.policies.enforced = Some(Arc::clone(&input.intent));
        }
    }

    /// Returns the earliest deadline of the intent and of the wings. The reconciler has `started` at that time.
    fn next_deadline(&self, input: &PassInput, started: Instant, was_serving: bool) -> Option<Instant> {
        let PassInput { intent, now, .. } = input;
        // A node that has just begun to serve may be a candidate now.
        if self.connectivity.is_serving != was_serving && !intent.floating.is_empty() {
            return Some(started);
        }
        let grace = intent.next_grace_end(*now).map(|end| end - *now);
        let of_intent = [grace, intent.encryption().step.map(|_| TUNNEL_INTERVAL)];
        let of_wings = [self.addresses.next_step(), self.reconciler.next_step(), self.containers.next_step()];
        let of_wings = of_wings.into_iter().flatten().map(|delay| started.elapsed() + delay);
        started.checked_add(of_intent.into_iter().flatten().chain(of_wings).min()?)
    }

    /// Starts what had to wait for the kernel: the checks of the peers, and the requests to the managers.
    fn follow_up(&mut self, PassInput { intent, view, .. }: &PassInput, paths: &Paths) {
        let Some(member) = &self.member else { return };
        let is_deaf = self.reconciler.data_path().needs_handover();
        self.connectivity.end_pass(paths, is_deaf, &preference::nodes_to_measure(intent, view));
        let LocalContainers { proposals, attachments, holds, .. } = &mut self.containers;
        proposals.reclaim(member, intent, attachments.present(), holds);
    }

    /// Collects this node's facts from the wings, and announces them.
    fn announce(&mut self, intent: &Intent) {
        let (Some(member), Some(underlay)) = (&self.member, self.connectivity.underlay.as_ref()) else {
            return;
        };
        let private = self.reconciler.kernel.private_addresses(underlay).into_iter().map(|net| net.addr());
        let mut fact = NodeFact {
            private: private.filter(|address| *address != underlay.advertised).take(MAX_PRIVATE).collect(),
            direct_routing: direct_routing::is_offered(&self.config, underlay),
            advertisements: self.addresses.advertisements(),
            groups: self.groups.memberships.announced(),
            spares: self.spares.announced(),
            bans: self.reconciler.bans.keeper.current().local.of(member.node()).to_vec(),
            host: self.reconciler.kernel.known_interfaces().own_prefixes(&self.config),
            ..node_fact(underlay)
        };
        self.connectivity.monitor.add_observations(&mut fact);
        self.announcer.announce(member, intent, fact, &self.containers.shown.endpoints);
    }

    /// Follows the current intent and facts if these differ from those of the last pass in endpoints and observations at most, and
    /// returns whether it has. The snapshot also contains gossip's counters, which need no pass at all.
    pub(super) fn follow_without_whole_pass(&mut self) -> bool {
        let (Some(member), Some(last)) = (&self.member, &self.last_input) else { return false };
        let (me, snapshot) = (member.node(), member.snapshot());
        if !Arc::ptr_eq(&last.intent, &member.intent()) || last.is_settled != snapshot.settled {
            return false;
        }
        if Arc::ptr_eq(&last.view, &snapshot.view) {
            return true;
        }
        let Some(nodes) = scope::only_endpoints(me, &last.view, &snapshot.view) else { return false };
        let missed = snapshot.view.changed_misses(&last.view);
        if self.addresses.depend_on(me, &missed) {
            return false;
        }
        let (changed, none) = (snapshot.view.only(&nodes), SharedMap::default());
        let is_replaced =
            |it: &Attachment| attach::is_replaced(&it.endpoint, me, &last.intent, &changed, &none);
        let input = PassInput { view: Arc::clone(&snapshot.view), now: clock::since_epoch(), ..last.clone() };
        let report = self.connectivity.monitor.report();
        // A short pass leaves the tunnel alone, and so needs no key.
        let desired =
            input.with(&self.containers, &self.connectivity, &self.addresses, &self.groups, &report);
        if self.containers.attachments.missing().values().any(is_replaced)
            || !self.reconciler.follow_endpoints(&desired, &nodes)
        {
            return false;
        }
        self.last_input = Some(input);
        if !missed.is_empty() {
            let peers = self.connectivity.peers(me, &snapshot.view, self.addresses.watched());
            self.connectivity.monitor.set_peers(self.connectivity.underlay.as_ref(), &peers);
            self.announce_again();
        }
        // The state itself is the same, but its readers also wait for new facts.
        self.state.send_modify(|_| {});
        true
    }

    /// Returns the addresses under which the kernel knows another container than the one that `asker` has there now.
    pub(super) fn remembered(
        &self,
        asker: NodeId,
        asked: &[Question],
    ) -> Result<BTreeSet<Address>, ApiError> {
        let last = self.last_input.as_ref();
        last.and_then(|last| self.reconciler.policies.remembered(&last.intent, &last.view, asker, asked))
            .ok_or_else(|| ApiError::new(ErrorCode::Unavailable, STARTING))
    }

    /// Runs a pass with an audit, and returns the services whose tables it has found changed.
    pub(super) async fn audit(&mut self, audit: Audit) -> Vec<Name> {
        self.reconciler.plan_audit(audit);
        self.reconcile().await;
        let intent = self.member.as_ref().map(Member::intent).unwrap_or_default();
        self.reconciler
            .end_audit()
            .iter()
            .filter_map(|id| Some(intent.services.get(id)?.name.clone()))
            .collect()
    }

    /// Publishes what the node has found wrong, and tells the other nodes.
    pub(super) fn set_examined(&mut self, examined: Arc<Examinations>) {
        let has_news = examined.history.announced() != self.announcer.examined.history.announced();
        self.announcer.examined = examined;
        if has_news {
            self.announce_again();
        }
        self.publish();
    }

    /// Announces this node's facts without a pass.
    pub(super) fn announce_again(&mut self) {
        self.announcer.deadline = None;
        if let Some(intent) = self.member.as_ref().map(Member::intent) {
            self.announce(&intent);
        }
    }

    /// Returns whether the multicast groups of this node's containers have changed.
    pub(super) async fn follow_groups(&mut self) -> bool {
        let intent = self.member.as_ref().map(Member::intent).unwrap_or_default();
        self.groups.follow(&intent, self.containers.attachments.present()).await
    }

    pub(super) fn publish(&self) {
        let drops = self.reconciler.data_path().drops().unwrap_or_default();
        let state = AgentState {
            member: self.member.as_ref().map(Member::handle),
            attachments: Arc::clone(self.containers.attachments.present()),
            missing: Arc::clone(self.containers.attachments.missing()),
            shown: Arc::clone(&self.containers.shown.endpoints),
            holds: self.containers.holds.clone(),
            quarantine: Arc::clone(&self.containers.quarantine.current),
            local: LocalState {
                interfaces: self.reconciler.kernel.known_interfaces(),
                underlay: self.connectivity.underlay.clone(),
                underlay_error: self.connectivity.underlay_error.clone(),
                failures: self.reconciler.failures(),
                firewall: self.reconciler.host_stack.firewall_problems(),
                host_access: self.reconciler.host_stack.access().cloned(),
                mesh: self.reconciler.mesh().clone(),
                encryption: self.connectivity.encryption,
                tunnel: self.reconciler.tunnel().cloned(),
                reachability: self.connectivity.monitor.report(),
                drops,
                evicted: self.containers.attachments.evicted().to_vec(),
                is_serving: self.connectivity.is_serving,
                shuts_down: self.announcer.shuts_down,
                is_docker_down: self.spares.reported.is_docker_down,
                examined: Arc::clone(&self.announcer.examined),
                in_too_many_groups: self.groups.memberships.with_too_many(),
                enforced: self.policies.enforced.clone(),
                guarded: Arc::clone(&self.reconciler.policies.guarded),
                bans: Arc::clone(&self.reconciler.bans.written),
                address_moves: self.addresses.moves(),
            },
        };
        self.state.send_replace(Arc::new(state));
    }
}
