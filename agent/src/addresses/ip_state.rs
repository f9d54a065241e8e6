//! One floating address on this node: its tests, its election, and what the kernel should have for it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Announcement, FloatingAddress, NodeId};
use overlay_core::addresses::{
    EgressIpId, Election, ElectionContext, ElectionPeers, Eligibility, LanInput, LanTest, LossTest,
    NodeFitness, check_interval, is_candidate, key,
};
use overlay_core::cluster::facts::{Ability, Advertisement, Card, Claim, Ineligibility, View};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::reachability::Liveness;
use overlay_core::cluster::witnesses;
use overlay_core::config::Config;
use overlay_core::datapath::reconcile::floating::{
    DesiredFloating, EgressIpEntry, FloatingEntry, solicited_node_group,
};
use overlay_core::datapath::reconcile::links::Underlay;
use overlay_core::services::host_ports::HostPorts;
use overlayd_kernel::clock;
use tokio::sync::Notify;
use tracing::info;

use super::hook::HookCalls;
use super::lan_task::{LanTask, LanWorker};
use super::neighbours::NeighbourWatch;
use super::routes::{Routes, Urgency};
use crate::datapath::reconciler::Surroundings;
use crate::node::attachments::Endpoints;

/// The input of one step of all elections.
pub(crate) struct ElectionInput<'a> {
    pub(crate) me: NodeId,
    pub(crate) config: &'a Config,
    pub(crate) intent: &'a Intent,
    pub(crate) view: &'a View,
    pub(crate) is_settled: bool,
    pub(crate) liveness: &'a BTreeMap<NodeId, Liveness>,
    /// Whether the data path has all that it needs.
    pub(crate) is_serving: bool,
    pub(crate) shuts_down: bool,
    pub(crate) is_drained: bool,
    pub(crate) host: Surroundings,
    pub(crate) underlay: Option<&'a Underlay>,
    pub(crate) attachments: &'a Endpoints,
}

/// This node's state for one floating IP. Its IP addresses and its way of announcing stay the same.
pub(super) struct FloatingIpState {
    pub(super) address: FloatingAddress,
    pub(super) election: Election,
    pub(super) advertisement: Option<Advertisement>,
    pub(super) is_witness: bool,
    lan_test: LanTest,
    loss_test: LossTest,
    neighbours: NeighbourWatch,
    hook: HookCalls,
    lan_task: LanTask,
    worker: LanWorker,
}

impl FloatingIpState {
    /// Creates the state from a known claim. After a boot, the data path has no entry, so the node announces nothing yet.
    pub(super) fn resume(
        address: &FloatingAddress,
        claim: Option<Claim>,
        input: &ElectionInput<'_>,
        news: &Arc<Notify>,
    ) -> Self {
        let announces = input.host.entries.get(&key(address)).is_some_and(|entry| match address.announce {
            Announcement::Arp => entry.answers_on.is_some(),
            _ => input.host.for_bgp.contains(&key(address)),
        });
        Self {
            address: address.clone(),
            election: Election::resume(claim, announces),
            advertisement: None,
            is_witness: false,
            lan_test: LanTest::default(),
            loss_test: LossTest::default(),
            neighbours: NeighbourWatch::new(Arc::clone(news)),
            hook: HookCalls::new(input.config.address_hook.clone(), address.ips.clone(), Arc::clone(news)),
            lan_task: LanTask::None,
            worker: LanWorker::new(Arc::clone(news)),
        }
    }

