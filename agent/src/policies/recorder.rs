//! Reads the connections that the data path has counted, gives their ends the names that a rule would use, and stores the totals.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use overlay_api::model::{Attachment, Direction, NetworkId, NodeId, Peer};
use overlay_api::{Event, Verdict};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::reconcile::desired::{GuardedContainer, container_id};
use overlay_core::diagnosis::denial;
use overlay_core::policies::{Identity, OtherEnd, Talk, TalkLedger, TalkReport};
use overlayd_cluster::store::{Key, Store};
use overlayd_kernel::bpf::{NamedAddresses, Opening, OpeningPeer, Openings};
use overlayd_kernel::clock;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::warn;

use crate::datapath::events::Events;
use crate::node::state::AgentState;

const INTERVAL: Duration = Duration::from_secs(1);
/// How long after a change the ends of connections are still looked for in the state before it, and in how many states at most.
const MEMORY: Duration = Duration::from_secs(3);
const MAX_MOMENTS: usize = 64;
/// How long a new kind of connection may wait to be stored, and how long new counts may.
const SAVE_NEWS: Duration = Duration::from_secs(2);
const SAVE_COUNTS: Duration = Duration::from_secs(300);
/// How often old records and names are forgotten.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Who has talked to whom, of the containers that policies select. The recorder fills and stores it, the gateway adds the
/// lookups of names, and managers read it.
pub(crate) type Ledger = Arc<Mutex<TalkLedger>>;

/// The task that records.
pub(crate) struct Recorder {
    ledger: Ledger,
    /// Gets the connections that a policy in audit mode would deny.
    events: Arc<Events>,
    openings: Openings,
    named: Arc<NamedAddresses>,
    store: Store,
    /// The latest come first. A container may have gone by the time its connections are read.
    moments: VecDeque<Moment>,
    swept: Instant,
    saved: Instant,
}

/// The containers of the cluster at one moment.
struct Moment {
    me: NodeId,
    state: Arc<AgentState>,
    intent: Arc<Intent>,
    view: Arc<View>,
    /// When the next one began.
    ended: Option<Instant>,
}

impl Recorder {
    /// Continues with the records of an earlier run.
    pub(crate) fn new(
        ledger: Ledger,
        events: Arc<Events>,
        openings: Openings,
        named: Arc<NamedAddresses>,
        store: Store,
    ) -> Self {
        match store.get::<TalkReport>(Key::Talks) {
            Ok(stored) => *ledger.lock() = stored.unwrap_or_default().into(),
            Err(error) => warn!(%error, "the recorded connections of containers are lost"),
        }
        let now = Instant::now();
        Self { ledger, events, openings, named, store, moments: VecDeque::new(), swept: now, saved: now }
    }

    /// Records until `stop` completes.
    pub(crate) async fn run(
        mut self,
        mut states: watch::Receiver<Arc<AgentState>>,
        stop: impl Future<Output = ()>,
    ) {
        let (mut tick, mut stop) = (interval(INTERVAL), std::pin::pin!(stop));
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The first state lacks the result of a pass.
        states.mark_unchanged();
        loop {
            let is_last = tokio::select! {
                Ok(()) = states.changed() => {
                    let state = Arc::clone(&states.borrow());
                    self.remember(state);
                    continue;
                }
                _ = tick.tick() => false,
                () = &mut stop => true,
            };
            if let Err(error) = self.step(is_last) {
                warn!(error = format!("{error:#}"), "cannot record the connections of containers");
            }
            if is_last {
                return;
            }
        }
    }

    fn remember(&mut self, state: Arc<AgentState>) {
        let Some(member) = &state.member else {
            self.moments.clear();
            return self.ledger.lock().follow(&Intent::default(), std::iter::empty(), 0);
        };
        // Until then, the ends on other nodes are unknown. The data path goes on counting.
        let Some(snapshot) = Some(member.snapshot()).filter(|it| it.settled) else { return };
        let now = Moment {
            me: member.node,
            intent: member.intent(),
            view: Arc::clone(&snapshot.view),
            ended: None,
            state,
        };
        let has_changed = self.moments.front_mut().is_none_or(|before| {
            before.ended = Some(Instant::now());
            !Arc::ptr_eq(&before.intent, &now.intent)
                || !Arc::ptr_eq(&before.state.local.guarded, &now.state.local.guarded)
        });
        if has_changed {
            self.follow(&now);
        }
        // Without guards, nothing is counted that an earlier state would explain.
        self.moments.retain(|it| !it.state.local.guarded.containers.is_empty());
        self.moments.truncate(MAX_MOMENTS);
        self.moments.push_front(now);
    }

    fn follow(&self, now: &Moment) {
        let running = now.state.local.guarded.containers.iter().map(|container| container.identity.clone());
        self.ledger.lock().follow(&now.intent, running, clock::unix_seconds());
    }

