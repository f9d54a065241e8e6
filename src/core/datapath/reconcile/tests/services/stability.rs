//! Slots and regions stay the same between plans and across restarts, and they don't influence the choice of backends.

use std::collections::BTreeMap;

use overlay_api::model::{EndpointId, Protocol, PublishMode, ServiceId};

use super::{after, backend, backends_in, desired, endpoint, only, publish, put, service_mut, world};
use crate::cluster::model::Service;
use crate::datapath::reconcile::desired::DesiredServices;
use crate::datapath::reconcile::plan::plan_services;
use crate::datapath::reconcile::tables::ServiceTables;
use crate::fixtures::{World, bare_service, node_id};
use crate::services::lb::maglev;

#[test]
fn a_restart_keeps_remote_backends() {
    let world = world();
    let before = after(&world, &ServiceTables::default());
    let mut restarted = World { view: Default::default(), ..world };
    assert_eq!(plan_services(&desired(&restarted, &before, false), &before), []);

    // Local endpoints and changes by users in the meantime take effect.
    let mynet = restarted.network("mynet");
    restarted.add_local(backend(13, &mynet, 1, 1));
    let more = desired(&restarted, &before, false);
    let entry = only(more.tables.services.values());
    assert_eq!(backends_in(&more, entry.all.v4), [endpoint(11), endpoint(12), endpoint(13)]);
    service_mut(&mut restarted, 1).drained.insert(endpoint(12), 0);
    let drained = desired(&restarted, &before, false);
    assert_eq!(drained.tables.backends.len(), 3);
    let entry = only(drained.tables.services.values());
    assert_eq!(backends_in(&drained, entry.all.v4), [endpoint(11), endpoint(13)]);
    assert_eq!(desired(&restarted, &before, true).tables.backends.len(), 2);

    // The node hears of the peer again, and the peer's endpoint now belongs to another service.
    let mut heard = restarted.clone();
    heard.add_remote(2, backend(12, &mynet, 2, 3));
    assert_eq!(desired(&heard, &before, false).tables.backends.len(), 2);

    restarted.intent.networks.remove(&mynet.id);
    assert_eq!(desired(&restarted, &before, false).tables.backends, BTreeMap::new());
}

#[test]
fn a_recreated_service_has_new_slots_and_generations() {
    let mut world = world();
    let before = after(&world, &ServiceTables::default());
    let again = Service { id: ServiceId::from_bytes([9; 16]), ..service_mut(&mut world, 1).clone() };
    world.intent.services.clear();
    put(&mut world, again);
    let after = after(&world, &before);
    assert_eq!((after.services.len(), after.backends.len()), (1, 2));
    for (slot, backend) in &after.backends {
        assert!(!before.backends.contains_key(slot));
        assert!(before.backends.values().all(|other| other.generation != backend.generation));
    }
}

#[test]
fn all_nodes_choose_the_same_backend() {
    let mut one = world();
    let mynet = one.network("mynet");
    let mut two = one.clone();
    two.me = node_id(2);
    two.attachments.clear();
    two.view = Default::default();
    two.add_local(backend(12, &mynet, 1, 3));
    two.add_remote(1, backend(11, &mynet, 1, 1));
    // On node 1, a removed service still has the first slots.
    put(&mut one, Service { vips: Vec::new(), ..bare_service(2, &[&mynet]) });
    one.add_remote(3, backend(13, &mynet, 2, 1));
    let publish = publish("1", 1, Protocol::Tcp, PublishMode::Ingress);
    service_mut(&mut one, 2).publish.push(publish);
    let web = one.intent.services.remove(&ServiceId::from_bytes([1; 16])).unwrap();
    let before = after(&one, &ServiceTables::default());
    one.intent.services.clear();
    put(&mut one, web);

    let choices = |desired: &DesiredServices| -> Vec<EndpointId> {
        let table = only(desired.tables.services.values()).all.v4.unwrap();
        let inputs = &desired.maglev[&table];
        let entries = maglev::table(inputs.service, &inputs.backends, table.region.size());
        entries.iter().map(|slot| desired.tables.backends[slot].endpoint).collect()
    };
    let [one, two] = [desired(&one, &before, true), desired(&two, &ServiceTables::default(), true)];
    assert_ne!(one.tables.backends.keys().next(), two.tables.backends.keys().next());
    assert_eq!(choices(&one), choices(&two));
}
