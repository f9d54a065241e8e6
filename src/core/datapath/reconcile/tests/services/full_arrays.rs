//! What happens when the data path's arrays are full.

use std::collections::BTreeSet;

use overlay_api::model::{EndpointId, ServiceId};

use super::{after, backend, desired, only, service_mut, world};
use crate::datapath::reconcile::desired::Shortage;
use crate::datapath::reconcile::plan::plan_services;
use crate::datapath::reconcile::tables::{BackendEntry, ServiceAction, ServiceEntry, ServiceTables};
use crate::fixtures::{World, attachment, create, membership, network, node_id};
use crate::services::lb::{BackendSlot, Generation, MaglevTable, Region, ServiceSlot, Slot as _};

#[test]
fn a_table_is_smaller_if_the_array_has_too_little_room() {
    let mut world = world();
    let mynet = world.network("mynet");
    for n in 20..40 {
        world.add_remote(3, backend(n, &mynet, 1, 1));
    }
    let mut observed = after(&world, &ServiceTables::default());
    let wanted = only(observed.services.values()).all.v4.unwrap().region.size();
    assert_eq!(wanted, 4093);

    // The table of another service leaves little room.
    let mut other = *observed.services.values().next().unwrap();
    observed = ServiceTables::default();
    other.service = ServiceId::from_bytes([9; 16]);
    let region = |left| Region::new(0, Region::CAPACITY - left).unwrap();
    let size = |observed: &ServiceTables| {
        let desired = desired(&world, observed, true);
        let table = only(desired.tables.services.values()).all.v4;
        (table.map(|table| table.region.size()), desired.shortages)
    };
    let shortages = BTreeSet::from([Shortage::Tables { service: "s1".parse().unwrap() }]);
    for (left, got) in [(4092, Some(1021)), (251, Some(251)), (250, None)] {
        other.all.v4 = Some(MaglevTable { region: region(left), digest: 1 });
        observed.services.insert(ServiceSlot::new(7).unwrap(), other);
        assert_eq!(size(&observed), (got, shortages.clone()));
    }
    // The plan removes the other table, so there is room in the next plan.
    assert_eq!(size(&after(&world, &observed)), (Some(wanted), BTreeSet::new()));
}

#[test]
fn a_service_without_a_free_slot_is_left_out_and_reported() {
    let world = world();
    let entry = *only(after(&world, &ServiceTables::default()).services.values());
    let foreign = |slot: u32| {
        let mut id = [9; 16];
        id[..4].copy_from_slice(&slot.to_be_bytes());
        ServiceEntry { service: ServiceId::from_bytes(id), ..entry }
    };
    let slots = (1..=ServiceSlot::MAX).map(|slot| (ServiceSlot::new(slot).unwrap(), foreign(slot)));
    let observed = ServiceTables { services: slots.collect(), ..Default::default() };
    let full = desired(&world, &observed, true);
    assert_eq!(full.tables, ServiceTables::default());
    assert_eq!(full.shortages, BTreeSet::from([Shortage::Services { service: "s1".parse().unwrap() }]));
    assert_eq!(desired(&world, &after(&world, &observed), true).shortages, BTreeSet::new());
}

#[test]
fn a_backend_without_a_free_slot_is_left_out_and_reported() {
    let world = world();
    let entry = *after(&world, &ServiceTables::default()).backends.values().next().unwrap();
    let foreign =
        BackendEntry { generation: Generation::of(ServiceId::from_bytes([9; 16]), entry.endpoint), ..entry };
    // Only slot 1 is free.
    let backends = (2..=BackendSlot::MAX).map(|slot| (BackendSlot::new(slot).unwrap(), foreign));
    let observed = ServiceTables { backends: backends.collect(), ..Default::default() };
    let full = desired(&world, &observed, true);
    assert_eq!(full.tables.backends.len(), 1);
    assert_eq!(full.maglev[&only(full.tables.services.values()).all.v4.unwrap()].backends.len(), 1);
    assert_eq!(full.shortages, BTreeSet::from([Shortage::Backends { service: "s1".parse().unwrap() }]));
}

/// A service with 22 backends, the tables of a node whose array is full, and the service's table.
fn with_a_full_array() -> (World, ServiceTables, MaglevTable) {
    let mut world = world();
    let mynet = world.network("mynet");
    (20..40).for_each(|n| world.add_remote(3, backend(n, &mynet, 1, 1)));
    let mut observed = after(&world, &ServiceTables::default());
    let mut other = *only(observed.services.values());
    let former = other.all.v4.unwrap();
    let rest = Region::new(former.region.end(), Region::CAPACITY - former.region.end()).unwrap();
    (other.service, other.all.v4) =
        (ServiceId::from_bytes([9; 16]), Some(MaglevTable { region: rest, digest: 1 }));
    observed.services.insert(ServiceSlot::new(7).unwrap(), other);
    (world, observed, former)
}

#[test]
fn an_overwritten_table_is_written_again_if_the_agent_stops_and_its_backends_return() {
    let (mut world, mut observed, former) = with_a_full_array();
    let whole = world.view.clone();
    world.view.node_view_mut(node_id(3)).endpoints.remove(&EndpointId::from_bytes([20; 16]));
    let overwrites = |step: &ServiceAction| matches!(step, ServiceAction::WriteTable(region, _) if *region == former.region);
    let plan = plan_services(&desired(&world, &observed, true), &observed);
    for step in &plan[..=plan.iter().position(overwrites).unwrap()] {
        observed.apply(step);
    }
    world.view = whole;
    assert!(plan_services(&desired(&world, &observed, true), &observed).iter().any(overwrites));
}

#[test]
fn the_table_of_a_virtual_address_is_not_overwritten_with_backends_of_another_network() {
    let (mut world, observed, former) = with_a_full_array();
    network(&mut world.intent, create(2, "other", &["10.2.0.0/24"])).unwrap();
    let other = world.network("other");
    service_mut(&mut world, 1).networks.push(other.id);
    let mut stranger = attachment(50, &other, [10, 2, 0, 50]);
    stranger.endpoint.service = membership(1, 1);
    world.add_remote(3, stranger);
    let desired = desired(&world, &observed, true);
    assert_eq!(desired.tables.backends.len(), observed.backends.len() + 1);
    assert_eq!(*only(desired.maglev.keys()), former);
}

#[test]
fn a_service_that_loses_backends_keeps_a_table_in_a_full_array() {
    let (mut world, observed, former) = with_a_full_array();
    for (lost, size) in [(20..22, 4093), (22..36, 1021)] {
        for n in lost {
            world.view.node_view_mut(node_id(3)).endpoints.remove(&EndpointId::from_bytes([n; 16]));
        }
        let desired = desired(&world, &observed, true);
        let table = only(desired.maglev.keys());
        assert_eq!((table.region.offset(), table.region.size()), (former.region.offset(), size));
        assert!(table.digest != former.digest && desired.shortages.is_empty());
    }
}