    /// Takes a step in the election. A user may have asked to move the address to a node.
    pub(super) fn step(&mut self, input: &ElectionInput<'_>, routes: &Routes, moved_to: Option<NodeId>) {
        let ElectionInput { me, intent, host, .. } = input;
        let now = clock::since_boot();
        for (verb, answer) in self.hook.take_answers() {
            self.election.hook_answered(verb, answer, check_interval(intent), now);
        }
        let peers = ElectionPeers::of(&self.address, *me, intent, input.view, input.liveness);
        let card = self.test_lan(&peers, input, routes);
        let (is_egress_ip_here, is_egress_ip) = self.is_egress_ip_by_bgp(input);
        let mut fitness = self.fitness(&peers, input, routes, is_egress_ip);
        let holder = self.election.claim().map(|claim| claim.holder);
        if self.loss_test.fails(*me, &peers, input.view, holder, now) {
            fitness.ineligibility.get_or_insert(Ineligibility::Lossy);
        }
        let has_conflict = |ip| host.entries.get(ip).is_some_and(|entry| entry.rival.is_some());
        let context = ElectionContext {
            me: *me,
            peers: &peers,
            announce: self.address.announce,
            is_egress_ip,
            fitness: &fitness,
            is_settled: input.is_settled && routes.are_tested(&self.address.ips),
            reaches_most: witnesses::reaches_most(*me, intent, input.liveness),
            is_free_on_lan: self.worker.probe_results().is_free,
            is_silenced: self.address.ips.iter().any(has_conflict),
            moved_to,
            agent_timeout: Duration::from_secs(input.config.restart_hold.into()),
            now,
            unix_time: clock::unix_seconds(),
        };
        let before = (self.election.claim(), self.election.announces());
        self.election.step(&context);
        if (self.election.claim(), self.election.announces()) != before {
            self.log_change(intent);
        }
        self.is_witness = peers.is_witness(*me);
        self.advertise(&context, card, routes, is_egress_ip_here);
        self.lan_task = self.lan_task(host);
    }

    /// Starts what the step has asked for, once the data path has followed it.
    pub(super) fn act(&mut self) {
        self.worker.assign(&self.lan_task);
        for verb in self.election.take_calls() {
            self.hook.start(verb);
        }
    }

    /// When a step is due without an event, as a time since the host's boot.
    pub(super) fn next_step(&self) -> Option<Duration> {
        self.election.next_step().into_iter().chain(self.lan_test.next_step(clock::since_boot())).min()
    }

    pub(super) fn urgency(&self) -> Urgency {
        if self.election.is_uneven() {
            Urgency::Moving
        } else if self.election.announces() {
            Urgency::Announcing
        } else {
            Urgency::Standby
        }
    }

    /// Returns this node's NIC on the LAN, if the address needs one and it has a link.
    fn test_lan(
        &mut self,
        peers: &ElectionPeers<'_>,
        input: &ElectionInput<'_>,
        routes: &Routes,
    ) -> Option<Card> {
        let ip = key(&self.address);
        let lan = input.host.lans.get(&ip).copied();
        let Some(lan) = lan.filter(|lan| lan.is_up && self.address.announce == Announcement::Arp) else {
            self.neighbours.assign(None, &[], 0);
            return None;
        };
        let card = Card { net: lan.net, mac: lan.mac, router: routes.router_on(lan.device, ip) };
        if input.is_settled {
            self.lan_test.step(&LanInput {
                me: input.me,
                peers,
                holder: self.election.claim().map(|claim| claim.holder),
                card,
                answers: &self.neighbours.answers(lan),
                now: clock::since_boot(),
            });
            self.neighbours.assign(Some(lan), self.lan_test.neighbours(), input.intent.nodes.len());
        }
        Some(card)
    }

    /// For an address that BGP announces: whether containers of this node leave from it, and whether any do or are meant to.
    fn is_egress_ip_by_bgp(
        &self,
        ElectionInput { intent, view, attachments, .. }: &ElectionInput<'_>,
    ) -> (bool, bool) {
        if self.address.announce != Announcement::Bgp {
            return (false, false);
        }
        let egress_ip = Some(EgressIpId::of(&self.address));
        let is_here =
            attachments.values().any(|it| EgressIpId::of_container(&[&it.endpoint], intent) == egress_ip);
        let mut all = view.nodes().filter_map(|(_, fact)| fact.advertisements.get(&key(&self.address)));
        (is_here, is_here || all.any(|it| it.is_egress_ip) || intent.leaving_from(&self.address).is_some())
    }

    fn fitness(
        &self,
        peers: &ElectionPeers<'_>,
        input: &ElectionInput<'_>,
        routes: &Routes,
        is_egress_ip: bool,
    ) -> NodeFitness {
        let ips = &self.address.ips;
        let mut abilities = routes.working(ips);
        if let Some(node) = input.intent.nodes.get(&input.me) {
            let endpoints = input.attachments.values().map(|it| &it.endpoint);
            let ports = HostPorts::on(ips, input.intent).served_by(node, endpoints);
            abilities.extend(ports.into_iter().map(Ability::HostPort));
        }
        let eligibility = Eligibility {
            is_candidate: peers.is_candidate(input.me),
            is_holder: self.election.is_holder(input.me),
            host_addresses: &input.host.own,
            has_link: ips.iter().filter_map(|ip| Some((*ip, input.host.lans.get(ip)?.is_up))).collect(),
            has_hook: input.config.address_hook.is_some(),
            is_serving: input.is_serving,
            shuts_down: input.shuts_down,
            is_drained: input.is_drained,
            is_needed: is_egress_ip || input.host.has_backend,
            lan_test: self.lan_test.ineligibility(),
            are_routes_tested: routes.are_tested(ips),
        };
        NodeFitness { ineligibility: eligibility.ineligibility(ips, self.address.announce), abilities }
    }

