//! The node's state machine makes all decisions of gossip. An [`Input`] and the current time go in, and [`Output`]s
//! come out. It has no sockets and no clock, so tests can run many nodes in simulated time.
//!
//! These rules say when a node sends what:
//!
//! - **Push**: a node sends a change of its facts to *all* live members at once, not only to those with endpoints in
//!   the same network. So every node has all facts without gaps, and can attach an endpoint to any network immediately.
//! - **Pull**: a node asks an owner for missing changes until it has them. If the owner does not deliver them, the node
//!   starts an exchange with it.
//! - **Advert**: when a member comes up, a node sends it the number of its own last change. The member then pulls what
//!   it lacks.
//! - **Anti-entropy**: every few seconds, a node starts an exchange with a random member.
//! - **Rejoin**: a node keeps trying to contact the nodes that the intent lists, but that are not live members.
//!
//! | file | does |
//! |---|---|
//! | `io` | defines the inputs, the outputs and the reasons for refusing data |
//! | `push_pull` | sends changes, and asks for missing ones |
//! | `anti_entropy` | chooses the peers of exchanges, and decides what is sent in them |
//! | `members` | follows which members are up, and contacts the others |
//! | `verdicts` | decides which verdicts that a member is down are spread, and which are believed |
//! | `presence` | decides whose facts are shown |
//! | `signatures` | signs own facts, and accepts others' facts only with their owner's signature |
//! | `snapshots` | publishes what the node knows |
//! | `refused` | counts and logs refused data |
//!
//! This file defines [`Node`]. Each of the others, except `io`, adds methods to it and imports only this file and `io`.

mod anti_entropy;
mod io;
mod members;
mod presence;
pub(super) mod push_pull;
mod refused;
mod signatures;
mod snapshots;
mod verdicts;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{FactStore, Version};
use overlay_core::cluster::reachability::Liveness;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::io::ReceiveError;
pub(super) use self::io::{Command, Input, Output};
use self::verdicts::Verdicts;
use super::config::GossipPeer;
use super::hearsay::MemberIdentity;
use super::keys::Keys;
use super::membership::{Membership, Received};
use super::seal::{Freshness, Opened, Opener, Sealer};
use super::signing::{FactsSignature, Sha256Digest, Signer};
use super::snapshot::{Counters, Snapshot};
use super::timers::Timers;
use super::wire::Payload;

/// How long a node waits after its facts have changed, in milliseconds. Changes within this time are pushed together.
const COALESCE_MS: Range<u64> = 5..20;
/// How often a node contacts nodes that are not live members, in milliseconds.
const REJOIN_INTERVAL_MS: Range<u64> = 1000..2000;
/// How often a node starts an exchange with a random member, in milliseconds.
pub(super) const SYNC_INTERVAL_MS: Range<u64> = 5000..10_000;
/// When a node is settled at the latest. A node that was not heard of by then is taken for dead. This is more than
/// twice as long as it takes to notice the failure of a known member.
const SETTLED_AFTER: Duration = Duration::from_secs(15);
/// When a node is settled even if a live member has announced nothing. A member that starts on a busy host announces its
/// endpoints only when its data path is loaded.
const SETTLED_DESPITE_SILENCE: Duration = Duration::from_secs(45);
const EXPIRE_INTERVAL: Duration = Duration::from_secs(60);
/// How often a node asks for the same missing changes.
const PULL_INTERVAL: Duration = Duration::from_millis(100);
/// The shortest time between two snapshots.
const MIN_PUBLISH_INTERVAL: Duration = Duration::from_millis(20);

enum Timer {
    /// A timer of the SWIM library.
    Swim(foca::Timer<MemberIdentity>),
    /// Ask a member that another node has declared down, at most so many more times.
    CheckVerdict { verdict: foca::Member<MemberIdentity>, spread: bool, left: u8 },
    /// Contact nodes that are not live members.
    Rejoin,
    /// Push the changes of this node's facts.
    PushChanges,
    /// Send a push once more, to one member or to all.
    RepeatPush { to: Option<NodeId>, payloads: Arc<[Vec<u8>]> },
    /// Ask for missing changes.
    Pull,
    /// Start exchanges until this node is synced.
    FirstSync,
    /// Start an exchange with a random member.
    Sync,
    /// Start an exchange with this member.
    SyncWith(NodeId),
    /// Become settled.
    Settle,
    /// Stop showing the facts of nodes that are down, if their time is over.
    EndHold,
    /// Forget facts that are no longer needed.
    Expire,
    /// Publish a snapshot.
    Publish,
}

