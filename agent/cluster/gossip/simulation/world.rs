//! A simulated cluster: the nodes' state machines, a clock, and a network that loses and delays datagrams and can be
//! partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Endpoint, NodeId};
use overlay_core::cluster::facts::{Delta, FactStore};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::Serialize;

use crate::gossip::config::GossipPeer;
use crate::gossip::hearsay::MemberIdentity;
use crate::gossip::keys::Keys;
use crate::gossip::node::push_pull::PUSH_DURATION;
use crate::gossip::node::{Input, Node, Output, SignatureMap};
use crate::gossip::samples::{by_id, endpoint, endpoints_in, fact, keys, peer, signer};
use crate::gossip::signing::FactsSignature;
use crate::gossip::snapshot::Snapshot;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Something that will happen. Nodes are given by their index.
enum Event {
    /// A node's timer is due, in this boot.
    Wake(usize, u64),
    /// A datagram arrives.
    Arrive { from: usize, to: usize, datagram: Arc<[u8]> },
    /// An exchange fails because the peer could not be reached.
    ExchangeFailed { at: usize, boot: u64, with: NodeId },
}

/// A running node.
pub(super) struct Running {
    node: Node,
    boot: u64,
    started: Duration,
    /// The time of its next [`Event::Wake`].
    wake: Option<Duration>,
}

/// A check of a node's snapshot. It gets the node's index.
pub(super) type Check = Box<dyn Fn(usize, &Snapshot)>;

/// The simulated cluster.
pub(super) struct World {
    pub(super) now: Duration,
    /// The nodes by index. `None` stands for a node that does not run.
    pub(super) nodes: Vec<Option<Running>>,
    /// The events by time, and by number for those at the same time.
    events: BTreeMap<(Duration, u64), Event>,
    next_event: u64,
    rng: SmallRng,
    /// The share of datagrams that are lost.
    pub(super) loss: f64,
    /// Whether exchanges over TCP work.
    pub(super) tcp: bool,
    /// Whether nodes that start sign their datagrams. In a large world, that would take most of the test's time.
    pub(super) signs: bool,
    /// The gossip keys of nodes that start.
    pub(super) keys: Keys,
    /// The nodes on one side of a network partition. All others are on the other side.
    pub(super) partition: BTreeSet<usize>,
    /// The nodes that receive nothing, and those whose packets never leave.
    pub(super) deaf: BTreeSet<usize>,
    pub(super) mute: BTreeSet<usize>,
    /// The datagrams sent so far.
    pub(super) datagrams: usize,
    /// The bytes sent so far, in datagrams and in exchanges. The latter do not include TLS.
    pub(super) bytes_sent: (usize, usize),
    /// How often a timer has woken a node.
    pub(super) wakes: usize,
    /// Checks every snapshot that a node publishes.
    pub(super) check: Check,
}

impl World {
    pub(super) fn new(size: usize) -> Self {
        let mut world = Self {
            now: Duration::ZERO,
            nodes: (0..size).map(|_| None).collect(),
            events: BTreeMap::new(),
            next_event: 0,
            rng: SmallRng::seed_from_u64(7),
            loss: 0.0,
            tcp: true,
            signs: size <= 5,
            keys: keys(),
            partition: BTreeSet::new(),
            deaf: BTreeSet::new(),
            mute: BTreeSet::new(),
            datagrams: 0,
            bytes_sent: (0, 0),
            wakes: 0,
            check: Box::new(|_, _| ()),
        };
        (0..size).for_each(|index| world.boot(index, 1));
        world
    }

    /// Starts a node that knows only the intent.
    pub(super) fn boot(&mut self, index: usize, boot: u64) {
        let me = MemberIdentity::new(id(index), addr(index), boot);
        let mut node = Node::new(&me, self.keys.clone(), signer(me.node()), self.rng.random());
        node.signs = self.signs;
        self.nodes[index] = Some(Running { node, boot, started: self.now, wake: None });
        let peers = (0..self.nodes.len()).map(|index| peer(id(index), addr(index)));
        self.input(index, Input::Peers(peers.collect()));
    }

