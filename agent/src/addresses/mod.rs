//! Takes this node's part in the elections for floating addresses, and announces those that it has won.
//!
//! | module | does |
//! |---|---|
//! | `duty` | does in the background what an election asks for: probes, announcements, the user's hook |
//! | `inspection` | looks on the nodes' LANs whether a new address can be had |

mod duty;
pub(crate) mod inspection;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Announcement, Availability, FloatingAddress, NodeId};
use overlay_core::addresses::{Circle, Election, ExitId, Situation, is_candidate, key};
use overlay_core::cluster::facts::{Claim, Obstacle, Stance, View};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::reachability::Liveness;
use overlay_core::config::Config;
use overlay_core::datapath::reconcile::floating::{
    DesiredFloating, ExitEntry, FloatingEntry, solicited_node_group,
};
use overlay_core::datapath::reconcile::links::Underlay;
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::clock;
use tokio::sync::Notify;
use tracing::{info, warn};

use self::duty::{Duty, Worker};
use crate::datapath::reconciler::Surroundings;
use crate::node::attachments::Endpoints;

/// The elections of this node.
pub(crate) struct Addresses {
    store: Store,
    /// The claims as they are stored.
    stored: Vec<(IpAddr, Claim)>,
    tended: BTreeMap<IpAddr, Tended>,
    desired: DesiredFloating,
    news: Arc<Notify>,
}

/// One address.
struct Tended {
    address: FloatingAddress,
    election: Election,
    stance: Option<Stance>,
    is_witness: bool,
    duty: Duty,
    worker: Worker,
}

/// What the elections depend on.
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
    pub(crate) host: Surroundings,
    pub(crate) underlay: Option<&'a Underlay>,
    pub(crate) attachments: &'a Endpoints,
}

impl Addresses {
    /// Continues with the claims that an earlier run has known.
    pub(crate) fn new(store: Store) -> Self {
        let stored = store.get(Key::Claims).ok().flatten().unwrap_or_default();
        Self {
            store,
            stored,
            tended: BTreeMap::new(),
            desired: DesiredFloating::default(),
            news: Arc::default(),
        }
    }

    /// Takes a step in each election. The reconciler must then write [`Addresses::desired`], before [`Addresses::act`].
    pub(crate) fn decide(&mut self, input: &ElectionInput<'_>) {
        let is_same = |one: &FloatingAddress, other: &FloatingAddress| {
            (&one.ips, one.announce) == (&other.ips, other.announce)
        };
        self.tended
            .retain(|_, it| input.intent.floating.values().any(|address| is_same(address, &it.address)));
        self.desired = DesiredFloating::default();
        for address in input.intent.floating.values() {
            let tended = self.tended.entry(key(address)).or_insert_with(|| {
                let claim = self.stored.iter().find(|(ip, _)| *ip == key(address)).map(|(_, claim)| *claim);
                Tended::resume(address, claim, input, &self.news)
            });
            tended.address.clone_from(address);
            tended.step(input);
            tended.add_to(&mut self.desired, input);
        }
    }

    /// What the kernel should have.
    pub(crate) const fn desired(&self) -> &DesiredFloating {
        &self.desired
    }

    /// Starts to announce what the data path now serves, and stores the claims.
    pub(crate) fn act(&mut self) {
        self.tended.values_mut().for_each(|it| it.worker.assign(&it.duty));
        let claims =
            Vec::from_iter(self.tended.iter().filter_map(|(ip, it)| Some((*ip, it.election.claim()?))));
        if claims != self.stored {
            let (store, saved) = (self.store.clone(), claims.clone());
            tokio::task::spawn_blocking(move || {
                if let Err(error) = store.put(Key::Claims, &saved) {
                    warn!(%error, "cannot store who has the floating addresses");
                }
            });
            self.stored = claims;
        }
    }

    /// Gives all addresses up, because the node is in no cluster.
    pub(crate) fn clear(&mut self) {
        (self.stored, self.tended, self.desired) = Default::default();
    }

    /// What this node tells the others.
    pub(crate) fn stances(&self) -> BTreeMap<IpAddr, Stance> {
        self.tended.iter().filter_map(|(ip, it)| Some((*ip, it.stance?))).collect()
    }

    /// The holders whose failure this node has to confirm.
    pub(crate) fn watched(&self) -> impl Iterator<Item = NodeId> {
        self.tended.values().filter(|it| it.is_witness).filter_map(|it| Some(it.election.claim()?.holder))
    }

    /// The time until a step is due without an event.
    pub(crate) fn next_step(&self) -> Option<Duration> {
        self.tended
            .values()
            .filter_map(|it| it.election.next_step())
            .min()
            .map(|due| due.saturating_sub(clock::since_boot()))
    }

    /// Waits until the background has found something out.
    pub(crate) async fn changed(&self) {
        self.news.notified().await;
    }
}

impl Tended {
    /// After a boot, the data path has no entry, and so the node announces nothing yet.
    fn resume(
        address: &FloatingAddress,
        claim: Option<Claim>,
        input: &ElectionInput<'_>,
        news: &Arc<Notify>,
    ) -> Self {
        let announces = input.host.entries.get(&key(address)).is_some_and(|entry| match address.announce {
            Announcement::Arp => entry.answers_on.is_some(),
            _ => input.host.for_bgp.contains(&key(address)),
        });
        let (election, worker) = (Election::resume(claim, announces), Worker::new(Arc::clone(news)));
        Self { address: address.clone(), election, stance: None, is_witness: false, duty: Duty::None, worker }
    }