/// The signatures of all owners' facts, by owner. Each signature is valid for the facts at this version.
pub(super) type SignatureMap = BTreeMap<NodeId, (Version, FactsSignature)>;

/// The state of one node's gossip.
pub(super) struct Node {
    me: NodeId,
    generation: u64,
    store: FactStore,
    membership: Membership,
    verdicts: Verdicts,
    sealer: Sealer,
    opener: Opener,
    rng: SmallRng,
    timers: Timers<Timer>,
    outputs: Vec<Output>,
    /// The other nodes that the intent lists.
    intent: BTreeMap<NodeId, GossipPeer>,
    signer: Signer,
    /// Whether it signs its datagrams. Otherwise they have the same size, but count as unsigned.
    #[cfg(test)]
    pub(super) signs: bool,
    /// The signatures of the facts in `store`. Exchanges pass them on.
    signatures: SignatureMap,
    /// The digest of all facts of this node.
    own_facts_digest: Sha256Digest,
    /// The owners of refused pushes whose public keys this node did not know.
    unknown_owners: BTreeSet<NodeId>,
    /// The live members, including suspected ones.
    up: BTreeMap<NodeId, MemberIdentity>,
    /// Members that are down, but count as alive until this time.
    held_until: BTreeMap<NodeId, Duration>,
    /// Nodes that are not up and whose facts have just arrived. Their data paths have until this time to answer.
    on_probation: BTreeMap<NodeId, Duration>,
    /// Whether the other nodes' data paths answer.
    liveness: BTreeMap<NodeId, Liveness>,
    /// When the latest datagram of each listed node arrived.
    heard_at: BTreeMap<NodeId, Duration>,
    /// The number of the last change that was pushed.
    pushed_head: u64,
    push_scheduled: bool,
    pull_scheduled: bool,
    /// For each owner with missing changes: the change after which the gap starts, and how often this node has asked
    /// for it.
    pull_attempts: BTreeMap<NodeId, (u64, u32)>,
    /// The peers of the exchanges that this node has started and that are running.
    syncing: BTreeSet<NodeId>,
    sync_after_up_scheduled: bool,
    /// Whether a settled node has sent all facts that this node lacked.
    got_everything: bool,
    /// The peers of successful exchanges that this node started.
    synced_with: BTreeSet<NodeId>,
    /// Whether this node has the facts of all nodes, as far as it can tell. It is published as [`Snapshot::synced`].
    synced: bool,
    /// Whether absent facts mean something by now. It is published as [`Snapshot::settled`].
    settled: bool,
    counters: Counters,
    /// When each reason for refusing data was last logged.
    last_logged: BTreeMap<ReceiveError, Duration>,
    /// Whether members, or facts of owners that are not in `changed_owners`, may have changed since the last snapshot.
    snapshot_outdated: bool,
    /// The live members whose facts have changed since then, and this node if its own have.
    changed_owners: BTreeSet<NodeId>,
    /// The time between two snapshots, unless only the counters change.
    publish_interval: Duration,
    publish_at: Option<Duration>,
    published_at: Option<Duration>,
    /// When the last snapshot was published in which more than the counters had changed.
    news_published_at: Option<Duration>,
    snapshot: Arc<Snapshot>,
}