    /// Announces a node's sample endpoints with these numbers.
    pub(super) fn announce(&mut self, index: usize, endpoints: &[u8]) {
        self.announce_endpoints(index, endpoints.iter().copied().map(endpoint).collect());
    }

    pub(super) fn announce_endpoints(&mut self, index: usize, endpoints: Vec<Endpoint>) {
        self.input(index, Input::Announce(Box::new(fact(index as u8)), by_id(endpoints)));
    }

    /// Gives a node new gossip keys.
    pub(super) fn set_keys(&mut self, index: usize, keys: Keys) {
        self.input(index, Input::Keys(keys));
    }

    /// Stops a node after it has announced that it will be back within the time `hold`.
    pub(super) fn leave(&mut self, index: usize, hold: Duration) {
        self.input(index, Input::Leave(hold));
        self.run_for(PUSH_DURATION);
        self.nodes[index] = None;
    }

    /// Gives a node the other nodes' facts and all members, as if exchanges had delivered them.
    pub(super) fn load(&mut self, index: usize, facts: &FactStore, signatures: &SignatureMap) {
        let members = (0..self.nodes.len()).map(|index| MemberIdentity::new(id(index), addr(index), 1));
        let members = members.map(foca::Member::alive).collect();
        self.nodes[index].as_mut().unwrap().node.load(facts, signatures);
        self.input(index, Input::Members(members));
    }

    pub(super) fn snapshot(&self, index: usize) -> Arc<Snapshot> {
        self.nodes[index].as_ref().unwrap().node.snapshot()
    }

    /// The numbers of the endpoints of the node `owner` that a node shows.
    pub(super) fn endpoints_at(&self, index: usize, owner: usize) -> Vec<u8> {
        endpoints_in(&self.snapshot(index), owner as u8 + 1)
    }

    /// Whether all running nodes show exactly these endpoints of the node `owner`.
    pub(super) fn all_show(&self, owner: usize, endpoints: &[u8]) -> bool {
        let running = (0..self.nodes.len()).filter(|index| self.nodes[*index].is_some());
        running.into_iter().all(|index| self.endpoints_at(index, owner) == endpoints)
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while self.step(end) {}
        self.now = end;
    }