    fn log_change(&self, intent: &Intent) {
        let claim = self.election.claim();
        let holder = claim.map(|it| intent.hostname(it.holder));
        let reason = claim.map(|it| it.reason.as_str());
        let announces = self.election.announces();
        info!(address = %self.address.name, holder, reason, announces, "a floating IP has changed");
    }

    fn advertise(
        &mut self,
        context: &ElectionContext<'_>,
        card: Option<Card>,
        routes: &Routes,
        is_egress_ip_here: bool,
    ) {
        let is_holder = self.election.is_holder(context.me);
        if !is_holder {
            self.worker.forget_conflict();
        }
        let mut advertisement = self.election.advertisement(context);
        advertisement.rival = self.worker.probe_results().conflicting_mac;
        advertisement.is_egress_ip = is_egress_ip_here;
        if let Some(test) = &mut advertisement.self_test {
            test.lost_routes = routes.lost(&self.address.ips);
            self.lan_test.report(card, test);
        }
        // A holder whose agent has just started would seem to hand over.
        let is_informed = context.is_settled || !is_holder;
        let takes_part =
            self.is_witness || is_holder || is_egress_ip_here || context.peers.is_candidate(context.me);
        self.advertisement = (is_informed && takes_part).then_some(advertisement);
    }

    fn lan_task(&self, host: &Surroundings) -> LanTask {
        let lans = self.address.ips.iter().filter_map(|ip| Some((*ip, host.lans.get(ip)?.device))).collect();
        match self.address.announce {
            Announcement::Arp if self.election.announces() => {
                LanTask::Announce(lans, self.election.claim().map_or(0, |claim| claim.term))
            }
            Announcement::Arp if self.election.needs_probe() => LanTask::Probe(lans),
            _ => LanTask::None,
        }
    }

    pub(super) fn add_to(
        &self,
        desired: &mut DesiredFloating,
        ElectionInput { intent, host, me, underlay, .. }: &ElectionInput<'_>,
    ) {
        let announce = self.address.announce;
        let announces = self.election.announces();
        let vtep =
            |node| if node == *me { underlay.map(|it| it.vtep) } else { Some(intent.nodes.get(&node)?.addr) };
        let egress_ip = EgressIpId::of(&self.address);
        let claim = self.election.claim();
        let holder = claim.and_then(|claim| vtep(claim.holder));
        let families = [true, false].map(|v4| self.address.ips.iter().any(|ip| ip.is_ipv4() == v4));
        let entry =
            holder.zip(claim).map(|(holder, claim)| EgressIpEntry { holder, families, term: claim.term });
        desired.egress_ips.extend(entry.map(|entry| (egress_ip, entry)));
        // Without a holder, replies return through the node at which their clients really arrive.
        let holder = holder.filter(|_| self.election.is_holder(*me) || !self.election.is_in_doubt());
        let may_hold = intent.nodes.get(me).is_some_and(|me| is_candidate(&self.address, me));
        for &ip in &self.address.ips {
            desired.for_bgp.extend((announce == Announcement::Bgp && announces).then_some(ip));
            // The host keeps what it serves on an address of its own.
            if host.own.contains(&ip) {
                continue;
            }
            let lan = host.lans.get(&ip).filter(|_| announce == Announcement::Arp);
            let answers_on = lan.filter(|_| announces).map(|lan| (lan.device, lan.mac));
            desired.entries.insert(ip, FloatingEntry { holder, answers_on, rival: None });
            desired.sources.extend(may_hold.then_some((ip, egress_ip)));
            if let (IpAddr::V6(ip), Some(lan)) = (ip, lan.filter(|_| may_hold)) {
                desired.groups.insert((lan.device, solicited_node_group(ip)));
            }
        }
    }
}
