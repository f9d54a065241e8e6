//! Hosts that lose packets, are cut off in one direction, or die: what the others make of it, and what it costs them.

use std::time::Duration;

use overlay_core::cluster::facts::Presence::{Present, Silent};

use super::data_path::Hosts;
use super::world::{World, id};

const fn seconds(number: u64) -> Duration {
    Duration::from_secs(number)
}

#[test]
fn a_lossy_host_is_found_and_comes_back_more_slowly_each_time() {
    for size in [3, 10] {
        let mut hosts = Hosts::new(size);
        hosts.world.check = Box::new(move |_, snapshot| {
            assert!((0..size).all(|other| other == 1 || !snapshot.view.is_lossy(id(other))));
        });
        let is_lossy = |hosts: &Hosts| hosts.world.snapshot(0).view.is_lossy(id(1));
        let [first, second] = [0.5, 0.3].map(|loss| {
            hosts.loss.insert(1, loss);
            assert!(hosts.run_until("the verdict", is_lossy) < seconds(20));
            hosts.run_for(seconds(15));
            hosts.loss.clear();
            hosts.run_until("the return", |hosts| !is_lossy(hosts))
        });
        assert!(second > first + seconds(10), "{first:?}, and then {second:?}");
    }
}

#[test]
fn loss_on_all_paths_and_short_outages_make_no_host_lossy() {
    for size in [2, 3, 7] {
        let mut hosts = Hosts::new(size);
        hosts.world.check =
            Box::new(move |_, snapshot| assert!((0..size).all(|it| !snapshot.view.is_lossy(id(it)))));
        for loss in [0.03, 0.08, 0.3, 0.0] {
            hosts.loss = (0..size).map(|index| (index, loss)).collect();
            hosts.run_for(seconds(30));
        }
        for loss in [1.0, 0.0].repeat(5) {
            hosts.loss.insert(1, loss);
            hosts.run_for(seconds(2));
        }
    }
}

#[test]
fn members_that_were_cut_off_take_no_sound_one_down() {
    let cuts: [fn(&mut World); 4] = [
        |world| world.deaf.extend([8, 9]),
        |world| world.mute.extend([8, 9]),
        |world| world.partition.extend([8, 9]),
        |world| world.partition.extend(5..10),
    ];
    for (cut, time) in cuts.into_iter().flat_map(|cut| [4, 9, 40].map(|time| (cut, seconds(time)))) {
        let mut world = Hosts::new(10).world;
        world.run_for(seconds(2));
        world.check = Box::new(move |index, snapshot| {
            assert!(
                index >= 5 || (0..5).all(|it| snapshot.view.is_attended(id(it))),
                "after a cut of {time:?}"
            );
        });
        cut(&mut world);
        world.run_for(time);
        (world.deaf, world.mute, world.partition) = Default::default();
        world.run_for(seconds(12));
        assert!((0..10).all(|index| world.snapshot(index).alive.len() == 10), "after a cut of {time:?}");
    }
}

#[test]
fn a_death_and_a_return_cost_each_node_a_bounded_number_of_datagrams() {
    const SIZE: usize = 40;
    let mut hosts = Hosts::new(SIZE);
    let mut sent_after = |event: fn(&mut Hosts), expected| {
        let before = hosts.world.datagrams;
        event(&mut hosts);
        hosts.run_for(seconds(10));
        assert!(hosts.all_see(1, expected));
        (hosts.world.datagrams - before) / SIZE
    };
    sent_after(|_| (), Some(Present));
    let at_rest = sent_after(|_| (), Some(Present));
    let death = sent_after(|hosts| hosts.power_off(1), None) - at_rest;
    let comeback = sent_after(|hosts| hosts.start_agent(1, 2), Some(Present)) - at_rest;
    println!("a death costs {death} datagrams, and a return {comeback}");
    assert!(death <= 100 && comeback <= 100);
}

#[test]
fn a_failure_between_two_nodes_is_announced_although_neither_reports_on_the_other() {
    let mut hosts = Hosts::new(14);
    hosts.blocked.insert((0, 7));
    hosts.run_until("silence", |hosts| hosts.presence(0, 7) == Some(Silent));
    let is_known =
        |hosts: &Hosts| hosts.world.snapshot(3).view.node(id(0)).unwrap().unreached.contains_key(&id(7));
    assert!(hosts.run_until("the announcement", is_known) < seconds(2));
}

#[test]
fn a_sole_survivor_does_not_pass_the_dead_on_as_alive() {
    let mut world = Hosts::new(3).world;
    (world.nodes[1], world.nodes[2]) = (None, None);
    world.run_for(seconds(10));
    world.check = Box::new(|_, snapshot| assert!(!snapshot.alive.contains(&id(2))));
    world.boot(1, 2);
    world.run_for(seconds(10));
    assert_eq!(world.snapshot(0).alive.len(), 2);
}
