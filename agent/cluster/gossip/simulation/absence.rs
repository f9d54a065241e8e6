//! Tests of agents that restart and have asked the other nodes to keep their facts meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use super::settled;
use super::world::World;
use crate::gossip::samples::endpoints_in;

const HOLD: Duration = Duration::from_secs(120);
/// All nodes notice within this time that a node has failed, and stop showing its facts.
const FAILURE_NOTICED_WITHIN: Duration = Duration::from_secs(10);

/// Checks from now on that no node ever stops showing endpoint 11 of the node with the index 1.
fn check_never_hidden(world: &mut World) {
    world.check = Box::new(|index, snapshot| {
        assert!(index == 1 || endpoints_in(snapshot, 2).contains(&11), "{index} hides endpoint 11");
    });
}

#[test]
fn the_facts_of_a_restarting_node_are_shown_for_the_announced_time() {
    for size in [2, 3, 20] {
        let mut world = settled(size);
        check_never_hidden(&mut world);
        world.leave(1, HOLD);
        world.run_for(HOLD - Duration::from_secs(1));
        assert!(world.all_show(1, &[10, 11]));

        world.check = Box::new(|_, _| ());
        let took = world.run_until("the end of the hold", |world| world.all_show(1, &[]));
        assert!(took < FAILURE_NOTICED_WITHIN, "{size} nodes: {took:?}");
        world.run_for(HOLD);
        assert!(world.all_show(1, &[]), "its facts returned without it");
    }
}

#[test]
fn the_hold_ends_when_the_node_returns() {
    let mut world = settled(10);
    check_never_hidden(&mut world);
    world.leave(1, HOLD);
    world.run_for(Duration::from_secs(30));
    world.boot(1, 2);
    world.announce(1, &[11, 12]);
    let took = world.run_until("the return", |world| world.all_show(1, &[11, 12]));
    assert!(took < Duration::from_secs(3), "{took:?}");
    world.run_for(Duration::from_secs(10));

    // The hold that it announced before the restart does not apply to the new boot.
    world.check = Box::new(|_, _| ());
    world.nodes[1] = None;
    let took = world.run_until("the failure", |world| world.all_show(1, &[]));
    assert!(took < FAILURE_NOTICED_WITHIN, "{took:?}");
}

#[test]
fn a_node_that_missed_the_announcement_gets_it_from_others() {
    let mut world = settled(10);
    world.partition = BTreeSet::from([2]);
    world.leave(1, HOLD);
    world.partition.clear();
    world.run_for(Duration::from_secs(60));
    assert!(world.all_show(1, &[10, 11]));
}

#[test]
fn a_node_that_starts_meanwhile_shows_the_facts_too() {
    let mut world = settled(10);
    world.leave(1, HOLD);
    world.run_for(Duration::from_secs(30));
    world.boot(2, 2);
    world.announce(2, &[]);
    world.run_until("it has received the facts", |world| world.endpoints_at(2, 1) == [10, 11]);
    world.run_for(Duration::from_secs(60));
    assert!(world.all_show(1, &[10, 11]));
}

#[test]
fn a_node_that_has_returned_sends_nothing_to_its_former_self() {
    let mut world = settled(3);
    world.nodes[1] = None;
    world.run_for(FAILURE_NOTICED_WITHIN);
    world.boot(1, 2);
    world.announce(1, &[11]);
    world.run_for(Duration::from_secs(300));
    assert!(world.all_show(1, &[11]));
    assert_eq!(world.snapshot(1).counters.refused_malformed, 0);
}
