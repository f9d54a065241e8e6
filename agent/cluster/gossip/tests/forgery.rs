//! Tests with a member that forges other nodes' facts, in every way that facts travel. It has the cluster's gossip key,
//! so it can send datagrams in any node's name, and it can start exchanges. It lacks the secret keys with which the
//! others sign their facts.

use std::io;
use std::sync::Mutex;
use std::time::Duration;

use overlay_api::model::Endpoint;
use overlay_core::cluster::facts::{Delta, FactStore, Record};

use crate::gossip::hearsay::MemberIdentity;
use crate::gossip::messages::{Comparison, Offer};
use crate::gossip::node::{Input, Node, Output};
use crate::gossip::samples::{addr, endpoint, endpoints_in, fact, keys, node, peer, signature, signer};
use crate::gossip::seal::Sealer;
use crate::gossip::signing::{FactsSignature, Push, Sha256Digest};
use crate::gossip::wire::Payload;
use crate::gossip::*;
use crate::identity::sha256;

/// How the thief alters an owner's delta: a description, and the change.
type Alteration = (&'static str, fn(&mut Delta));

const VICTIM: u8 = 2;
const THIEF: u8 = 3;
/// After this time, a change is in a snapshot.
const PUBLISHED_AFTER: Duration = Duration::from_millis(100);

/// The node that the thief attacks, and its clock.
struct Target {
    node: Node,
    now: Duration,
    /// How many datagrams it has received.
    received: u64,
}

impl Target {
    fn handle(&mut self, input: Input) -> Vec<Output> {
        self.node.handle(input, self.now)
    }

    /// Receives a datagram that names the member `sender` as its sender.
    fn receive(&mut self, sender: u8, push: Push) {
        self.received += 1;
        // Each datagram comes from a new boot, so that none is refused as replayed.
        let datagram = Sealer::new(&keys(), node(sender), self.received).seal(&Payload::Push(push).encode());
        self.handle(Input::Datagram(datagram, addr(THIEF)));
    }

    /// The victim's endpoints in the next snapshot.
    fn victims_endpoints(&mut self) -> Vec<u8> {
        self.now += PUBLISHED_AFTER;
        self.handle(Input::Wake);
        endpoints_in(&self.node.snapshot(), VICTIM)
    }

    /// The counters in the next snapshot. They are published once a second.
    fn counters(&mut self) -> Counters {
        self.now += Duration::from_secs(1);
        self.handle(Input::Wake);
        self.node.snapshot().counters
    }
}

/// A node that shows endpoints 20 and 21 of the victim, and the victim's own facts.
fn target() -> (Target, FactStore) {
    let members = [1, VICTIM, THIEF].map(|number| MemberIdentity::new(node(number), addr(number), 1));
    let node_1 = Node::new(&members[0], keys(), signer(node(1)), 1);
    let mut target = Target { node: node_1, now: Duration::ZERO, received: 0 };
    let peers = [1, VICTIM, THIEF].map(|number| peer(node(number), addr(number)));
    let (mut owner, mut deltas) = (FactStore::new(node(VICTIM), 1), Vec::new());
    announce(&mut owner, &[endpoint(20), endpoint(21)], &mut deltas);
    for input in [
        Input::Peers(peers.to_vec()),
        Input::Members(members.map(foca::Member::alive).to_vec()),
        Input::Merge(offer(deltas)),
    ] {
        target.handle(input);
    }
    assert_eq!(target.victims_endpoints(), [20, 21]);
    (target, owner)
}

/// The deltas as the peer of an exchange offers them.
fn offer(deltas: Vec<(Delta, FactsSignature)>) -> Offer {
    Offer { deltas, settled: false }
}

/// Announces these endpoints on the victim, and appends the signed change to `deltas`.
fn announce(owner: &mut FactStore, endpoints: &[Endpoint], deltas: &mut Vec<(Delta, FactsSignature)>) {
    let delta = owner.announce(&fact(VICTIM), endpoints).unwrap();
    deltas.push((delta, signature(node(VICTIM), owner).1));
}

#[test]
fn a_push_in_another_nodes_name_is_refused() {
    let (_, mut owner) = target();
    let delta = owner.announce(&fact(VICTIM), &[endpoint(99)]).unwrap();
    let later_boot = Delta { generation: u64::MAX, ..delta.clone() };
    for delta in [delta, later_boot] {
        let (mut target, _) = target();
        target.receive(VICTIM, Push::new(delta, Sha256Digest::default(), &signer(node(THIEF))));
        assert_eq!((target.victims_endpoints(), target.counters().refused_not_owner), (vec![20, 21], 1));
    }
}

/// Collects what is logged during a test.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl io::Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(line)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn forged_facts_are_logged_once_a_minute_for_each_way_that_they_travel() {
    let log = Log::default();
    let writer = log.clone();
    // With a single subscriber, `tracing` remembers for each log line whether the thread that first reached it was
    // interested. That can be the thread of another test. A second subscriber prevents this.
    let _other = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone()).finish();
    tracing::subscriber::with_default(subscriber, || {
        let (mut target, mut owner) = target();
        let delta = owner.announce(&fact(VICTIM), &[endpoint(99)]).unwrap();
        let forged = || Push::new(delta.clone(), Sha256Digest::default(), &signer(node(THIEF)));
        for _ in 0..100 {
            target.receive(VICTIM, forged());
            target.receive(THIEF, forged());
            let signature = signer(node(THIEF)).sign(&Sha256Digest::default(), Sha256Digest::default());
            target.handle(Input::Merge(offer(vec![(delta.clone(), signature)])));
        }
        assert_eq!(target.victims_endpoints(), [20, 21]);
        target.now += Duration::from_secs(60);
        target.receive(THIEF, forged());
    });
    let log = String::from_utf8(log.0.lock().unwrap().clone()).unwrap();
    let lines = |words: &str| log.lines().filter(|line| line.contains(words)).count();
    assert_eq!((lines("a datagram was refused"), lines("facts were refused")), (2, 1), "{log}");
    assert!(log.contains(&format!("from={}", addr(THIEF))) && log.contains("not sign"), "{log}");
}

