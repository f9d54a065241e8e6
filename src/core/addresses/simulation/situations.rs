//! Single histories, each with what must happen in it.

use overlay_api::model::Announcement::{Arp, Hook};
use overlay_api::model::MoveReason;

use super::cloud::Service;
use super::cluster::Cluster;
use super::world::{Fault, World};
use crate::addresses::TestResult;

#[test]
fn the_last_node_takes_an_address_only_by_the_word_of_the_lan() {
    for (size, announce, expected) in [(2, Arp, 1), (3, Arp, 1), (2, Hook, 0)] {
        let mut cluster = Cluster::new(World::of(size, announce, 1));
        let mut faults = Vec::new();
        for _ in 1..size {
            faults.extend(cluster.announcers().into_iter().map(Fault::PowerCut));
            cluster.run_with(&faults, 150);
        }
        assert_eq!(cluster.announcers().len(), expected, "{size} nodes with {announce}");
    }
}

#[test]
fn a_holder_that_fails_the_constraints_falls_silent_without_a_successor() {
    for announce in [Arp, Hook] {
        let mut cluster = Cluster::new(World::of(3, announce, 1));
        cluster.run_with(&[0, 1, 2].map(Fault::Drain), 100);
        assert_eq!(cluster.announcers(), [0], "a drain is no reason, with {announce}");
        cluster.run_with(&[0, 1, 2].map(Fault::Unmet), 100);
        assert!(cluster.announcers().is_empty(), "{announce}");
        cluster.run_with(&[1, 2].map(Fault::Unmet), 100);
        assert!(cluster.works() && cluster.announcers() == [0], "{announce}");
    }
}

#[test]
fn an_agent_that_stays_away_loses_the_address_and_its_data_path_falls_silent() {
    let mut cluster = Cluster::new(World::of(3, Arp, 1));
    let before = cluster.announcers();
    cluster.run_with(&[Fault::AgentStops(before[0])], 300);
    assert_eq!(cluster.claims.last().unwrap().reason, MoveReason::AgentAway);
    assert!(cluster.announcers().len() == 1 && cluster.announcers() != before);
}

#[test]
fn an_agent_that_stays_away_keeps_the_address_from_less_fit_nodes() {
    let mut cluster = Cluster::new(World::of(3, Arp, 1));
    cluster.run_with(&[Fault::AgentStops(0), Fault::NoBackend(1), Fault::NoRoute(2)], 400);
    assert_eq!(cluster.announcers(), [0]);
}

#[test]
fn an_agent_that_returns_late_keeps_the_address_from_less_fit_nodes() {
    let mut cluster = Cluster::new(World::of(3, Arp, 1));
    let lacks = [Fault::NoBackend(1), Fault::NoRoute(2)];
    cluster.run_with(&[Fault::AgentStops(0), lacks[0], lacks[1]], 400);
    cluster.run_with(&lacks, 100);
    assert_eq!((cluster.announcers(), cluster.claims.len()), (vec![0], 1), "{:?}", cluster.claims);
}

#[test]
fn an_agent_that_returns_but_never_advertises_loses_the_address_after_a_new_wait() {
    let mut cluster = Cluster::new(World::of(3, Arp, 1));
    cluster.run_with(&[Fault::AgentStops(0)], 150);
    cluster.run_with(&[Fault::AgentStalls(0)], 150);
    assert_eq!(cluster.claims.len(), 1, "{:?}", cluster.claims);
    cluster.run_with(&[Fault::AgentStalls(0)], 150);
    assert_eq!(cluster.claims.last().unwrap().reason, MoveReason::AgentAway);
    assert!(cluster.announcers().len() == 1 && cluster.announcers() != [0]);
}

#[test]
fn an_api_that_fails_for_all_moves_nothing_and_gets_few_calls() {
    for answer in [TestResult::No, TestResult::Unknown] {
        let mut cluster = Cluster::new(World::of(3, Hook, 1));
        cluster.run_with(&[Fault::Api(Service::Fails(answer))], 1800);
        cluster.run_with(&[], 900);
        assert!(cluster.claims.len() == 1 && cluster.works(), "{:?}", cluster.claims);
        assert!(cluster.cloud.calls < 80, "{} calls", cluster.cloud.calls);
    }
}

#[test]
fn a_drained_holder_keeps_the_address_until_the_cloud_has_moved_it() {
    let mut cluster = Cluster::new(World::of(3, Hook, 1));
    cluster.run_with(&[Fault::Drain(0), Fault::Api(Service::Fails(TestResult::No))], 200);
    assert_eq!((cluster.announcers(), cluster.cloud.leads_to), (vec![0], Some(0)));
    cluster.run_with(&[Fault::Drain(0)], 300);
    assert!(cluster.works() && cluster.announcers() != [0]);
}

