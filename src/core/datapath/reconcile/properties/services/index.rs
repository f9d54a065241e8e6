//! A short pass for changed backends does what a whole pass does.

use proptest::prelude::*;

use super::events::{Event, apply_event, event, initial_world};
use crate::cluster::facts::View;
use crate::datapath::reconcile::desired::ServiceIndex;
use crate::datapath::reconcile::plan::plan_services;
use crate::datapath::reconcile::scope;
use crate::datapath::reconcile::tables::{ServiceAction, ServiceTables};
use crate::datapath::reconcile::tests::services::{desired, on_host};
use crate::fixtures::{World, bare_service, publish};

fn whole_plan(world: &World, tables: &ServiceTables) -> Vec<ServiceAction> {
    plan_services(&desired(world, tables, true), tables)
}

fn index_of(world: &World, tables: &ServiceTables) -> ServiceIndex {
    ServiceIndex::of(world.me, &world.intent, &world.view, tables)
}

/// The plan of a short pass, with the number of backends that it has looked at.
fn short_plan(
    index: &mut ServiceIndex,
    world: &World,
    before: &View,
    tables: &ServiceTables,
) -> Option<(Vec<ServiceAction>, usize)> {
    let nodes = scope::only_endpoints(world.me, before, &world.view)?;
    let (desired, observed) = on_host(world, tables, |host, found| {
        index.follow(host, &world.intent, ([before, &world.view], &nodes), &world.attachments, found)
    })?;
    Some((plan_services(&desired, &observed), desired.tables.backends.len()))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn short_plans_equal_the_whole_plan(events in prop::collection::vec(event(), 1..60)) {
        let (mut world, mut tables) = (initial_world(), ServiceTables::default());
        let mut index = index_of(&world, &tables);
        for event in events {
            let (before, rest) = (world.view.clone(), (world.intent.clone(), world.attachments.clone(), world.now));
            apply_event(&mut world, &event);
            let is_remote = rest == (world.intent.clone(), world.attachments.clone(), world.now);
            let short = is_remote.then(|| short_plan(&mut index, &world, &before, &tables)).flatten();
            let whole = whole_plan(&world, &tables);
            whole.iter().for_each(|action| tables.apply(action));
            match short {
                Some((short, _)) => {
                    prop_assert_eq!(short, whole);
                    prop_assert_eq!(&index, &index_of(&world, &tables));
                }
                None => index = index_of(&world, &tables),
            }
        }
    }
}

#[test]
fn one_more_backend_visits_only_those_of_its_service() {
    let (mut world, mut tables) = (initial_world(), ServiceTables::default());
    for n in 1..=3 {
        let mut service = bare_service(n, &[&world.network("dual")]);
        service.publish.push(publish(&format!("800{n}"), 80));
        world.intent.services.insert(service.id, service);
        apply_event(&mut world, &Event::Attach { n: 10 + 2 * n, node: 2, service: n, weight: 1 });
    }
    whole_plan(&world, &tables).iter().for_each(|action| tables.apply(action));
    let (before, mut index) = (world.view.clone(), index_of(&world, &tables));
    apply_event(&mut world, &Event::Attach { n: 20, node: 2, service: 2, weight: 1 });
    assert_eq!(short_plan(&mut index, &world, &before, &tables), Some((whole_plan(&world, &tables), 2)));
}
