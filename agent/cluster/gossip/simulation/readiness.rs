//! Tests of when a node is synced: when it has received all facts that it can get.

use std::collections::BTreeSet;
use std::time::Duration;

use super::settled;
use super::world::{World, id};
use crate::gossip::samples::{endpoint, endpoints_in};

/// A node that was not heard of by then is taken for dead.
const SETTLED_AFTER: Duration = Duration::from_secs(15);

fn run_until_synced(world: &mut World, index: usize) -> Duration {
    world.run_until("synced", |world| world.snapshot(index).synced)
}

#[test]
fn a_joining_node_waits_for_the_facts_of_all_live_nodes() {
    let mut world = World::new(2);
    world.tcp = false;
    world.boot(1, 2);
    // This endpoint does not fit into a datagram, so only an exchange can deliver it.
    let aliases = (0..40).map(|number| format!("alias-{number}-{}", "x".repeat(40)).parse().unwrap());
    let mut large = endpoint(10);
    large.aliases = aliases.collect();
    world.announce_endpoints(0, vec![large]);
    world.announce(1, &[20]);
    world.run_for(4 * SETTLED_AFTER);
    let joiner = world.snapshot(1);
    assert!(joiner.alive.contains(&id(0)), "it knows that the other node is alive");
    assert!(!joiner.synced && joiner.missing.contains(&id(0)), "{joiner:?}");

    world.tcp = true;
    run_until_synced(&mut world, 1);
    assert_eq!((world.endpoints_at(1, 0), world.snapshot(1).missing.len()), (vec![10], 0));
}

#[test]
fn a_live_node_is_waited_for_even_if_it_has_announced_nothing() {
    let mut world = World::new(2);
    world.tcp = false;
    world.boot(1, 2);
    world.announce(1, &[20]);
    world.run_for(4 * SETTLED_AFTER);
    assert!(!world.snapshot(1).synced, "the other node may have facts");
    world.tcp = true;
    run_until_synced(&mut world, 1);
}

/// After a restart of all agents, a slow one is alive long before it announces its endpoints.
#[test]
fn facts_are_incomplete_while_a_live_node_has_announced_nothing() {
    let mut world = World::new(2);
    world.announce(0, &[10]);
    world.run_for(SETTLED_AFTER + Duration::from_secs(5));
    assert!(!world.snapshot(0).settled, "the other node may have endpoints");
    world.announce(1, &[20]);
    world.run_until("settled", |world| world.snapshot(0).settled);
    assert_eq!(world.endpoints_at(0, 1), [20]);
}

#[test]
fn a_node_that_finds_no_other_is_synced_after_a_limited_time() {
    let mut world = World::new(3);
    (world.nodes[1], world.nodes[2]) = (None, None);
    let took = run_until_synced(&mut world, 0);
    assert!(took >= SETTLED_AFTER && took < SETTLED_AFTER + Duration::from_secs(1), "{took:?}");
    assert_eq!(world.snapshot(0).missing.len(), 2);
}

#[test]
fn a_node_that_syncs_with_a_settled_one_does_not_wait_for_failed_nodes() {
    let mut world = settled(4);
    world.nodes[1] = None;
    world.run_until("the failure", |world| world.all_show(1, &[]));
    world.boot(2, 2);
    world.announce(2, &[30]);
    let took = run_until_synced(&mut world, 2);
    assert!(took < Duration::from_secs(2), "{took:?}");
    assert_eq!(world.snapshot(2).missing, BTreeSet::from([id(1)]));
}

#[test]
fn nodes_that_start_together_wait_for_each_other() {
    let mut world = World::new(10);
    world.check = Box::new(|index, snapshot| {
        let all = (0..10_u8)
            .all(|other| usize::from(other) == index || endpoints_in(snapshot, other + 1) == [other]);
        assert!(!snapshot.synced || all, "{index} lacks {:?}", snapshot.missing);
    });
    for index in 0..10 {
        world.announce(index, &[index as u8]);
        world.run_for(Duration::from_millis(200));
    }
    world.run_until("all synced", |world| (0..10).all(|index| world.snapshot(index).synced));
}