#[test]
fn the_claim_follows_a_call_that_takes_effect_before_or_after_its_answer() {
    for late in [
        Service::Late(1, 500, TestResult::Yes),
        Service::Late(1, 1, TestResult::No),
        Service::Late(1, 500, TestResult::Unknown),
    ] {
        let mut cluster = Cluster::new(World::of(3, Hook, 1));
        cluster.user_moves = Some((2, 2));
        cluster.run_with(&[Fault::Api(late)], 30);
        assert!(cluster.works() && cluster.announcers() == [2], "{late:?}");
    }
    let mut cluster = Cluster::new(World::of(3, Hook, 1));
    cluster.user_moves = Some((2, 2));
    cluster.run_with(&[Fault::Api(Service::Late(200, 1, TestResult::No))], 150);
    assert!(cluster.works() && cluster.announcers() == [0]);
    cluster.run_with(&[], 150);
    assert!(cluster.works());
}

#[test]
fn a_holder_that_returns_before_the_cloud_has_moved_the_address_has_it_again() {
    let mut cluster = Cluster::new(World::of(3, Hook, 1));
    let outage = Fault::Api(Service::Fails(TestResult::No));
    cluster.run_with(&[outage, Fault::PowerCut(0)], 100);
    cluster.run_with(&[outage], 30);
    assert!(cluster.works() && cluster.announcers() == [0]);
}

#[test]
fn a_failover_passes_a_node_whose_hook_is_broken() {
    let mut cluster = Cluster::new(World::of(3, Hook, 1));
    cluster.run_with(&[Fault::PowerCut(0), Fault::HookBroken(1)], 30);
    assert!(cluster.works() && cluster.announcers() == [2]);
}

#[test]
fn an_address_goes_to_the_fittest_node_and_stays() {
    for announce in [Arp, Hook] {
        let mut cluster = Cluster::new(World::of(3, announce, 1));
        let claims = cluster.claims.len();
        cluster.run_with(&[Fault::NoBackend(0), Fault::NoBackend(1)], 20);
        assert_eq!(cluster.announcers(), [0], "a short fault moves it");
        cluster.run(60);
        cluster.run_with(&[], 200);
        assert!(cluster.works(), "{announce}");
        assert_eq!((cluster.announcers(), cluster.claims.len()), (vec![2], claims + 1), "{announce}");
    }
}

#[test]
fn a_rolling_update_of_a_proxy_moves_the_address_only_to_where_the_proxy_answers() {
    let mut cluster = Cluster::new(World::of(3, Arp, 1));
    let claims = cluster.claims.len();
    let elsewhere = [Fault::NoBackend(1), Fault::NoBackend(2)];
    cluster.run_with(&[&elsewhere[..], &[Fault::NoBackend(0)]].concat(), 100);
    cluster.run_with(&elsewhere, 100);
    assert_eq!(cluster.claims.len(), claims, "the only backend was replaced");
    for (ticks, moves) in [(20, 0), (100, 2)] {
        for replaced in [0, 1] {
            cluster.run_with(&[Fault::NoBackend(2)], 10);
            cluster.run_with(&[Fault::NoBackend(2), Fault::NoBackend(replaced)], ticks);
        }
        assert_eq!(cluster.claims.len(), claims + moves, "each backend was away for {ticks} ticks");
    }
    assert!(cluster.works() && cluster.harms.is_empty());
}

#[test]
fn a_user_moves_an_address_to_a_node() {
    for announce in [Arp, Hook] {
        let mut cluster = Cluster::new(World::of(3, announce, 1));
        cluster.user_moves = Some((2, 2));
        cluster.run(300);
        assert!(cluster.works() && cluster.announcers() == [2], "{announce}");
    }
}

#[test]
fn a_node_at_home_that_starts_while_it_is_cut_off_takes_nothing_from_the_office() {
    for is_anchored in [false, true] {
        let mut cluster = Cluster::new(World { at_home: 1, is_anchored, ..World::of(2, Arp, 1) });
        cluster.run_with(&[Fault::PowerCut(1)], 10);
        cluster.run_with(&[Fault::CutOff(1)], 100);
        cluster.run_with(&[], 100);
        assert!(cluster.works() && cluster.harms.is_empty(), "{:?}", cluster.harms);
    }
}

#[test]
fn nodes_at_home_get_no_address_of_the_office_even_if_that_fails() {
    for (size, at_home) in [(2, 1), (3, 1), (3, 2), (4, 2), (5, 2)] {
        for is_anchored in [false, true] {
            let world = World { at_home, is_anchored, first: size - 1, ..World::of(size, Arp, 1) };
            let mut cluster = Cluster::new(world);
            cluster.run_with(&Vec::from_iter((0..size - at_home).map(Fault::PowerCut)), 300);
            cluster.run_with(&[], 100);
            let is_at_home = |n: u8| world.is_at_home(n.into());
            assert!(cluster.works(), "{world:?}");
            assert!(!cluster.claims.iter().any(|claim| is_at_home(claim.holder.as_bytes()[0])), "{world:?}");
        }
    }
}