impl Node {
    /// A node that starts now, at the time zero. Some timers are due at once, so the first call of
    /// [`handle`](Self::handle) returns what to do first.
    pub(super) fn new(me: &MemberIdentity, keys: Keys, signer: Signer, seed: u64) -> Self {
        let node = me.node();
        let mut rng = SmallRng::seed_from_u64(seed);
        let membership = Membership::new(me.clone(), SmallRng::from_rng(&mut rng));
        let mut timers = Timers::new();
        timers.set(Duration::ZERO, Timer::FirstSync);
        timers.set(Duration::ZERO, Timer::Rejoin);
        timers.set(Duration::from_millis(rng.random_range(SYNC_INTERVAL_MS)), Timer::Sync);
        timers.set(SETTLED_AFTER, Timer::Settle);
        timers.set(EXPIRE_INTERVAL, Timer::Expire);
        let alive = Arc::new(BTreeSet::from([node]));
        let snapshot = Snapshot { alive, ..Snapshot::default() };
        Self {
            me: node,
            generation: me.generation,
            store: FactStore::new(node, me.generation),
            membership,
            verdicts: Verdicts::default(),
            sealer: Sealer::new(&keys, node, me.generation),
            opener: Opener::new(keys),
            rng,
            timers,
            outputs: Vec::new(),
            intent: BTreeMap::new(),
            signer,
            #[cfg(test)]
            signs: true,
            signatures: SignatureMap::new(),
            own_facts_digest: Sha256Digest::default(),
            unknown_owners: BTreeSet::new(),
            up: BTreeMap::new(),
            held_until: BTreeMap::new(),
            on_probation: BTreeMap::new(),
            liveness: BTreeMap::new(),
            heard_at: BTreeMap::new(),
            pushed_head: 0,
            push_scheduled: false,
            pull_scheduled: false,
            pull_attempts: BTreeMap::new(),
            syncing: BTreeSet::new(),
            sync_after_up_scheduled: false,
            got_everything: false,
            synced_with: BTreeSet::new(),
            synced: false,
            settled: false,
            counters: Counters::default(),
            last_logged: BTreeMap::new(),
            snapshot_outdated: false,
            changed_owners: BTreeSet::new(),
            publish_interval: MIN_PUBLISH_INTERVAL,
            publish_at: None,
            published_at: None,
            news_published_at: None,
            snapshot: Arc::new(snapshot),
        }
    }

