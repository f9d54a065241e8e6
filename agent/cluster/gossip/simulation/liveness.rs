//! The data path decides who is alive.

use std::time::Duration;

use overlay_core::cluster::facts::Presence::{self, Lost, Present, Silent, Unattended};
use overlay_core::cluster::reachability::WATCHED_PEERS;

use super::data_path::Hosts;
use super::size::chosen_size;
use super::world::id;

const MINUTE: Duration = Duration::from_secs(60);

/// Fails the test if a node relies less than this on one of the first `size` hosts.
fn expect_at_least(hosts: &mut Hosts, size: usize, least: Presence) {
    hosts.world.check = Box::new(move |index, snapshot| {
        for other in (0..size).map(id) {
            let is_shown = snapshot.view.endpoints_of(other).next().is_some();
            assert!(is_shown && snapshot.view.presence(other) >= least, "{index} doubts {other}");
        }
    });
}

#[test]
fn a_host_without_power_gets_no_clients_after_about_a_second() {
    for (size, limit) in [(3, 900), (chosen_size(30), 1500)] {
        fail_and_return(size, Duration::from_millis(limit));
    }
}

// This needs an optimized build; `make sim` runs it.
#[cfg(not(debug_assertions))]
#[test]
fn a_thousand_nodes() {
    fail_and_return(1000, Duration::from_millis(1500));
}

fn fail_and_return(size: usize, limit: Duration) {
    let mut hosts = Hosts::new(size);
    let at_rest = hosts.run_for(Duration::from_secs(10));
    // Five small requests a second to each watched peer, and a round of three in five seconds to each peer.
    assert!(at_rest <= WATCHED_PEERS * 5 + size * 3 / 5, "{at_rest} requests a second");

    hosts.power_off(1);
    let noticed = hosts.run_until("silence", |hosts| hosts.all_see(1, Some(Silent)));
    assert!(noticed <= limit, "{size} nodes: {noticed:?}");
    let withdrawn = noticed + hosts.run_until("the withdrawal", |hosts| hosts.all_see(1, None));
    assert!((5..10).contains(&withdrawn.as_secs()), "{size} nodes: {withdrawn:?}");
    hosts.start_agent(1, 2);
    let returned = hosts.run_until("the return", |hosts| hosts.all_see(1, Some(Present)));
    assert!(returned < Duration::from_secs(5), "{size} nodes: {returned:?}");
    println!(
        "{size} nodes: {at_rest} requests a second; no clients after {noticed:?}, no endpoints after {withdrawn:?}"
    );
}

#[test]
fn a_host_that_has_announced_a_restart_is_not_waited_for_without_power() {
    let mut hosts = Hosts::new(3);
    hosts.world.leave(1, 2 * MINUTE);
    hosts.power_off(1);
    assert!(hosts.run_until("the withdrawal", |hosts| hosts.all_see(1, None)) < Duration::from_secs(10));
    assert_eq!(hosts.world.snapshot(0).alive.len(), 2);
}

#[test]
fn a_host_whose_agent_is_away_keeps_its_endpoints() {
    let mut hosts = Hosts::new(12);
    expect_at_least(&mut hosts, 12, Unattended);
    hosts.world.nodes[1] = None;
    hosts.run_for(MINUTE);
    assert!(hosts.all_see(1, Some(Unattended)));

    // A node that starts meanwhile removes nothing before it is settled.
    hosts.world.check = Box::new(|_, snapshot| {
        assert!(!snapshot.settled || snapshot.view.endpoints_of(id(1)).next().is_some());
    });
    hosts.start_agent(2, 2);
    hosts.run_for(MINUTE);
    assert!(hosts.all_see(1, Some(Unattended)));

    hosts.world.check = Box::new(|_, _| ());
    hosts.blocked.extend((0..12).map(|other| (other, 1)));
    hosts.run_until("the withdrawal", |hosts| hosts.all_see(1, None));
    hosts.blocked.clear();
    hosts.run_until("its return without an agent", |hosts| hosts.all_see(1, Some(Unattended)));
}

#[test]
fn an_agent_that_starts_slowly_takes_no_host_for_dead_that_it_has_not_asked() {
    let mut hosts = Hosts::new(3);
    hosts.world.nodes[1] = None;
    hosts.run_for(Duration::from_secs(20));
    hosts.world.check = Box::new(|_, snapshot| {
        assert!(!snapshot.settled || snapshot.view.endpoints_of(id(1)).next().is_some());
    });
    hosts.start_agent(2, 2);
    hosts.load_programs(2, Duration::from_secs(10));
    hosts.run_for(Duration::from_secs(20));
    assert!(hosts.all_see(1, Some(Unattended)));
}

#[test]
fn blocked_gossip_withdraws_no_endpoint() {
    let mut hosts = Hosts::new(3);
    expect_at_least(&mut hosts, 3, Unattended);
    hosts.world.partition.insert(1);
    hosts.run_for(MINUTE);
    assert!(hosts.all_see(1, Some(Unattended)));
}

#[test]
fn a_blocked_data_port_concerns_only_its_two_nodes() {
    let mut hosts = Hosts::new(4);
    hosts.blocked.insert((1, 2));
    let noticed = hosts.run_until("silence", |hosts| hosts.presence(1, 2) == Some(Silent));
    assert!(noticed < Duration::from_secs(1), "{noticed:?}");
    hosts.run_for(MINUTE);
    let opinions =
        [(1, 2), (2, 1), (0, 2), (3, 1)].map(|(index, other)| hosts.presence(index, other).unwrap());
    assert_eq!(opinions, [Lost, Lost, Present, Present]);
    hosts.blocked.clear();
    assert!(hosts.run_until("the cure", |hosts| hosts.all_see(2, Some(Present))) < Duration::from_secs(2));
}

#[test]
fn loss_distance_and_a_busy_cpu_make_no_node_flap() {
    for round_trip in [1, 300] {
        let mut hosts = Hosts::new(10);
        expect_at_least(&mut hosts, 10, Unattended);
        hosts.round_trip = Duration::from_millis(round_trip);
        (hosts.world.loss, hosts.stalls) = (0.1, (0.02, Duration::from_secs(3)));
        let requests = hosts.run_for(3 * MINUTE);
        assert!(requests < WATCHED_PEERS * 10, "{requests} requests a second");
    }
}
