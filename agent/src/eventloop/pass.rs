//! One pass: gathers the reconciler's input, runs it, and tells the other nodes and the rest of the agent the result.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Attachment, Name, Nat, NodeId};
use overlay_core::cluster::facts::{MAX_PRIVATE, NodeFact, Reporters, SpareFacts, View};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::reachability::Peer;
use overlay_core::cluster::shared::SharedMap;
use overlay_core::containers::attach;
use overlay_core::datapath::reconcile::scope;
use overlay_core::datapath::tunnel::TRIAL;
use overlay_core::membership;
use overlay_core::services::preference;
use overlayd_kernel::clock;
use tokio::time::Instant;
use tracing::{info, warn};

use super::EventLoop;
use crate::addresses::ElectionInput;
use crate::datapath::encryption::keys;
use crate::datapath::reconciler::{Audit, ReconcileInput, Surroundings};
use crate::node::member::{Member, node_fact};
use crate::node::state::{AgentState, Examinations, LocalState};

/// The pause between two passes while encryption is turned on or off. Nothing reports a handshake.
const TUNNEL_INTERVAL: Duration = Duration::from_millis(500);

impl EventLoop {
    /// Withdraws endpoints whose namespace is gone, runs a pass, and publishes the new state.
    pub(super) async fn reconcile(&mut self) {
        for withdrawn in self.attachments.withdraw() {
            self.endpoint_withdrawn(&withdrawn.endpoint);
        }
        self.pass().await;
        if self.restore_endpoints() {
            self.pass().await;
        }
        self.update_resolvers();
        self.publish();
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
        let has_news = examined.history.announced() != self.examined.history.announced();
        self.examined = examined;
        if has_news {
            self.announce_again();
        }
        self.publish();
    }

    /// Announces this node's facts without a pass.
    pub(super) fn announce_again(&mut self) {
        self.announcements.next = None;
        if let Some(intent) = self.member.as_ref().map(Member::intent) {
            self.announce(&intent);
        }
    }

    /// Returns whether the multicast groups of this node's containers have changed.
    pub(super) async fn follow_groups(&mut self) -> bool {
        let intent = self.member.as_ref().map(Member::intent).unwrap_or_default();
        self.groups.follow(&intent, self.attachments.present()).await
    }

    /// Takes note of the addresses that the gateway has opened for names.
    fn follow_names(&mut self) {
        if self.names.read_progress() {
            self.reconciler.judge_again();
        }
        if self.member.is_none() {
            self.names.forget();
        }
    }

