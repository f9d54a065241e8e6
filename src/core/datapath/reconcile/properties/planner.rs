//! Small plans and short passes do what comparing everything does.

use std::collections::BTreeMap;

use overlay_api::model::{ServiceMembership, Vip, Weight};
use proptest::prelude::*;

use super::{Change, Visits, change, claims, tables, two_networks};
use crate::config::Config;
use crate::datapath::reconcile::desired::{self, DesiredTables, Host};
use crate::datapath::reconcile::plan::{Planner, plan_tables};
use crate::datapath::reconcile::scope;
use crate::datapath::reconcile::tables::Tables;
use crate::fixtures::{World, bare_service, node_id};

/// What happens before a pass.
#[derive(Debug, Clone)]
enum Event {
    Change(Change),
    /// An endpoint of this node becomes a backend.
    Backend(u8),
    /// Somebody has written to the kernel, and the agent reads it again.
    Damage(Tables),
}

fn event() -> impl Strategy<Value = Event> {
    let endpoints = (2u8..5, claims()).prop_map(|(node, claims)| Change::Remote(node, node, claims));
    prop_oneof![
        6 => endpoints.prop_map(Event::Change),
        6 => change().prop_map(Event::Change),
        1 => (2u8..5).prop_map(Event::Backend),
        1 => tables().prop_map(Event::Damage),
    ]
}

/// Adds a service with a virtual address, and makes the first endpoint of a node its backend.
fn add_backend(world: &mut World, node: u8) {
    let network = world.network("mynet");
    let mut service = bare_service(2, &[&network]);
    service.vips.push(Vip { network: network.id, address: [10, 1, 0, 200].into() });
    if let Some(endpoint) = world.view.node_view_mut(node_id(node)).endpoints.values_mut().next() {
        endpoint.service = Some(ServiceMembership::new(service.name.clone(), Weight::default()));
    }
    world.intent.services.insert(service.id, service);
}

proptest! {
    /// Each bit of `failures` lets one step of a plan fail.
    #[test]
    fn small_plans_equal_the_full_plan(
        passes in prop::collection::vec((event(), any::<bool>(), prop_oneof![Just(0), any::<u64>()]), 1..24),
    ) {
        let ((mut world, mut underlay), config) = (two_networks(), Config::default());
        let (mut planner, mut kernel) = (Planner::default(), Tables::default());
        let mut last_pass = None;
        let (mut visits, mut veths) = (Visits::default(), BTreeMap::new());
        for (event, complete, failures) in passes {
            let before = (world.intent.clone(), world.view.clone());
            let is_remote = matches!(event, Event::Change(Change::Remote(..)) | Event::Backend(_));
            match event {
                Event::Change(change) => change.apply(&mut world, &mut underlay),
                Event::Backend(node) => add_backend(&mut world, node),
                Event::Damage(tables) => {
                    kernel = tables;
                    planner.compare_all(&kernel);
                }
            }
            let World { me, intent, view, attachments, .. } = &world;
            let host = Host { me: *me, config: &config, underlay: Some(&underlay), path_mtus: &BTreeMap::new(), mark: 7 };
            let ifindexes = attachments.values().map(|here| here.host_ifname("ovl")).zip(100..).collect();
            let rest = desired::links(&host, intent, view, attachments);

            let short = scope::only_endpoints(*me, &before.1, view).filter(|_| is_remote && before.0 == *intent);
            match short.zip(last_pass.replace(rest.clone())) {
                Some((nodes, last_rest)) => {
                    prop_assert_eq!(rest, last_rest, "a short pass leaves out something that has changed");
                    planner.update_endpoints(view, &nodes);
                }
                None => {
                    let changed = visits.next(&world, Some(&underlay), |position, _| position);
                    let changed = changed.as_ref();
                    scope::take(&mut veths, changed.map(|it| &it.devices));
                    veths.extend(desired::links(&host, intent, view, changed.map_or(attachments, |it| &it.attachments)).veths);
                    prop_assert_eq!(&veths, &rest.veths);
                    planner.update(&host, intent, view, attachments, &ifindexes, changed);
                }
            }
            let plan = planner.plan(&kernel, complete);
            let mut from_scratch = DesiredTables::default();
            let desired = from_scratch.update(&host, intent, view, attachments, &ifindexes, None);
            prop_assert_eq!(&plan, &plan_tables(desired, &kernel, complete));
            for (_, action) in plan.iter().enumerate().filter(|(step, _)| failures >> (step % 64) & 1 == 0) {
                kernel.apply(action);
            }
        }
    }
}

#[test]
fn only_endpoints_get_a_short_pass() {
    let (mut world, mut underlay) = two_networks();
    let mut scope_of = |change: Option<Change>| {
        let before = world.view.clone();
        match change {
            Some(change) => change.apply(&mut world, &mut underlay),
            None => add_backend(&mut world, 2),
        }
        scope::only_endpoints(world.me, &before, &world.view)
    };
    let (one, two) = ((1, false, 1, 1), (2, false, 2, 2));
    assert_eq!(scope_of(Some(Change::Remote(2, 2, vec![one]))), None, "a new node");
    assert_eq!(scope_of(Some(Change::Remote(2, 2, vec![one, two]))), Some(vec![node_id(2)]));
    assert_eq!(scope_of(Some(Change::Remote(2, 3, vec![one, two]))), None, "another VTEP");
    assert_eq!(scope_of(None), Some(vec![node_id(2)]), "a backend");
}