    fn step(&mut self, input: &ElectionInput<'_>) {
        let ElectionInput { me, intent, host, .. } = input;
        let (circle, findings) =
            (Circle::of(&self.address, *me, intent, input.view, input.liveness), self.worker.findings());
        let (is_exit_here, is_exit) = self.is_exit_by_bgp(input);
        let obstacle = self.obstacle(&circle, input, is_exit).or(findings.obstacle);
        let before = (self.election.claim(), self.election.announces());
        self.election.step(&Situation {
            me: *me,
            circle: &circle,
            announce: self.address.announce,
            is_exit,
            obstacle,
            is_settled: input.is_settled,
            is_free_on_lan: findings.is_free,
            is_silenced: self
                .address
                .ips
                .iter()
                .any(|ip| host.entries.get(ip).is_some_and(|entry| entry.rival.is_some())),
            patience: Duration::from_secs(input.config.restart_hold.into()),
            now: (clock::since_boot(), clock::unix_seconds()),
        });
        let (claim, announces) = (self.election.claim(), self.election.announces());
        if (claim, announces) != before {
            let (holder, reason) = claim.map(|it| (intent.hostname(it.holder), it.reason.as_str())).unzip();
            info!(address = %self.address.name, holder, reason, announces, "a floating address has changed");
        }
        self.is_witness = circle.is_witness(*me);
        let is_holder = claim.is_some_and(|claim| claim.holder == *me);
        if !is_holder {
            self.worker.forget_rival();
        }
        let stance = Stance {
            obstacle,
            claim: claim.filter(|_| self.is_witness || is_holder),
            announces: announces && (self.address.announce != Announcement::Hook || findings.is_routed_here),
            rival: findings.rival.filter(|_| is_holder),
            is_exit: is_exit_here,
        };
        // A holder whose agent has just started would seem to hand over.
        let is_informed = input.is_settled || !is_holder;
        self.stance = Some(stance).filter(|_| {
            is_informed && (self.is_witness || is_holder || is_exit_here || circle.is_candidate(*me))
        });

        let lans =
            Vec::from_iter(self.address.ips.iter().filter_map(|ip| Some((*ip, host.lans.get(ip)?.device))));
        let term = claim.map_or(0, |claim| claim.term);
        self.duty = match (self.address.announce, &input.config.address_hook) {
            (Announcement::Arp, _) if announces => Duty::Announce(lans, term),
            (Announcement::Arp, _) if self.election.needs_probe() => Duty::Probe(lans),
            (Announcement::Hook, Some(program)) if announces => {
                Duty::Hook(program.clone(), self.address.ips.clone(), term)
            }
            _ => Duty::None,
        };
    }

    /// For an address that BGP announces: whether containers of this node leave from it, and whether any do or are meant to.
    fn is_exit_by_bgp(
        &self,
        ElectionInput { intent, view, attachments, .. }: &ElectionInput<'_>,
    ) -> (bool, bool) {
        if self.address.announce != Announcement::Bgp {
            return (false, false);
        }
        let exit = Some(ExitId::of(&self.address));
        let is_here =
            attachments.values().any(|it| ExitId::of_container(&[&it.endpoint], attachments, intent) == exit);
        let mut stances = view.nodes().filter_map(|(_, fact)| fact.stances.get(&key(&self.address)));
        (is_here, is_here || stances.any(|it| it.is_exit) || intent.leaving_from(&self.address).is_some())
    }

    fn obstacle(&self, circle: &Circle, input: &ElectionInput<'_>, is_exit: bool) -> Option<Obstacle> {
        let (ips, host) = (|| self.address.ips.iter(), &input.host);
        let [is_arp, is_hook, is_bgp] =
            [Announcement::Arp, Announcement::Hook, Announcement::Bgp].map(|it| it == self.address.announce);
        let all = [
            (Obstacle::Unmet, !circle.is_candidate(input.me)),
            (Obstacle::HostHasIt, is_arp && ips().any(|ip| host.own.contains(ip))),
            (Obstacle::NoLan, is_arp && !ips().all(|ip| host.lans.contains_key(ip))),
            (Obstacle::NoLink, is_arp && ips().filter_map(|ip| host.lans.get(ip)).any(|lan| !lan.is_up)),
            (Obstacle::NoHook, is_hook && input.config.address_hook.is_none()),
            (Obstacle::NotReady, !input.is_serving),
            (Obstacle::ShuttingDown, input.shuts_down),
            (
                Obstacle::Drained,
                input.intent.nodes.get(&input.me).is_some_and(|it| it.availability == Availability::Drain),
            ),
            (Obstacle::NoBackend, is_bgp && !is_exit && !host.has_backend),
        ];
        all.into_iter().find_map(|(obstacle, holds)| holds.then_some(obstacle))
    }

    fn add_to(
        &self,
        desired: &mut DesiredFloating,
        ElectionInput { intent, host, me, underlay, .. }: &ElectionInput<'_>,
    ) {
        let (announce, announces) = (self.address.announce, self.election.announces());
        let vtep =
            |node| if node == *me { underlay.map(|it| it.vtep) } else { Some(intent.nodes.get(&node)?.addr) };
        let (exit, holder) =
            (ExitId::of(&self.address), self.election.claim().and_then(|claim| vtep(claim.holder)));
        let families = [true, false].map(|v4| self.address.ips.iter().any(|ip| ip.is_ipv4() == v4));
        desired.exits.extend(holder.map(|holder| (exit, ExitEntry { holder, families })));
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
            desired.sources.extend(may_hold.then_some((ip, exit)));
            if let (IpAddr::V6(ip), Some(lan)) = (ip, lan.filter(|_| may_hold)) {
                desired.groups.insert((lan.device, solicited_node_group(ip)));
            }
        }
    }
}