    /// Runs one pass of the reconciler, and announces this node's facts.
    async fn pass(&mut self) {
        self.find_underlay().await;
        self.follow_groups().await;
        if let Some(member) = &self.member {
            let endpoints = self.attachments.present().values().map(|attachment| &attachment.endpoint);
            let displaced = membership::displaced(member.node(), &member.intent(), endpoints);
            self.attachments.evict(&displaced);
            self.attachments.choose_primaries(member.node(), &member.intent());
        }
        self.follow_holds();
        self.follow_quarantine();
        self.save_quarantine();
        self.follow_names();
        if let Some(member) = &self.member {
            let intent = self.names.admit(member.node(), member.intent(), self.attachments.present());
            let snapshot = member.snapshot();
            let now = clock::since_epoch();
            self.last_input = Some((Arc::clone(&intent), Arc::clone(&snapshot.view), snapshot.settled));
            self.unused_grants.forget_released(&intent);
            let peers = self.peers(member.node(), &snapshot.view);
            // An endpoint remembers for ten minutes that a packet was too big. So the data path must not use an old MTU when
            // the endpoints get a larger one.
            self.monitor.set_mtus(&peers);
            let reachability = self.monitor.report();
            // Programs on former maps record the replies where this agent does not read them.
            let was_deaf = self.reconciler.data_path().needs_handover();
            let mut liveness = if was_deaf { BTreeMap::new() } else { reachability.liveness.clone() };
            // Gossip waits for the verdicts on the nodes that are about to be asked.
            for node in peers.keys().chain(intent.nodes.keys().filter(|_| !snapshot.settled)) {
                liveness.entry(*node).or_default();
            }
            member.gossip().set_liveness(liveness);
            let host = if intent.floating.is_empty() {
                Ok(Surroundings::default())
            } else {
                self.reconciler.surroundings(&intent).await
            };
            // Removed nodes may be most of the witnesses that they know, and would fight the cluster for its addresses. If the
            // kernel cannot be read, the reconciler says so.
            if member.is_removed() {
                self.addresses.clear();
            } else if let Ok(host) = host {
                let is_drained = self.addresses.follow_drain(member.node(), &intent);
                self.addresses.decide(&ElectionInput {
                    me: member.node(),
                    config: &self.config,
                    intent: &intent,
                    view: &snapshot.view,
                    is_settled: snapshot.settled,
                    liveness: &reachability.liveness,
                    is_serving: self.is_serving,
                    shuts_down: self.shuts_down,
                    is_drained,
                    host,
                    underlay: self.underlay.as_ref(),
                    attachments: self.attachments.present(),
                });
            }
            let input = ReconcileInput {
                me: member.node(),
                intent: &intent,
                view: &snapshot.view,
                complete: snapshot.settled,
                attachments: self.attachments.present(),
                shown: &self.shown,
                underlay: self.underlay.as_ref(),
                reachability: &reachability,
                tunnel_secret: keys::for_tunnel(&self.store, &intent, member.node()),
                floating: self.addresses.desired(),
                memberships: &self.groups.memberships,
                is_booting: self.is_booting,
                now,
            };
            let started = Instant::now();
            let was_serving = self.is_serving;
            if self.reconciler.run(&input).await {
                self.encryption = intent.encryption();
                member.applied(intent.version);
                self.is_serving |=
                    reachability.unknown.is_empty() && reachability.liveness.len() == peers.len();
            }
            if self.reconciler.has_policies() {
                self.enforced = Some(Arc::clone(&intent));
            }
            self.addresses.act();
            let election = if self.is_serving == was_serving || intent.floating.is_empty() {
                self.addresses.next_step().map(|delay| started.elapsed() + delay)
            } else {
                Some(Duration::ZERO)
            };
            let grace = intent.next_grace_end(now).map(|end| end - now);
            let trial = self.reconciler.tries_shortcut().then(|| started.elapsed() + TRIAL);
            let hold =
                self.holds.next_end().map(|end| started.elapsed() + end.saturating_sub(clock::since_boot()));
            let delays = [grace, intent.encryption().step.map(|_| TUNNEL_INTERVAL), trial, election, hold];
            self.next_pass = delays.into_iter().flatten().min().and_then(|delay| started.checked_add(delay));
            self.is_booting &= self.underlay.is_none();
            if was_deaf && !self.reconciler.data_path().needs_handover() {
                self.monitor.set_peers(None, &BTreeMap::new());
            }
            self.monitor.set_peers(self.underlay.as_ref(), &peers);
            self.monitor.measure(&preference::nodes_to_measure(&intent, &snapshot.view), &peers);
            self.reclaim(&intent);
            self.announce(&intent);
        }
    }

    /// Finds the device that has this node's address. A missing device is logged once, because after a boot the
    /// agent may start before the address exists.
    async fn find_underlay(&mut self) {
        let Some(member) = &self.member else { return };
        let snapshot = member.snapshot();
        let vteps = snapshot.view.nodes().chain(snapshot.view.departed()).map(|(_, fact)| fact.vtep);
        // The programs must stay on the devices that lead to nodes whose facts have yet to come.
        let intent = member.intent();
        let awaited = intent.nodes.values().filter(|_| !snapshot.settled).map(|node| node.addr);
        let mut vteps: BTreeSet<_> = vteps.chain(awaited).filter(|vtep| *vtep != member.addr()).collect();
        // Only the tunnel leads to these.
        vteps.retain(|vtep| !Nat::is_granted(*vtep) || intent.encryption().is_off());
        let underlay = if intent.nodes.get(&member.node()).is_some_and(|own| own.nat().is_some()) {
            let manager = intent.managers().next().map(|manager| manager.addr);
            self.reconciler.underlay_behind_nat(member.addr(), manager, vteps).await
        } else {
            self.reconciler.underlay(member.listen_addr(), member.addr(), vteps).await
        };
        let underlay = underlay.map(|underlay| underlay.with_tunnel(intent.encryption().stage));
        let (underlay, error) = match member.check_underlay(underlay) {
            Ok(underlay) => (Some(underlay), None),
            Err(error) => (None, Some(format!("{error:#}"))),
        };
        if error != self.underlay_error {
            match &error {
                Some(error) => warn!(%error, "waiting for the underlay device"),
                None => info!(addr = %member.listen_addr(), "the underlay device is available"),
            }
        }
        self.underlay = underlay;
        self.underlay_error = error;
    }

    fn peers(&self, me: NodeId, view: &View) -> BTreeMap<NodeId, Peer> {
        let own = self.underlay.as_ref();
        let mut peers = own.map(|own| view.peers_to_check(me, own.advertised, own.mtu)).unwrap_or_default();
        for holder in self.addresses.watched() {
            peers.entry(holder).and_modify(|peer| peer.is_watched = !peer.hearsay.has_departed);
        }
        peers
    }