    /// The last published snapshot.
    pub(super) fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.clone()
    }

    /// Copies other owners' facts and their signatures into this node, as if exchanges had delivered them. The others get
    /// this node's facts in the same way, so it does not push them.
    #[cfg(test)]
    pub(super) fn load(&mut self, facts: &FactStore, signatures: &SignatureMap) {
        self.store.copy_others_from(facts);
        self.pushed_head = self.store.head();
        let own = self.signatures.clone();
        self.signatures.extend(signatures);
        self.signatures.extend(own);
        self.snapshot_outdated = true;
    }

    /// When the driver must pass the next [`Input::Wake`].
    pub(super) fn next_wake(&self) -> Option<Duration> {
        self.timers.next(|timer| match timer {
            Timer::Swim(timer) => self.membership.has_work(timer),
            // The probes wake the node often enough for this timer.
            Timer::Rejoin => self.up.is_empty() || self.up.len() != self.intent.len(),
            _ => true,
        })
    }

    /// Handles an input, and all timers that are due. `now` is the time since the start of the node and never goes
    /// back.
    pub(super) fn handle(&mut self, input: Input, now: Duration) -> Vec<Output> {
        match input {
            Input::Datagram(datagram, from) => self.receive(datagram, from, now),
            Input::Announce(fact, endpoints) => {
                if self.store.announce_shared(&fact, endpoints).is_some() {
                    self.sign_facts();
                    self.changed_owners.insert(self.me);
                    if !std::mem::replace(&mut self.push_scheduled, true) {
                        self.set_random_timer(now, COALESCE_MS, Timer::PushChanges);
                    }
                }
            }
            Input::Leave(hold) => {
                self.store.announce_restart(hold);
                self.sign_facts();
                self.changed_owners.insert(self.me);
                self.push_changes(now);
            }
            Input::Liveness(liveness) => {
                self.snapshot_outdated |= liveness != self.liveness;
                self.liveness = liveness;
            }
            Input::Ping(node) => self.ping(node),
            Input::Peers(peers) => self.set_intent(peers),
            Input::Keys(keys) => {
                self.sealer.set_keys(&keys);
                self.opener.set_keys(keys);
            }
            Input::Merge(offer) => {
                for (delta, signature) in offer.deltas {
                    self.receive_relayed(delta, signature, now);
                }
                self.got_everything |= offer.settled;
                self.snapshot_outdated |= !self.synced;
            }
            Input::Members(members) => {
                for verdict in self.membership.merge(members) {
                    self.verdict_arrived(verdict, false, now);
                }
            }
            Input::ExchangeEnded(peer, succeeded) => {
                self.syncing.remove(&peer);
                self.pull_attempts.remove(&peer);
                self.schedule_pull(now + PULL_INTERVAL);
                if succeeded {
                    self.counters.syncs += 1;
                    self.synced_with.insert(peer);
                    self.snapshot_outdated |= !self.synced || self.snapshot.missing.contains(&peer);
                } else {
                    self.counters.syncs_failed += 1;
                }
            }
            Input::ExchangeServed => self.counters.syncs_served += 1,
            Input::Wake => {}
        }
        self.drain_membership(now);
        while let Some(timer) = self.timers.pop(now) {
            self.fire(timer, now);
            self.drain_membership(now);
        }
        self.plan_publishing(now);
        std::mem::take(&mut self.outputs)
    }

    fn set_random_timer(&mut self, now: Duration, range_ms: Range<u64>, timer: Timer) {
        let delay = Duration::from_millis(self.rng.random_range(range_ms));
        self.timers.set(now + delay, timer);
    }

    fn fire(&mut self, timer: Timer, now: Duration) {
        match timer {
            Timer::Swim(timer) => self.swim_timer(timer, now),
            Timer::CheckVerdict { verdict, spread, left } => self.check_verdict(verdict, spread, left, now),
            Timer::Rejoin => {
                self.contact_absent_nodes();
                self.set_random_timer(now, REJOIN_INTERVAL_MS, Timer::Rejoin);
            }
            Timer::PushChanges => self.push_changes(now),
            Timer::RepeatPush { to, payloads } => self.send_all(to, &payloads),
            Timer::Pull => self.pull(now),
            Timer::FirstSync => self.first_sync(now),
            Timer::Sync => {
                if let Some(peer) = self.up.keys().copied().choose(&mut self.rng) {
                    self.sync_with(peer);
                }
                self.set_random_timer(now, SYNC_INTERVAL_MS, Timer::Sync);
            }
            Timer::SyncWith(peer) => {
                self.sync_after_up_scheduled = false;
                self.sync_with(peer);
            }
            Timer::Settle if now < SETTLED_DESPITE_SILENCE && self.has_silent_member() => {
                self.timers.set(now + Duration::from_secs(1), Timer::Settle);
            }
            Timer::Settle => {
                self.snapshot_outdated = true;
                self.settled = true;
            }
            Timer::EndHold => self.end_holds(now),
            Timer::Expire => {
                self.store.expire(now, &self.shown_nodes());
                self.forget_signatures();
                self.snapshot_outdated = true;
                self.timers.set(now + EXPIRE_INTERVAL, Timer::Expire);
            }
            Timer::Publish => self.publish(now),
        }
    }

    fn receive(&mut self, mut datagram: Vec<u8>, from: SocketAddr, now: Duration) {
        let Opened { sender, is_signed, payload } = match self.opener.open(&mut datagram) {
            Ok(opened) => opened,
            Err(error) => return self.refuse(error, from, now),
        };
        if self.intent.contains_key(&sender) {
            self.heard_at.insert(sender, now);
        }
        match Payload::decode(payload) {
            Some(Payload::Swim(packet)) => {
                match self.membership.receive(packet, is_signed.then_some(sender), now) {
                    Ok(Received { answer_of, verdicts }) => {
                        answer_of.into_iter().for_each(|node| self.answered(node, now));
                        verdicts.into_iter().for_each(|verdict| self.verdict_arrived(verdict, true, now));
                    }
                    Err(error) => {
                        tracing::debug!(%error, %sender, "refused a membership packet");
                        self.refuse(ReceiveError::Malformed, from, now);
                    }
                }
            }
            Some(Payload::Push(push)) => self.receive_push(push, sender, from, now),
            Some(Payload::Pull(pull)) => self.answer_pull(pull, from),
            None => self.refuse(ReceiveError::Malformed, from, now),
        }
    }

    /// Keeps the nonces from repeating after a snapshot with memory.
    pub(super) const fn set_freshness(&mut self, freshness: Freshness) {
        self.sealer.freshness = Some(freshness);
    }

    fn seal(&mut self, payload: &[u8]) -> Vec<u8> {
        #[cfg(test)]
        if !self.signs {
            return self.sealer.seal(&[payload, &[0; super::signing::SIGNATURE]].concat());
        }
        self.sealer.sign_and_seal(payload, &self.signer)
    }

    fn send(&mut self, to: SocketAddr, payload: &[u8]) {
        let datagram = self.seal(payload).into();
        self.outputs.push(Output::Send { to, datagram });
    }

    /// Sends each payload as a datagram to one member, or to all live members if `to` is `None`. A datagram to all is
    /// encrypted once.
    fn send_all(&mut self, to: Option<NodeId>, payloads: &[Vec<u8>]) {
        for payload in payloads {
            let datagram: Arc<[u8]> = self.seal(payload).into();
            let receivers =
                to.map_or_else(|| self.up.range(..), |to| self.up.range(to..=to)).map(|(_, member)| member);
            self.outputs
                .extend(receivers.map(|member| Output::Send { to: member.addr, datagram: datagram.clone() }));
            self.counters.pushes_sent += 1;
        }
    }
}
