//! Tests that run the state machines of many nodes in simulated time. The simulated network loses and delays datagrams
//! and can be partitioned. The same seed gives the same run, so the tests can check how long something takes.
//!
//! | file | tests |
//! |---|---|
//! | `absence` | agents that restart and have asked the others to wait |
//! | `impostor` | a member that speaks in another one's name, or lies about it |
//! | `joiner` | a node that joins a large cluster |
//! | `liveness` | what the data path decides about hosts that fail and agents that are away |
//! | `readiness` | when a node is synced |
//! | `rotation` | the rotation of the gossip key |
//! | `size` | large clusters |
//!
//! `world` is the simulated cluster that the tests use, and `data_path` adds its echoes.

mod absence;
mod data_path;
mod impostor;
mod joiner;
mod liveness;
mod readiness;
mod rotation;
mod sickness;
mod size;
mod world;

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{ContainerInfo, Endpoint};

use self::world::{World, id};
use super::samples::{endpoint, endpoints_in};

fn all_alive(world: &World) -> bool {
    (0..world.nodes.len()).all(|index| world.snapshot(index).alive.len() == world.nodes.len())
}

/// A cluster in which all nodes are alive and show the endpoints 10 and 11 of the node with the index 1.
fn settled(size: usize) -> World {
    let mut world = World::new(size);
    (0..size).for_each(|index| world.announce(index, if index == 1 { &[10, 11] } else { &[] }));
    world.run_until("all alive", all_alive);
    world.run_until("the first announcement", |world| world.all_show(1, &[10, 11]));
    world.run_for(Duration::from_secs(30));
    world
}

#[test]
fn an_idle_node_wakes_for_little_more_than_its_probes() {
    let mut world = settled(3);
    world.run_for(Duration::from_secs(60));
    let before = world.wakes;
    world.run_for(Duration::from_secs(100));
    // Two probes a second. Their second timers do not wake it.
    assert!(world.wakes - before < 3 * 100 * 3, "{} in 100 s", world.wakes - before);
}

#[test]
fn a_change_reaches_all_nodes_at_once() {
    let mut world = settled(20);
    world.announce(1, &[10, 12]);
    let took = world.run_until("the change", |world| world.all_show(1, &[10, 12]));
    assert!(took < Duration::from_millis(50), "{took:?}");
}

#[test]
fn the_largest_labels_reach_all_nodes_at_once_in_datagrams() {
    let mut world = settled(20);
    world.tcp = false;
    let labels = [(String::new(), "x".repeat(ContainerInfo::MAX_LABEL_BYTES))].into();
    let container_info = Some(ContainerInfo { labels, ..ContainerInfo::default() });
    let large = Endpoint { container_info, ..endpoint(10) };
    world.announce_endpoints(1, vec![large.clone()]);
    let took = world.run_until("the labels", |world| {
        (0..20).all(|index| world.snapshot(index).view.endpoints_of(id(1)).eq([&large]))
    });
    assert!(took < Duration::from_millis(50), "{took:?}");
}

#[test]
fn pulls_alone_repair_lost_pushes() {
    let mut world = settled(10);
    world.tcp = false;
    world.loss = 0.6;
    let pulls = |world: &World| (0..10).map(|index| world.snapshot(index).counters.pulls_sent).sum::<u64>();
    let before = pulls(&world);
    for round in 0..20 {
        world.announce(1, &[10, 20 + round]);
        world.run_for(Duration::from_millis(30));
    }
    world.loss = 0.0;
    let took = world.run_until("the last change", |world| world.all_show(1, &[10, 39]));
    assert!(took < Duration::from_secs(5), "{took:?}");
    assert!(pulls(&world) > before, "nothing was lost");
}

#[test]
fn anti_entropy_alone_repairs_lost_pushes() {
    let mut world = settled(10);
    world.loss = 1.0;
    world.announce(1, &[10, 12]);
    world.run_for(Duration::from_millis(300));
    world.loss = 0.0;
    assert!(!world.all_show(1, &[10, 12]));
    let took = world.run_until("the change", |world| world.all_show(1, &[10, 12]));
    assert!(took < Duration::from_secs(40), "{took:?}");
}

#[test]
fn a_failure_is_noticed_within_ten_seconds_and_a_return_at_once() {
    for size in [2, 3, 20] {
        let mut world = settled(size);
        world.nodes[1] = None;
        let took = world.run_until("the failure", |world| world.all_show(1, &[]));
        assert!(took < Duration::from_secs(10), "{size} nodes: {took:?}");

        world.boot(1, 2);
        world.announce(1, &[11]);
        let took = world.run_until("the return", |world| world.all_show(1, &[11]));
        assert!(took < Duration::from_secs(3), "{size} nodes: {took:?}");
    }
}

#[test]
fn the_facts_of_an_unreachable_node_disappear_and_return_with_it() {
    for size in [2, 3, 20] {
        let mut world = settled(size);
        world.partition = BTreeSet::from([1]);
        let others = |world: &World, endpoints: &[u8]| {
            (0..size).filter(|index| *index != 1).all(|index| world.endpoints_at(index, 1) == endpoints)
        };
        let took = world.run_until("the partition", |world| others(world, &[]));
        assert!(took < Duration::from_secs(10), "{size} nodes: {took:?}");
        world.run_for(Duration::from_secs(120));
        assert_eq!(world.snapshot(1).alive.len(), 1, "it lost the others too");
        world.announce(1, &[11, 12]);

        world.partition.clear();
        let took = world.run_until("the return", |world| others(world, &[11, 12]) && all_alive(world));
        assert!(took < Duration::from_secs(10), "{size} nodes: {took:?}");
    }
}

#[test]
fn the_halves_of_a_partitioned_cluster_find_each_other_again() {
    let mut world = settled(10);
    world.partition = (0..5).collect();
    world.run_until("two halves", |world| (0..10).all(|index| world.snapshot(index).alive.len() == 5));
    world.run_for(Duration::from_secs(300));
    world.announce(1, &[13]);
    world.announce(7, &[70]);
    world.partition.clear();
    world.run_until("one cluster", |world| {
        all_alive(world) && world.all_show(1, &[13]) && world.all_show(7, &[70])
    });
}

#[test]
fn a_short_network_failure_hides_no_facts() {
    let mut world = settled(5);
    world.check = Box::new(|index, snapshot| {
        assert!(
            index == 1 || endpoints_in(snapshot, 2) == [10, 11],
            "{index} hides a suspected node's facts"
        );
    });
    world.partition = BTreeSet::from([1]);
    world.run_for(Duration::from_millis(2500));
    world.partition.clear();
    world.run_for(Duration::from_secs(20));
}

#[test]
fn a_restart_never_hides_facts_that_it_does_not_change() {
    let mut world = settled(10);
    world.check = Box::new(|index, snapshot| {
        assert!(index == 1 || endpoints_in(snapshot, 2).contains(&11), "{index} hides endpoint 11");
    });
    world.loss = 0.2;
    for boot in 2..10 {
        world.nodes[1] = None;
        world.run_for(Duration::from_millis(400));
        world.boot(1, boot);
        let endpoints = [11, 100 + boot as u8];
        world.announce(1, &endpoints);
        world.run_until("the new boot's facts", |world| world.all_show(1, &endpoints));
    }
}
