//! A pass that computes only the services that a change concerns does what one does that computes all.

use std::time::Duration;

use proptest::prelude::*;

use super::events::{Event, apply_event, event, initial_world};
use crate::cluster::facts::Presence;
use crate::datapath::reconcile::desired::ServiceIndex;
use crate::datapath::reconcile::plan::plan_services;
use crate::datapath::reconcile::properties::Visits;
use crate::datapath::reconcile::tables::{ServiceAction, ServiceTables};
use crate::datapath::reconcile::tests::services::{desired, on_host};
use crate::fixtures::{World, attachment, bare_service, create, fact, network, node_id, publish};

/// An event, or one that only the index has to tell from the others.
#[derive(Debug, Clone)]
enum Step {
    Event(Event),
    /// A service with ports that no other one has, for all clients or for some.
    ServeApart(u8, bool),
    /// A local endpoint gets this port of its own, or none.
    OwnPort(Option<u16>),
    /// A network becomes internal, or the opposite.
    Internal,
    /// This node observes that of another one.
    Observe(u8, Presence),
    /// A node becomes lossy, or the opposite.
    Lossy(u8),
    /// A node is taken for dead, and has been silent for so many seconds.
    Depart(u8, u64),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => event().prop_map(Step::Event),
        6 => (1u8..6, any::<bool>()).prop_map(|(n, is_restricted)| Step::ServeApart(n, is_restricted)),
        1 => prop::option::of(prop::sample::select(&[2, 8001, 9000][..])).prop_map(Step::OwnPort),
        1 => Just(Step::Internal),
        3 => (2u8..4, prop::sample::select(&[Presence::Lost, Presence::Silent, Presence::Present][..]))
            .prop_map(|(n, presence)| Step::Observe(n, presence)),
        1 => (2u8..4).prop_map(Step::Lossy),
        2 => (2u8..4, prop::sample::select(&[5, 100_000][..])).prop_map(|(n, seconds)| Step::Depart(n, seconds)),
    ]
}

fn take(world: &mut World, step: &Step) {
    match *step {
        Step::Event(ref event) => apply_event(world, event),
        Step::ServeApart(n, is_restricted) => {
            apply_event(world, &Event::Remove { service: n });
            let mut service = bare_service(n, &[&world.network("dual")]);
            service.publish.push(publish(&format!("{}", 8000 + u16::from(n)), 80));
            if is_restricted {
                service.options.allow_from = "192.0.2.0/24".parse().unwrap();
            }
            world.intent.services.insert(service.id, service);
        }
        Step::OwnPort(port) => {
            let mut own = attachment(50, &world.network("mynet"), [10, 1, 0, 50]);
            own.ports.extend(port.map(|port| publish(&port.to_string(), 80)));
            world.add_local(own);
        }
        Step::Observe(n, presence) => world.view.set_presence(node_id(n), presence),
        Step::Lossy(n) => world.view.lossy = &world.view.lossy ^ &[node_id(n)].into(),
        Step::Depart(n, seconds) => {
            apply_event(world, &Event::NodeDies { node: n });
            world.view.add_departed(node_id(n), fact(n, 1500));
            world.lost_for.insert(fact(n, 1500).vtep, Duration::from_secs(seconds));
        }
        Step::Internal => {
            let mut network = world.network("mynet");
            network.options.internal ^= true;
            world.intent.networks.insert(network.id, network);
        }
    }
}

fn whole_plan(world: &World, tables: &ServiceTables) -> Vec<ServiceAction> {
    plan_services(&desired(world, tables, true), tables)
}

fn index_of(world: &World, tables: &ServiceTables) -> ServiceIndex {
    on_host(world, tables, ServiceIndex::of)
}

