//! Who gets clients when a node fails, shuts down or loses its agent.

use std::time::Duration;

use overlay_api::model::HealthState;

use super::containers::{change, numbers, set_health, tcp_backends};
use super::*;
use crate::cluster::facts::{FactStore, Presence};

/// The backends that get the new clients of the published port. They must get those of the virtual address, too.
pub(super) fn chosen(world: &World) -> Vec<u8> {
    let wanted = desired(world, &ServiceTables::default(), true);
    let of_vip = numbers(&wanted, only(wanted.tables.vips.values()).table);
    assert_eq!(tcp_backends(world, 8080).unwrap(), of_vip);
    of_vip
}

/// The backends whose flows go on.
pub(super) fn kept(world: &World) -> Vec<u8> {
    let backends = desired(world, &ServiceTables::default(), true).tables.backends;
    backends.values().map(|backend| backend.endpoint.as_bytes()[0]).collect()
}

#[test]
fn a_node_in_doubt_gets_clients_only_if_no_better_one_is_left() {
    let mut world = world();
    world.add_remote(3, backend(13, &world.network("mynet"), 1, 1));
    assert_eq!(chosen(&world), [11, 12, 13]);
    world.view.set_presence(node_id(2), Presence::Unattended);
    world.view.set_presence(node_id(3), Presence::Silent);
    assert_eq!(chosen(&world), [11]);
    set_health(&mut world, 11, HealthState::Unhealthy, &[80]);
    assert_eq!(chosen(&world), [12]);
    world.view.node_view_mut(node_id(2)).fact.as_mut().unwrap().shuts_down = true;
    assert_eq!(chosen(&world), [12]);
    world.view.set_presence(node_id(2), Presence::Lost);
    assert_eq!(chosen(&world), [13]);
    world.view.set_presence(node_id(3), Presence::Lost);
    assert_eq!(chosen(&world), [12, 13]);
}

#[test]
fn a_host_that_shuts_down_gives_its_own_clients_to_others() {
    let mut world = world();
    let own = crate::cluster::facts::NodeFact { shuts_down: true, ..crate::fixtures::fact(1, 1500) };
    world.view.node_view_mut(world.me).fact = Some(own);
    assert_eq!((chosen(&world), kept(&world)), (vec![12], vec![11, 12]));
}

#[test]
fn flows_end_only_when_their_node_is_lost_and_another_backend_can_take_them() {
    let mut world = world();
    for (presence, expected) in
        [(Presence::Unattended, &[11, 12][..]), (Presence::Silent, &[11, 12]), (Presence::Lost, &[11])]
    {
        world.view.set_presence(node_id(2), presence);
        assert_eq!(kept(&world), expected, "{presence:?}");
    }
    set_health(&mut world, 11, HealthState::Unhealthy, &[80]);
    assert_eq!(kept(&world), [11, 12]);
}

#[test]
fn a_restarted_agent_keeps_the_backends_of_a_node_that_answers_but_sends_no_facts() {
    let mut world = world();
    let before = after(&world, &ServiceTables::default());
    world.view = Default::default();
    world.view.add_unheard(node_id(2), IpAddr::from([192, 0, 2, 2]));
    for (presence, backends) in [(Presence::Unattended, 2), (Presence::Lost, 1)] {
        world.view.set_presence(node_id(2), presence);
        assert_eq!(after(&world, &before).backends.len(), backends, "{presence:?}");
    }
}

/// Flows name their backends by slot, and a backend that is removed for a moment gets another one.
#[test]
fn a_restarted_agent_keeps_the_backends_of_a_node_whose_facts_arrive_in_pieces() {
    let mut world = world();
    world.add_remote(2, backend(13, &world.network("mynet"), 1, 1));
    let before = after(&world, &ServiceTables::default());
    let endpoints = Vec::from_iter(world.view.endpoints_of(node_id(2)).cloned());
    let mut owner = FactStore::new(node_id(2), 1);
    // A node's own record changes often, so it comes last.
    for mtu in [1400, 1500] {
        owner.announce(&crate::fixtures::fact(2, mtu), &endpoints);
    }
    let mut store = FactStore::new(world.me, 1);
    for change in 0..owner.head() {
        owner.own_chunks(change, change + 1, usize::MAX).into_iter().for_each(|piece| _ = store.merge(piece));
        world.view = store.view(&[node_id(2)].into());
        let complete = store.has_complete_facts(node_id(2));
        assert_eq!(desired(&world, &before, complete).tables.backends, before.backends, "after {change}");
    }
    assert_eq!(world.view.endpoint_count(), 2);
}

