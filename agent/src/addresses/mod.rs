//! Takes this node's part in the elections for floating addresses, and announces those that it has won.
//!
//! | module | does |
//! |---|---|
//! | `ip_state` | takes one address through its tests and its election |
//! | `routes`, `neighbours` | test the default routes, and which other nodes are on an address's LAN |
//! | `lan_task`, `hook` | do what an election asks for: probes and announcements on the LAN, and calls of the user's hook |
//! | `inspection` | looks on the nodes' LANs whether a new address can be had |
//! | `moving` | moves an address for a user |

mod hook;
pub(crate) mod inspection;
mod ip_state;
mod lan_task;
pub(crate) mod moving;
mod neighbours;
mod routes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Announcement, Availability, FloatingAddress, NodeId};
use overlay_core::addresses::key;
use overlay_core::cluster::facts::{Advertisement, Claim};
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::reconcile::floating::DesiredFloating;
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::clock;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::warn;

pub(crate) use self::ip_state::ElectionInput;
use self::ip_state::FloatingIpState;
use self::routes::RouteWatch;
use crate::node::address_moves::AddressMoves;

/// The elections of this node.
pub(crate) struct Addresses {
    store: Store,
    /// The claims as they are stored.
    stored: Vec<(IpAddr, Claim)>,
    ip_state: BTreeMap<IpAddr, FloatingIpState>,
    routes: RouteWatch,
    moves: AddressMoves,
    /// Until when this node counts as drained, although the intent does not say so yet.
    hands_over_until: Option<Instant>,
    desired: DesiredFloating,
    news: Arc<Notify>,
}

impl Addresses {
    /// Continues with the claims that an earlier run has known.
    pub(crate) fn new(store: Store) -> Self {
        let stored = store.get(Key::Claims).ok().flatten().unwrap_or_default();
        let news = Arc::<Notify>::default();
        Self {
            store,
            stored,
            ip_state: BTreeMap::new(),
            routes: RouteWatch::new(Arc::clone(&news)),
            moves: AddressMoves::new(Arc::clone(&news)),
            hands_over_until: None,
            desired: DesiredFloating::default(),
            news,
        }
    }

    /// Leaves all addresses to other nodes ahead of a drain. That ends at this time if no drain follows.
    pub(crate) const fn hand_over(&mut self, until: Instant) {
        self.hands_over_until = Some(until);
    }

    /// Returns whether this node is drained, or about to be.
    pub(crate) fn follow_drain(&mut self, me: NodeId, intent: &Intent) -> bool {
        let is_drained = intent.nodes.get(&me).is_some_and(|it| it.availability == Availability::Drain);
        self.hands_over_until.take_if(|end| is_drained || *end <= Instant::now());
        is_drained || self.hands_over_until.is_some()
    }

    /// Takes a step in each election. The reconciler must then write [`Addresses::desired`], before [`Addresses::act`].
    pub(crate) fn decide(&mut self, input: &ElectionInput<'_>) {
        let routes = self.routes.routes();
        let moves = self.moves.take();
        let mut former = std::mem::take(&mut self.ip_state);
        self.desired = DesiredFloating::default();
        for address in input.intent.floating.values() {
            let is_same = |it: &FloatingIpState| {
                it.address.ips == address.ips && it.address.announce == address.announce
            };
            let same = if former.get(&key(address)).is_some_and(is_same) {
                former.remove(&key(address))
            } else {
                None
            };
            let mut ip_state = same.unwrap_or_else(|| self.begin(address, &former, input));
            ip_state.address.clone_from(address);
            ip_state.step(input, &routes, moves.get(&address.name).copied());
            ip_state.add_to(&mut self.desired, input);
            self.ip_state.insert(key(address), ip_state);
        }
        if self.ip_state.is_empty() && !former.is_empty() {
            self.routes = RouteWatch::new(Arc::clone(&self.news));
        }
    }

    /// Creates the state of an address. Its claim survives a user's change and a restart of the agent.
    fn begin(
        &self,
        address: &FloatingAddress,
        former: &BTreeMap<IpAddr, FloatingIpState>,
        input: &ElectionInput<'_>,
    ) -> FloatingIpState {
        let changed =
            former.get(&key(address)).or_else(|| former.values().find(|it| it.address.name == address.name));
        if let Some(changed) = changed {
            return FloatingIpState::resume(address, changed.election.claim(), input, &self.news);
        }
        let claim = self.stored.iter().find(|(ip, _)| *ip == key(address)).map(|(_, claim)| *claim);
        let mut ip_state = FloatingIpState::resume(address, claim, input, &self.news);
        if address.announce == Announcement::Hook && ip_state.election.is_holder(input.me) {
            ip_state.election.presume_routed();
        }
        ip_state
    }

    /// Returns the desired kernel state for all floating IPs.
    pub(crate) const fn desired(&self) -> &DesiredFloating {
        &self.desired
    }

    /// Starts to announce what the data path now serves, and stores the claims.
    pub(crate) fn act(&mut self) {
        self.ip_state.values_mut().for_each(FloatingIpState::act);
        if let Some(urgency) = self.ip_state.values().map(FloatingIpState::urgency).max() {
            self.routes.keep_running(urgency);
        }
        let claims =
            Vec::from_iter(self.ip_state.iter().filter_map(|(ip, it)| Some((*ip, it.election.claim()?))));
        if claims != self.stored {
            let store = self.store.clone();
            let saved = claims.clone();
            tokio::task::spawn_blocking(move || {
                if let Err(error) = store.put(Key::Claims, &saved) {
                    warn!(%error, "cannot store who has the floating IPs");
                }
            });
            self.stored = claims;
        }
    }

    /// Gives all addresses up, because the node is in no cluster.
    pub(crate) fn clear(&mut self) {
        self.stored.clear();
        self.ip_state.clear();
        self.routes = RouteWatch::new(Arc::clone(&self.news));
        self.desired = DesiredFloating::default();
    }

    /// Returns this node's advertisement for each address.
    pub(crate) fn advertisements(&self) -> BTreeMap<IpAddr, Advertisement> {
        self.ip_state.iter().filter_map(|(ip, it)| Some((*ip, it.advertisement.clone()?))).collect()
    }

    /// Returns the inbox for the moves that users request.
    pub(crate) fn moves(&self) -> AddressMoves {
        self.moves.clone()
    }

    /// The holders whose failure this node has to confirm.
    pub(crate) fn watched(&self) -> impl Iterator<Item = NodeId> {
        self.ip_state.values().filter(|it| it.is_witness).filter_map(|it| Some(it.election.claim()?.holder))
    }

    /// Whether an election depends on who misses these nodes.
    pub(crate) fn depend_on(&self, me: NodeId, missed: &BTreeSet<NodeId>) -> bool {
        let is_held_there =
            |it: &FloatingIpState| it.election.claim().is_some_and(|claim| missed.contains(&claim.holder));
        self.ip_state.values().any(|it| missed.contains(&me) || is_held_there(it))
    }

    /// The time until a step is due without an event.
    pub(crate) fn next_step(&self) -> Option<Duration> {
        self.ip_state
            .values()
            .filter_map(FloatingIpState::next_step)
            .min()
            .map(|due| due.saturating_sub(clock::since_boot()))
    }

    /// Waits until a background task has a new result, or a user asks for a move.
    pub(crate) async fn changed(&self) {
        self.news.notified().await;
    }
}