#[test]
fn a_push_of_the_owner_is_accepted() {
    let (mut target, mut owner) = target();
    let delta = owner.announce(&fact(VICTIM), &[endpoint(21)]).unwrap();
    let (_, statement) = owner.statement(node(VICTIM)).unwrap();
    let push = Push::new(delta, sha256(&statement), &signer(node(VICTIM)));
    target.receive(VICTIM, push);
    assert_eq!((target.victims_endpoints(), target.counters().refused_not_owner), (vec![21], 0));
}

#[test]
fn facts_that_are_altered_in_an_exchange_are_refused() {
    let alter: [Alteration; 8] = [
        ("adds a record", |delta| {
            let added = Record { body: Some(vec![1]), ..delta.records[0].clone() };
            delta.records[0] =
                Record { key: overlay_core::cluster::facts::RecordKey { id: [9; 16], ..added.key }, ..added };
        }),
        ("alters a record", |delta| delta.records[0].body.as_mut().unwrap()[0] ^= 1),
        ("leaves out a record", |delta| drop(delta.records.remove(0))),
        ("deletes a record", |delta| delta.records[0].body = None),
        ("claims a later boot", |delta| delta.generation += 1),
        ("claims a complete later boot", |delta| (delta.generation, delta.from) = (2, 0)),
        ("claims a later change", |delta| delta.head += 1),
        ("deletes all records that it does not list", |delta| {
            (delta.from, delta.floor) = (0, delta.to);
        }),
    ];
    for (what, alter) in alter {
        let (mut target, mut owner) = target();
        let mut deltas = Vec::new();
        announce(&mut owner, &[endpoint(20), endpoint(21), endpoint(22)], &mut deltas);
        let mut altered = deltas.clone();
        alter(&mut altered[0].0);
        target.handle(Input::Merge(offer(altered)));
        assert_eq!(
            (target.victims_endpoints(), target.counters().refused_not_owner),
            (vec![20, 21], 1),
            "{what}"
        );
        target.handle(Input::Merge(offer(deltas)));
        assert_eq!(target.victims_endpoints(), [20, 21, 22], "refused facts changed something: {what}");
    }
}

#[test]
fn facts_of_a_later_version_are_passed_on_with_a_valid_signature() {
    let (mut relay, mut owner) = target();
    let mut known = FactStore::new(node(9), 1);
    for delta in owner.own_chunks(0, u64::MAX, usize::MAX) {
        known.merge(delta);
    }
    let mut delta = owner.announce(&fact(VICTIM), &[20, 21, 22, 23].map(endpoint)).unwrap();
    // A MessagePack map starts with the number of its fields.
    let body = delta.records[0].body.as_mut().unwrap();
    body[0] += 1;
    body.extend(b"\xa5later\x01");
    delta.records[1].key.kind = 200;
    let (_, statement) = known.statement_after(&delta).unwrap();
    relay.receive(VICTIM, Push::new(delta.clone(), sha256(&statement), &signer(node(VICTIM))));

    let everything = Comparison { buckets: u64::MAX, versions: Vec::new(), members: None };
    let (_, passed_on) = relay.node.offer(&everything);
    assert!(passed_on.deltas.iter().any(|(whole, _)| whole.records.ends_with(&delta.records)));
    let (mut third, _) = target();
    third.handle(Input::Merge(passed_on));
    assert_eq!((third.victims_endpoints(), third.counters().refused_not_owner), (vec![20, 21, 22], 0));
}

#[test]
fn older_facts_do_not_replace_newer_ones() {
    let (mut target, mut owner) = target();
    let (mut earlier, mut later) = (Vec::new(), Vec::new());
    announce(&mut owner, &[endpoint(20), endpoint(21), endpoint(22)], &mut earlier);
    announce(&mut owner, &[endpoint(21)], &mut later);
    let both = [earlier.clone(), later].concat();
    target.handle(Input::Merge(offer(both)));
    target.handle(Input::Merge(offer(earlier)));
    assert_eq!((target.victims_endpoints(), target.counters().refused_not_owner), (vec![21], 0));
}

#[test]
fn an_exchange_with_an_unknown_owner_starts_when_the_intent_lists_it() {
    let (mut target, _) = target();
    let mut newcomer = FactStore::new(node(4), 1);
    let delta = newcomer.announce(&fact(4), &[endpoint(40)]).unwrap();
    target.receive(4, Push::new(delta, Sha256Digest::default(), &signer(node(4))));
    let counters = target.counters();
    assert_eq!((counters.refused_unknown_owner, counters.refused_not_owner), (1, 0));

    let peers = [1, VICTIM, THIEF, 4].map(|number| peer(node(number), addr(number)));
    let outputs = target.handle(Input::Peers(peers.to_vec()));
    let starts_exchange =
        |output: &Output| matches!(output, Output::StartExchange(peer) if peer.node == node(4));
    assert!(outputs.iter().any(starts_exchange), "{outputs:?}");
}
