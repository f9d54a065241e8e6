//! Who gets clients if a service has a preference, or if it or its network has constraints.

use overlay_api::model::{HealthState, Preference};

use super::containers::set_health;
use super::presence::{chosen, kept};
use super::*;
use crate::cluster::facts::Presence;
use crate::datapath::reconcile::plan::{plan_tables, spare_peers};
use crate::datapath::reconcile::tables::{Destination, Tables};
use crate::fixtures::{set_zone, zone_a};

#[test]
fn preferred_backends_get_new_clients_while_they_are_healthy_and_all_keep_their_flows() {
    let mut world = world();
    world.add_remote(3, backend(13, &world.network("mynet"), 1, 1));
    world.round_trips = [(2, 1), (3, 40)].map(|(n, time)| (node_id(n), Duration::from_millis(time))).into();
    let both = |world: &mut World| {
        [Preference::Local, Preference::Nearest].map(|prefer| {
            service_mut(world, 1).options.prefer = prefer;
            assert_eq!(kept(world), [11, 12, 13]);
            chosen(world)
        })
    };
    assert_eq!(both(&mut world), [vec![11], vec![11, 12]]);
    set_health(&mut world, 11, HealthState::Unhealthy, &[80]);
    assert_eq!(both(&mut world), [vec![12, 13], vec![12]]);
    world.view.set_presence(node_id(2), Presence::Silent);
    assert_eq!(both(&mut world), [[13], [13]]);
}

/// The world with a constraint on the service, and that with one on its network. Both nodes meet it.
fn constrained_worlds() -> [World; 2] {
    let mut world = world();
    [1, 2].into_iter().for_each(|n| set_zone(&mut world.intent, n, "a"));
    let [mut of_service, mut of_network] = [world.clone(), world];
    service_mut(&mut of_service, 1).options.constraints = zone_a();
    of_network.intent.networks.values_mut().for_each(|network| network.options.constraints = zone_a());
    [of_service, of_network]
}

#[test]
fn a_node_outside_the_constraints_has_no_backend_but_still_forwards_clients() {
    for (outside, left) in [(1, 12), (2, 11)] {
        for mut world in constrained_worlds() {
            assert_eq!(chosen(&world), [11, 12]);
            set_zone(&mut world.intent, outside, "b");
            assert_eq!([chosen(&world), kept(&world)], [[left], [left]]);
        }
    }
}

#[test]
fn a_node_that_sends_no_facts_does_not_stay_in_the_tables_against_a_constraint() {
    let vtep = IpAddr::from([192, 0, 2, 2]);
    for (mut world, stays_in_network) in constrained_worlds().into_iter().zip([true, false]) {
        let before = after(&world, &ServiceTables::default());
        let key = (world.network("mynet").vni, MacAddr::locally_administered([2; 6]));
        let fdb =
            Tables { fdb: [(key, Destination::Remote { vtep, forward: false })].into(), ..Tables::default() };
        world.view = Default::default();
        world.view.add_unheard(node_id(2), vtep);
        let left = |world: &World| {
            let mut plan = plan_tables(&Tables::default(), &fdb, true);
            spare_peers(&mut plan, &fdb, &world.intent, |_| true);
            (after(world, &before).backends.len(), plan.is_empty())
        };
        assert_eq!(left(&world), (2, true));
        set_zone(&mut world.intent, 2, "b");
        assert_eq!(left(&world), (1, stays_in_network));
    }
}