/// The number of backends in the tables after node 2 has been out of reach for so many seconds.
fn after_silence(world: &mut World, seconds: u64) -> usize {
    let (before, view) = (after(world, &ServiceTables::default()), world.view.clone());
    world.view = view.only(&[world.me]);
    world.view.add_departed(node_id(2), crate::fixtures::fact(2, 1500));
    world.lost_for = [(IpAddr::from([192, 0, 2, 2]), Duration::from_secs(seconds))].into();
    let tables = after(world, &before);
    assert!(tables.backends.values().all(|it| !it.accepts || it.endpoint.as_bytes()[0] != 12));
    world.view = view;
    tables.backends.len()
}

#[test]
fn flows_wait_for_a_node_out_of_reach_as_long_as_that_can_help() {
    let mut world = world();
    assert_eq!(after_silence(&mut world, 6), 1);
    service_mut(&mut world, 1).options.reset_after = "1m".parse().unwrap();
    assert_eq!([59, 60].map(|seconds| after_silence(&mut world, seconds)), [2, 1]);
    world.attachments.values_mut().for_each(|it| it.endpoint.service = None);
    assert_eq!([899, 900].map(|seconds| after_silence(&mut world, seconds)), [1, 0]);
}

#[test]
fn the_label_of_a_backend_on_any_node_lets_flows_wait() {
    for (backend, expected) in [(None, &[11][..]), (Some(11), &[11, 12]), (Some(12), &[11, 12])] {
        let mut world = world();
        if let Some(n) = backend {
            change(&mut world, n, |it| {
                it.labels = [("overlay.reset-after".to_owned(), "1m".to_owned())].into();
            });
        }
        world.view.set_presence(node_id(2), Presence::Lost);
        world.lost_for = [(IpAddr::from([192, 0, 2, 2]), Duration::from_secs(59))].into();
        assert_eq!(kept(&world), expected, "{backend:?}");
    }
}

#[test]
fn an_ejected_backend_keeps_its_flows_and_gets_new_ones_only_if_no_other_can() {
    let mut world = world();
    let eject = |world: &mut World, node, backend| {
        let ejected = [EndpointId::from_bytes([backend; 16])].into();
        let fact = crate::cluster::facts::NodeFact { ejected, ..crate::fixtures::fact(node, 1500) };
        world.view.node_view_mut(node_id(node)).fact = Some(fact);
    };
    eject(&mut world, 2, 12);
    assert_eq!((chosen(&world), kept(&world)), (vec![11], vec![11, 12]));
    eject(&mut world, 1, 11);
    assert_eq!(chosen(&world), [11, 12]);
}

#[test]
fn a_backend_with_the_weight_0_keeps_its_flows_and_the_option_comes_before_the_label() {
    let mut world = world();
    let mut idle = backend(13, &world.network("mynet"), 1, 1);
    idle.endpoint.labels.insert("overlay.weight".to_owned(), "0".to_owned());
    world.add_remote(3, idle);
    assert_eq!((chosen(&world), kept(&world)), (vec![11, 12], vec![11, 12, 13]));
    service_mut(&mut world, 1).options.weights = "c11=0,c13=7".parse().unwrap();
    assert_eq!((chosen(&world), kept(&world)), (vec![12, 13], vec![11, 12, 13]));
    let backends = desired(&world, &ServiceTables::default(), true).tables.backends;
    assert_eq!(backends.values().map(|backend| backend.weight.get()).max(), Some(7));
}
