//! Who gets clients when a host has come back with an earlier release.

use overlay_api::model::HealthState;

use super::containers::{change, set_health};
use super::presence::{chosen, kept};
use super::*;
use crate::cluster::facts::Presence;
use crate::fixtures::{set_mark, set_release};

/// The backend 11 on this node has the release r2, and the backend 12 on node 2 has r1.
fn with_releases() -> World {
    let mut world = world();
    change(&mut world, 11, |endpoint| set_release(endpoint, "r2/amd64/a"));
    change(&mut world, 12, |endpoint| set_release(endpoint, "r1/amd64/a"));
    world
}

/// The backends to which a client with an affinity returns.
fn accepting(world: &World) -> Vec<u8> {
    let backends = desired(world, &ServiceTables::default(), true).tables.backends;
    backends.values().filter(|it| it.accepts).map(|it| it.endpoint.as_bytes()[0]).collect()
}

#[test]
fn an_outdated_backend_gets_clients_only_if_no_current_one_serves() {
    let mut world = with_releases();
    assert_eq!(chosen(&world), [11, 12]);
    set_mark(&mut world.intent, 2, "r2/amd64/a");
    assert_eq!((chosen(&world), accepting(&world), kept(&world)), (vec![11], vec![11], vec![11, 12]));
    set_health(&mut world, 11, HealthState::Unhealthy, &[80]);
    assert_eq!((chosen(&world), accepting(&world)), (vec![12], vec![12]));
    set_health(&mut world, 11, HealthState::Healthy, &[]);
    service_mut(&mut world, 1).drained.insert(endpoint(11), 0);
    assert_eq!(chosen(&world), [12]);
}

#[test]
fn a_node_prefers_a_current_backend_elsewhere_to_its_own_outdated_one() {
    let mut world = with_releases();
    service_mut(&mut world, 1).options.prefer = overlay_api::model::Preference::Local;
    set_mark(&mut world.intent, 1, "r1/amd64/a");
    for (presence, expected) in [(Presence::Present, 12), (Presence::Unattended, 12), (Presence::Silent, 11)]
    {
        world.view.set_presence(node_id(2), presence);
        assert_eq!(chosen(&world), [expected], "{presence:?}");
    }
}

#[test]
fn a_release_is_current_if_a_node_without_a_mark_serves_it() {
    let mut world = with_releases();
    set_mark(&mut world.intent, 2, "r0/amd64/a");
    assert_eq!(chosen(&world), [11]);
    change(&mut world, 12, |endpoint| set_release(endpoint, "r2/amd64/a"));
    assert_eq!(chosen(&world), [11, 12]);
}
