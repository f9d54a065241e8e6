//! Tests with a member that sends damaged data: real payloads and exchanges in which some bytes are changed. No node
//! may panic, and no node's own facts may change.

use std::time::Duration;

use overlay_core::cluster::facts::{FactStore, Pull};
use proptest::prelude::{any, prop, proptest};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::gossip::fuzzing::{RESULT_AT, Side, exchange, exchange_seeds, run_side, sample_node, snapshot_at};
use crate::gossip::hearsay::MemberIdentity;
use crate::gossip::node::{Input, Node};
use crate::gossip::samples::{addr, by_id, endpoint, endpoints_in, fact, keys, node, peer, signer};
use crate::gossip::seal::{MAX_PAYLOAD, Sealer};
use crate::gossip::signing::Push;
use crate::gossip::wire::Payload;

/// A push, a pull and a SWIM packet.
fn payloads() -> Vec<Vec<u8>> {
    let delta = FactStore::new(node(2), 1).announce(&fact(2), &[endpoint(20)]).unwrap();
    let pull = Pull { owner: node(1), generation: 1, from: 0, to: 3 };
    let member = postcard::to_stdvec(&foca::Member::alive(MemberIdentity::new(node(3), addr(3), 1))).unwrap();
    let push = Push::new(delta, [0; 32], &signer(node(2)));
    vec![Payload::Push(push).encode(), Payload::Pull(pull).encode(), Payload::Swim(&member).encode()]
}

#[test]
fn damaged_payloads_of_a_member_cause_no_panic() {
    let mut rng = SmallRng::seed_from_u64(7);
    let mut target = Node::new(&MemberIdentity::new(node(1), addr(1), 1), keys(), signer(node(1)), 7);
    let peers = [2, 3].map(|number| peer(node(number), addr(number)));
    target.handle(Input::Peers(peers.to_vec()), Duration::ZERO);
    target.handle(Input::Announce(Box::new(fact(1)), by_id([endpoint(10)])), Duration::ZERO);
    let mut insider = Sealer::new(&keys(), node(3), 1);
    for payload in payloads() {
        for _ in 0..2000 {
            let mut bytes = payload.clone();
            for _ in 0..rng.random_range(1..4) {
                let at = rng.random_range(0..bytes.len());
                bytes[at] = rng.random();
            }
            bytes.truncate(rng.random_range(1..=MAX_PAYLOAD));
            target.handle(Input::Datagram(insider.seal(&bytes), addr(3)), Duration::ZERO);
        }
    }
    target.handle(Input::Wake, Duration::from_secs(2));
    let counters = target.snapshot().counters;
    assert!(counters.refused_malformed > 0 && counters.refused_not_owner > 0, "{counters:?}");
    assert_eq!(endpoints_in(&target.snapshot(), 1), [10], "its own facts have changed");
}

#[test]
fn an_incomplete_exchange_has_no_effect() {
    let [initiator, responder] = exchange_seeds();
    for (me, other, side, bytes) in [(1, 2, Side::Initiator, responder), (2, 1, Side::Responder, initiator)] {
        for length in 0..bytes.len() {
            let mut target = sample_node(me);
            let (_, result) = run_side(&mut target, side, &bytes[..length]);
            assert!(result.is_err(), "{side:?}, {length} bytes");
            let snapshot = snapshot_at(&mut target, RESULT_AT);
            assert!(endpoints_in(&snapshot, other).is_empty(), "{side:?}, {length} bytes");
        }
        let mut target = sample_node(me);
        run_side(&mut target, side, &bytes).1.unwrap();
        let snapshot = snapshot_at(&mut target, RESULT_AT);
        assert_eq!([1, 2, 3].map(|node| endpoints_in(&snapshot, node)), [vec![10], vec![20], vec![31, 32]]);
    }
}

proptest! {
    #[test]
    fn an_altered_exchange_changes_no_facts_of_the_node_itself(
        side in 0..2usize,
        changes in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..5),
    ) {
        let mut bytes = exchange_seeds()[side].clone();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        exchange(&bytes);
    }
}