    /// Runs until a condition holds, and returns how long it took. `what` describes the condition in the error.
    pub(super) fn run_until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) -> Duration {
        let (start, end) = (self.now, self.now + Duration::from_secs(60));
        while !condition(self) {
            assert!(self.step(end), "it took more than a minute: {what}");
        }
        self.now - start
    }

    /// Handles the next event, if there is one until `end`.
    fn step(&mut self, end: Duration) -> bool {
        let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= end) else {
            return false;
        };
        self.now = entry.key().0;
        match entry.remove() {
            Event::Wake(index, boot) if self.take_wake(index, boot) => {
                self.wakes += 1;
                self.input(index, Input::Wake);
            }
            Event::Arrive { from, to, datagram } if self.nodes[to].is_some() && self.reaches(from, to) => {
                self.input(to, Input::Datagram(datagram.to_vec(), addr(from)));
            }
            Event::ExchangeFailed { at, boot, with } if self.runs(at, boot) => {
                self.input(at, Input::ExchangeEnded(with, false));
            }
            _ => {}
        }
        true
    }

    fn runs(&self, index: usize, boot: u64) -> bool {
        self.nodes[index].as_ref().is_some_and(|running| running.boot == boot)
    }

    /// Whether the node's next wake is due now. An event that an earlier wake has replaced is ignored.
    fn take_wake(&mut self, index: usize, boot: u64) -> bool {
        let now = self.now;
        let running = self.nodes[index].as_mut().filter(|running| running.boot == boot);
        running.is_some_and(|running| running.wake.take_if(|wake| *wake == now).is_some())
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.partition.contains(&from) == self.partition.contains(&to)
            && !self.mute.contains(&from)
            && !self.deaf.contains(&to)
    }

    fn schedule(&mut self, at: Duration, event: Event) {
        self.events.insert((at, self.next_event), event);
        self.next_event += 1;
    }

    /// Passes an input to a node, and executes its outputs.
    pub(super) fn input(&mut self, index: usize, input: Input) {
        let running = self.nodes[index].as_mut().unwrap();
        let outputs = running.node.handle(input, self.now - running.started);
        let boot = running.boot;
        let next = running.node.next_wake().map(|at| running.started + at);
        if let Some(next) = next.filter(|next| running.wake != Some(*next)) {
            running.wake = Some(next);
            self.schedule(next, Event::Wake(index, boot));
        }
        for output in outputs {
            match output {
                Output::Send { to, datagram } => {
                    self.datagrams += 1;
                    self.bytes_sent.0 += datagram.len();
                    if !self.rng.random_bool(self.loss) {
                        let delay = Duration::from_micros(self.rng.random_range(100..3000));
                        let to = index_of(to);
                        self.schedule(self.now + delay, Event::Arrive { from: index, to, datagram });
                    }
                }
                Output::StartExchange(peer) => self.exchange(index, boot, &peer),
                Output::Publish(snapshot) => (self.check)(index, &snapshot),
            }
        }
    }

    /// Runs a whole exchange at once, through the nodes' methods instead of a stream.
    fn exchange(&mut self, from: usize, boot: u64, peer: &GossipPeer) {
        let to = index_of(peer.addr);
        if !self.tcp || !self.reaches(from, to) || !self.reaches(to, from) || self.nodes[to].is_none() {
            let failed = Event::ExchangeFailed { at: from, boot, with: peer.node };
            return self.schedule(self.now + CONNECT_TIMEOUT, failed);
        }
        let digest = self.node(from).digest();
        let theirs = self.node(to).compare(&digest);
        let (mine, offer) = self.node(from).offer(&theirs);
        self.bytes_sent.1 += frame(&digest) + frame(&theirs) + frame(&mine) + frames(&offer.deltas);
        self.input(from, Input::Members(theirs.members.unwrap_or_default()));
        self.input(to, Input::Merge(offer));
        let (_, answered) = self.node(to).offer(&mine);
        self.bytes_sent.1 += frames(&answered.deltas);
        self.input(to, Input::Members(mine.members.unwrap_or_default()));
        self.input(to, Input::ExchangeServed);
        self.input(from, Input::Merge(answered));
        self.input(from, Input::ExchangeEnded(peer.node, true));
    }

    fn node(&self, index: usize) -> &Node {
        &self.nodes[index].as_ref().unwrap().node
    }
}

/// The size of a frame in bytes: a length, a tag and the body.
fn frame(body: &impl Serialize) -> usize {
    5 + postcard::to_stdvec(body).unwrap().len()
}

/// The size of the frames of an offer: its deltas, and the frame that ends them.
fn frames(deltas: &[(Delta, FactsSignature)]) -> usize {
    5 + deltas.iter().map(frame).sum::<usize>()
}

/// The id of the node with this index. All bytes are the number `index + 1`, and the first byte also contains the bits
/// that do not fit into one byte.
pub(super) fn id(index: usize) -> NodeId {
    let number = index + 1;
    let mut bytes = [number as u8; 16];
    bytes[0] ^= (number >> 8) as u8;
    NodeId::from_bytes(bytes)
}

const NETWORK: u32 = Ipv4Addr::new(198, 18, 0, 0).to_bits();

pub(super) fn addr(index: usize) -> SocketAddr {
    (Ipv4Addr::from_bits(NETWORK + index as u32), 7946).into()
}

pub(super) fn index_of(addr: SocketAddr) -> usize {
    match addr {
        SocketAddr::V4(addr) => (addr.ip().to_bits() - NETWORK) as usize,
        SocketAddr::V6(addr) => panic!("no node has the address {addr}"),
    }
}
