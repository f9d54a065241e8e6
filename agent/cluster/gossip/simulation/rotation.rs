//! Tests that rotate the gossip key. Each node receives the new keys at a different time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::world::World;
use super::{all_alive, settled};
use crate::gossip::keys::Keys;
use crate::gossip::samples::endpoints_in;

/// All nodes receive the keys of one step within this time. The next step waits for that.
const STEP_DURATION: Duration = Duration::from_secs(10);
/// All nodes notice within this time that a node has failed, and stop showing its facts.
const FAILURE_NOTICED_WITHIN: Duration = Duration::from_secs(10);

/// The old and the new key. The one with the id `current` encrypts.
fn both_keys(current: u8) -> Keys {
    Keys::new(current, BTreeMap::from([(1, [1; 32]), (2, [2; 32])])).unwrap()
}

fn new_key() -> Keys {
    Keys::single(2, [2; 32])
}

/// Gives these nodes new keys, one after the other.
fn distribute(world: &mut World, nodes: &[usize], keys: &Keys) {
    for index in nodes {
        world.set_keys(*index, keys.clone());
        world.run_for(STEP_DURATION / u32::try_from(nodes.len()).unwrap());
    }
}

fn refused_datagrams(world: &World) -> u64 {
    (0..world.nodes.len()).map(|index| world.snapshot(index).counters.refused_unknown_key).sum()
}

#[test]
fn no_facts_and_members_are_lost_during_a_rotation() {
    const SIZE: usize = 20;
    let mut world = settled(SIZE);
    world.loss = 0.05;
    world.check = Box::new(|index, snapshot| {
        assert_eq!(snapshot.alive.len(), SIZE, "{index} has lost a member");
        assert!(index == 1 || endpoints_in(snapshot, 2).contains(&10), "{index} hides endpoint 10");
    });
    let all: Vec<usize> = (0..SIZE).collect();
    for (round, keys) in [both_keys(1), both_keys(2), new_key()].iter().enumerate() {
        distribute(&mut world, &all, keys);
        let endpoints = [10, 20 + round as u8];
        world.announce(1, &endpoints);
        let took = world.run_until("the change", |world| world.all_show(1, &endpoints));
        assert!(took < Duration::from_secs(1), "{took:?}");
    }
    world.run_for(Duration::from_secs(60));
    assert_eq!(refused_datagrams(&world), 0);
}

#[test]
fn a_node_without_the_new_key_is_excluded_until_it_gets_it() {
    let mut world = settled(10);
    let others: Vec<usize> = (0..10).filter(|index| *index != 1).collect();
    for keys in [both_keys(1), both_keys(2), new_key()] {
        distribute(&mut world, &others, &keys);
    }
    let is_gone = |world: &World| others.iter().all(|index| world.endpoints_at(*index, 1).is_empty());
    let took = world.run_until("its exclusion", is_gone);
    assert!(took < FAILURE_NOTICED_WITHIN, "{took:?}");
    assert!(refused_datagrams(&world) > 0);

    world.set_keys(1, new_key());
    world.run_until("its return", |world| all_alive(world) && world.all_show(1, &[10, 11]));
}