/// The plan for a part of the services, with the number of services that it has computed.
fn small_plan(
    index: &mut ServiceIndex,
    world: &World,
    tables: &ServiceTables,
    is_short: bool,
    visits: &mut Visits,
) -> Option<(Vec<ServiceAction>, usize)> {
    let (desired, observed) = on_host(world, tables, |input| {
        if is_short {
            return index.follow_backends(input);
        }
        index.follow(input, visits.next(world, None, |position, _| position).as_ref())
    })?;
    Some((plan_services(&desired, &observed), desired.tables.services.len()))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn small_plans_equal_the_whole_plan(
        passes in prop::collection::vec((prop::collection::vec(step(), 1..3), any::<bool>()), 1..40),
    ) {
        let (mut world, mut tables) = (initial_world(), ServiceTables::default());
        whole_plan(&world, &tables).iter().for_each(|action| tables.apply(action));
        let (mut index, mut visits) = (index_of(&world, &tables), Visits::default());
        for (steps, may_be_short) in passes {
            let rest = (world.intent.clone(), world.attachments.clone(), world.now, world.lost_for.clone());
            steps.iter().for_each(|step| take(&mut world, step));
            let is_remote = rest == (world.intent.clone(), world.attachments.clone(), world.now, world.lost_for.clone());
            let small = small_plan(&mut index, &world, &tables, is_remote && may_be_short, &mut visits);
            let whole = whole_plan(&world, &tables);
            whole.iter().for_each(|action| tables.apply(action));
            match small {
                Some((small, _)) => {
                    prop_assert_eq!(small, whole);
                    prop_assert_eq!(&index, &index_of(&world, &tables));
                }
                None => index = index_of(&world, &tables),
            }
        }
    }
}

#[test]
fn a_change_computes_only_the_service_that_it_concerns() {
    let (mut world, mut tables) = (initial_world(), ServiceTables::default());
    for n in 1..=30 {
        take(&mut world, &Step::ServeApart(n, false));
        apply_event(&mut world, &Event::Attach { n: 2 * n, node: 1 + n % 2, service: n, weight: 1 });
    }
    whole_plan(&world, &tables).iter().for_each(|action| tables.apply(action));
    let (mut index, mut visits) = (index_of(&world, &tables), Visits::default());
    let mut computed = |world: &World, is_short| {
        let (plan, services) = small_plan(&mut index, world, &tables, is_short, &mut visits).unwrap();
        assert_eq!(plan, whole_plan(world, &tables));
        plan.iter().for_each(|action| tables.apply(action));
        services
    };
    for (step, is_short, services) in [
        (Step::Event(Event::Attach { n: 100, node: 2, service: 2, weight: 1 }), true, 1),
        (Step::Event(Event::Attach { n: 102, node: 1, service: 3, weight: 1 }), false, 1),
        (Step::ServeApart(31, false), false, 1),
        (Step::ServeApart(4, true), false, 1),
        (Step::Event(Event::Drain { service: 5, n: 10 }), false, 1),
        (Step::Event(Event::Remove { service: 6 }), false, 0),
        (Step::Event(Event::Attach { n: 104, node: 3, service: 7, weight: 1 }), false, 1),
        (Step::Observe(3, Presence::Silent), false, 1),
        (Step::Depart(3, 5), false, 1),
        (Step::Depart(3, 6), false, 0),
    ] {
        take(&mut world, &step);
        assert_eq!(computed(&world, is_short), services, "{step:?}");
    }
    network(&mut world.intent, create(3, "other", &[])).unwrap();
    assert_eq!(computed(&world, false), 0);
}

#[test]
fn the_id_of_a_dead_nodes_backend_means_nothing_in_a_service_of_another_node() {
    let (mut world, mut tables) = (initial_world(), ServiceTables::default());
    let attach = |n, node, service| Step::Event(Event::Attach { n, node, service, weight: 1 });
    let services = [1, 3].map(|n| Step::ServeApart(n, false));
    for step in services.into_iter().chain([attach(16, 2, 1), attach(14, 3, 3), Step::Depart(3, 5)]) {
        take(&mut world, &step);
        whole_plan(&world, &tables).iter().for_each(|action| tables.apply(action));
    }
    assert_eq!(tables.backends.len(), 2);
    let mut index = index_of(&world, &tables);
    take(&mut world, &attach(14, 2, 1));
    let (small, _) = small_plan(&mut index, &world, &tables, true, &mut Visits::default()).unwrap();
    assert_eq!(small, whole_plan(&world, &tables));
    small.iter().for_each(|action| tables.apply(action));
    assert_eq!(tables.backends.len(), 3);
}