    /// Follows the current intent and facts if these differ from those of the last pass in endpoints and observations at most, and
    /// returns whether it has. The snapshot also contains gossip's counters, which need no pass at all.
    pub(super) fn follow_without_whole_pass(&mut self) -> bool {
        let Some(member) = &self.member else {
            return false;
        };
        let Some((intent, view, settled)) = &mut self.last_input else {
            return false;
        };
        let me = member.node();
        let snapshot = member.snapshot();
        if !Arc::ptr_eq(intent, &member.intent()) || *settled != snapshot.settled {
            return false;
        }
        if Arc::ptr_eq(view, &snapshot.view) {
            return true;
        }
        let Some(nodes) = scope::only_endpoints(me, view, &snapshot.view) else { return false };
        let missed = snapshot.view.changed_misses(view);
        if self.addresses.depend_on(me, &missed) {
            return false;
        }
        let changed = snapshot.view.only(&nodes);
        let none = SharedMap::default();
        let is_replaced = |it: &Attachment| attach::is_replaced(&it.endpoint, me, intent, &changed, &none);
        let input = ReconcileInput {
            me,
            intent,
            view: &snapshot.view,
            complete: *settled,
            attachments: self.attachments.present(),
            shown: &self.shown,
            underlay: self.underlay.as_ref(),
            reachability: &self.monitor.report(),
            // A short pass leaves the tunnel alone.
            tunnel_secret: None,
            floating: self.addresses.desired(),
            memberships: &self.groups.memberships,
            is_booting: self.is_booting,
            now: clock::since_epoch(),
        };
        if self.attachments.missing().values().any(is_replaced)
            || !self.reconciler.follow_endpoints(&input, &nodes)
        {
            return false;
        }
        *view = Arc::clone(&snapshot.view);
        if !missed.is_empty() {
            self.monitor.set_peers(self.underlay.as_ref(), &self.peers(me, &snapshot.view));
            self.announce_again();
        }
        // The state itself is the same, but its readers also wait for new facts.
        self.state.send_modify(|_| {});
        true
    }

    /// Announces this node's facts to the other nodes: the node itself, and its endpoints in networks that exist.
    fn announce(&mut self, intent: &Intent) {
        let Some(member) = &self.member else { return };
        let Some(underlay) = &self.underlay else { return };
        let endpoints = self.announcements.endpoints.update(&self.shown.endpoints, intent);
        let private = self.reconciler.private_addresses(underlay).into_iter().map(|net| net.addr());
        let mut fact = NodeFact {
            shuts_down: self.shuts_down,
            private: private.filter(|address| *address != underlay.advertised).take(MAX_PRIVATE).collect(),
            ejected: self.verdicts.ejected.clone(),
            troubles: self.verdicts.troubles.clone(),
            advertisements: self.addresses.advertisements(),
            report: self.examined.history.announced(),
            groups: self.groups.memberships.announced(),
            spares: SpareFacts {
                asks_for_cover: self.cover_until.is_some_and(|end| Instant::now() < end),
                ..self.spares.clone()
            },
            ..node_fact(underlay)
        };
        self.monitor.add_observations(&mut fact);
        let now = clock::since_boot();
        self.announcements.suppression.apply(
            member.node(),
            &Reporters::new(&member.snapshot().view),
            &mut fact,
            now,
        );
        self.announcements.next =
            self.announcements.suppression.next(now).map(|delay| Instant::now() + delay);
        member.gossip().announce(fact, endpoints);
    }

    pub(super) fn publish(&self) {
        let drops = self.reconciler.data_path().drops().unwrap_or_default();
        let state = AgentState {
            member: self.member.as_ref().map(Member::handle),
            attachments: Arc::clone(self.attachments.present()),
            missing: Arc::clone(self.attachments.missing()),
            shown: Arc::clone(&self.shown.endpoints),
            holds: self.holds.clone(),
            quarantine: Arc::clone(&self.quarantine),
            local: LocalState {
                interfaces: self.reconciler.known_interfaces(),
                underlay: self.underlay.clone(),
                underlay_error: self.underlay_error.clone(),
                failures: self.reconciler.failures(),
                firewall: self.reconciler.firewall_problems(),
                host_access: self.reconciler.host_access().cloned(),
                mesh: self.reconciler.mesh().clone(),
                encryption: self.encryption,
                tunnel: self.reconciler.tunnel().cloned(),
                reachability: self.monitor.report(),
                drops,
                evicted: self.attachments.evicted().to_vec(),
                is_serving: self.is_serving,
                shuts_down: self.shuts_down,
                is_docker_down: self.spares.is_docker_down,
                examined: Arc::clone(&self.examined),
                in_too_many_groups: self.groups.memberships.with_too_many(),
                enforced: self.enforced.clone(),
                guarded: Arc::clone(self.reconciler.guarded()),
                address_moves: self.addresses.moves(),
            },
        };
        self.state.send_replace(Arc::new(state));
    }
}
