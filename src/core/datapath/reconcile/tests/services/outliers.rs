//! Who gets clients when backends are ejected on a port, or their checks time out.

use overlay_api::model::{Health, HealthCheck, HealthState, PortFaults, Preference};

use super::containers::{change, numbers, set_health};
use super::presence::chosen;
use super::*;
use crate::cluster::facts::Trouble;

/// The backends 11 on this node, and 12 to `last` on node 2.
fn world_of(last: u8) -> World {
    let mut world = world();
    for n in 13..=last {
        world.add_remote(2, backend(n, &world.network("mynet"), 1, 1));
    }
    world.view.node_view_mut(node_id(1)).fact = Some(crate::fixtures::fact(1, 1500));
    world
}

fn announce(world: &mut World, n: u8, port: u16, trouble: Trouble) {
    let fact = world.view.node_view_mut(node_id(if n == 11 { 1 } else { 2 })).fact.as_mut().unwrap();
    fact.troubles.insert((endpoint(n), port), trouble);
}

fn set_faults(world: &mut World, n: u8, state: HealthState, closed: &[u16], faults: PortFaults) {
    let closed_ports = closed.iter().copied().collect();
    let health = Health { state, closed_ports, faults, error: None, since: 0 };
    change(world, n, |endpoint| endpoint.service.as_mut().unwrap().health = Some(health));
}

fn silence(world: &mut World, n: u8) {
    set_faults(
        world,
        n,
        HealthState::Unhealthy,
        &[80],
        PortFaults { silent: [80].into(), ..PortFaults::default() },
    );
}

fn detours(world: &World) -> Vec<String> {
    let wanted = desired(world, &ServiceTables::default(), true);
    assert_eq!(wanted.tables.lookups.detours, !wanted.tables.detours.is_empty());
    let detours = wanted.tables.detours.iter().map(|((slot, asked), tables)| {
        let from = wanted.tables.backends[slot].endpoint.as_bytes()[0];
        format!("{asked}: {from} to {:?}", numbers(&wanted, tables.v4))
    });
    detours.collect()
}

#[test]
fn a_backend_that_is_out_on_one_port_keeps_the_others() {
    let mut world = world_of(13);
    announce(&mut world, 12, 9100, Trouble::Ejected);
    announce(&mut world, 13, 80, Trouble::Ejected);
    announce(&mut world, 11, 81, Trouble::Strained);
    set_faults(
        &mut world,
        11,
        HealthState::Healthy,
        &[],
        PortFaults { closed_udp: [53].into(), ..PortFaults::default() },
    );
    assert_eq!(chosen(&world), [11, 12, 13]);
    let expected = [
        "the virtual port 53/udp: 11 to [12, 13]",
        "the virtual port 9100/tcp: 12 to [11, 13]",
        "the virtual port 80/tcp: 13 to [11, 12]",
        "the published port 8080/tcp: 13 to [11, 12]",
    ];
    assert_eq!(detours(&world), expected);
    let tables = after(&world, &ServiceTables::default());
    assert_eq!(plan_services(&desired(&world, &tables, true), &tables), []);
}

#[test]
fn known_udp_clients_leave_a_backend_only_if_its_check_has_asked_their_port() {
    let mut world = world_of(13);
    set_faults(&mut world, 12, HealthState::Unhealthy, &[], PortFaults::default());
    service_mut(&mut world, 1).options.health = HealthCheck::Tcp(81);
    assert!(detours(&world).is_empty());
    service_mut(&mut world, 1).options.health = HealthCheck::Dns(53);
    assert_eq!(detours(&world), ["the virtual port 53/udp: 12 to [11, 13]"]);
}

#[test]
fn refused_checks_on_one_port_have_no_limit_and_change_no_other_port() {
    let mut world = world_of(13);
    for n in [11, 12] {
        set_health(&mut world, n, HealthState::Healthy, &[9100]);
    }
    assert_eq!(chosen(&world), [11, 12, 13]);
    assert_eq!(detours(&world), [11, 12].map(|n| format!("the virtual port 9100/tcp: {n} to [13]")));
    set_health(&mut world, 13, HealthState::Healthy, &[9100]);
    assert!(detours(&world).is_empty());
}

#[test]
fn timeouts_take_out_half_of_the_backends_at_most_and_none_if_they_hit_all() {
    let mut world = world_of(14);
    let expected = [&[11, 12, 13][..], &[11, 12], &[11, 14], &[11, 12, 13, 14]];
    for (n, expected) in [14, 13, 12, 11].into_iter().zip(expected) {
        silence(&mut world, n);
        assert_eq!(chosen(&world), expected, "from {n} on");
    }
    let tables = after(&world, &ServiceTables::default());
    assert!(tables.backends.values().all(|backend| backend.accepts));
    set_health(&mut world, 11, HealthState::Unhealthy, &[80]);
    assert_eq!(chosen(&world), [12, 13, 14], "a refusal is certain");
}

#[test]
fn ejections_and_timeouts_share_the_limit() {
    let mut world = world_of(13);
    announce(&mut world, 12, 80, Trouble::Ejected);
    silence(&mut world, 13);
    assert_eq!((chosen(&world), detours(&world)), (vec![11, 12], vec![]));
}

#[test]
fn a_spared_backend_does_not_keep_clients_from_a_healthy_one() {
    let mut world = world_of(13);
    service_mut(&mut world, 1).options.prefer = Preference::Local;
    set_health(&mut world, 12, HealthState::Healthy, &[]);
    world.add_local(backend(14, &world.network("mynet"), 1, 1));
    for n in [11, 13, 14] {
        silence(&mut world, n);
    }
    assert_eq!(chosen(&world), [12, 14]);
}

#[test]
fn an_older_node_ejects_its_backend_only_while_the_siblings_fare_well() {
    let mut world = world_of(12);
    world.view.node_view_mut(node_id(2)).fact.as_mut().unwrap().ejected.insert(endpoint(12));
    assert_eq!(chosen(&world), [11]);
    announce(&mut world, 11, 80, Trouble::Strained);
    assert_eq!(chosen(&world), [11, 12]);
}

#[test]
fn the_backends_of_a_lossy_node_are_out_while_half_of_all_fare_well() {
    let lossy = |last| {
        let mut world = world_of(last);
        world.view.lossy.insert(node_id(2));
        world
    };
    assert_eq!(chosen(&lossy(13)), [11, 12, 13]);
    let mut world = lossy(12);
    assert_eq!(chosen(&world), [11]);
    assert_eq!(after(&world, &ServiceTables::default()).backends.len(), 2, "its connections stay");
    announce(&mut world, 11, 80, Trouble::Strained);
    assert_eq!(chosen(&world), [11, 12]);
}