    fn step(&mut self, is_last: bool) -> Result<()> {
        if self.moments.iter().any(|it| !it.state.local.guarded.containers.is_empty()) {
            let (openings, lost) = self.openings.take()?;
            self.ledger.lock().add_lost(lost);
            block_in_place(|| openings.iter().for_each(|opening| self.record(opening)));
        }
        self.moments.retain(|it| it.ended.is_none_or(|ended| ended.elapsed() < MEMORY));
        if let Some(now) = self.moments.front().filter(|_| self.swept.elapsed() > SWEEP_INTERVAL) {
            self.swept = Instant::now();
            self.follow(now);
            let is_kept = |id| now.state.attachments.values().any(|it| container_id(&it.netns) == id);
            block_in_place(|| self.named.sweep(is_kept));
        }
        let waited = self.saved.elapsed();
        let unsaved =
            self.ledger.lock().take_changed(is_last || waited > SAVE_NEWS, is_last || waited > SAVE_COUNTS);
        if let Some(report) = unsaved {
            self.saved = Instant::now();
            block_in_place(|| self.store.put(Key::Talks, &report))?;
        }
        Ok(())
    }

    fn record(&self, opening: &Opening) {
        if self.try_to_record(opening).is_none() {
            self.ledger.lock().add_lost(opening.count);
        }
    }

    fn try_to_record(&self, opening: &Opening) -> Option<()> {
        let Opening { device, direction, peer, ports, verdict, count } = *opening;
        let Moment { intent, state, me, .. } = self.moments.front()?;
        let (container, attachment) = self.moments.iter().find_map(|moment| moment.container(device))?;
        let (owner, names);
        let others = match peer {
            OpeningPeer::Endpoint(address) => {
                owner = self.moments.iter().find_map(|it| it.owner(attachment.endpoint.network, address))?;
                vec![match &owner {
                    Owner::Host => OtherEnd::Host(Some(address)),
                    Owner::Container(identity) => OtherEnd::Endpoint(identity, address),
                }]
            }
            OpeningPeer::Host(address) => vec![OtherEnd::Host(address)],
            OpeningPeer::Outside(address) => {
                names = address.and_then(|it| self.named.names(container.id(), it)).filter(|it| it.opens);
                // Nothing tells which of the names of an address the container has meant.
                let named =
                    names.iter().flat_map(|it| &it.names).map(|name| OtherEnd::Outside(address, Some(name)));
                named.chain(names.is_none().then_some(OtherEnd::Outside(address, None))).collect()
            }
        };
        for other in others {
            let bridge = match other {
                OtherEnd::Outside(Some(address), None) if direction == Direction::Out => {
                    state.local.guarded.bridge_subnets.iter().find(|subnet| subnet.contains(&address))
                }
                _ => None,
            };
            let peer =
                bridge.map_or_else(|| other.as_peer(), |subnet| Peer::Subnet(*subnet, Default::default()));
            let talk = Talk { direction, peer, ports: Some(ports) };
            if verdict == Verdict::Audited && count > 0 {
                let event = denial::audit_event(
                    clock::unix_ms(),
                    intent,
                    &container.identity,
                    &attachment.endpoint,
                    &talk,
                );
                self.events.publish(vec![Event {
                    hostname: Some(intent.hostname(*me)),
                    count: Some(count),
                    ..event
                }]);
            }
            self.ledger.lock().add(
                intent,
                container.identity.clone(),
                talk,
                (verdict, count),
                clock::unix_seconds(),
            );
        }
        Some(())
    }
}

/// Who has an address of a network.
enum Owner {
    Host,
    Container(Identity),
}

impl Moment {
    /// The container with this device, and the device's endpoint. For a device on a bridge, that is any of its endpoints.
    fn container(&self, device: u32) -> Option<(&GuardedContainer, &Attachment)> {
        self.state.local.guarded.containers.iter().find_map(|it| {
            let is_on_bridge = it.bridges.iter().any(|port| port.ifindex == device);
            Some((it, it.endpoints.get(&device).or(it.endpoints.values().next().filter(|_| is_on_bridge))?))
        })
    }

    /// Finds out whose an address is.
    fn owner(&self, network: NetworkId, address: IpAddr) -> Option<Owner> {
        let (own, mut all) =
            (&self.state.attachments, self.view.endpoints_with(self.me, &self.state.attachments));
        let multicast = &self.intent.networks.typed(self.intent.networks.get(&network)?.id).multicast;
        let found = all.find(|(_, it)| {
            let further = multicast.iter().flat_map(|multicast| multicast.further_addresses(it));
            it.network == network && it.addresses().chain(further).any(|own| own == address)
        })?;
        if found.1.is_of_host() {
            return Some(Owner::Host);
        }
        let identity = Identity::of_container(found, (self.me, own), &self.intent, &self.view);
        Some(Owner::Container(identity.through(found.1, &self.intent)))
    }
}
