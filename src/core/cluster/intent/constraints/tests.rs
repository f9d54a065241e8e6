use overlay_api::model::ServiceId;

use super::*;
use crate::cluster::intent::{GrantBlock, GrantMac, ServiceChange};
use crate::containers::attach::{self, Random};
use crate::fixtures::{
    World, apply, attach_request, create, create_service, netns, network, node_id, service, set_zone, zone_a,
};

const WEB: ServiceId = ServiceId::from_bytes([1; 16]);
const CLOSED: NetworkId = NetworkId::from_bytes([2; 16]);

/// Only node 2 meets the constraint of the network `closed`, and that of the service `web` in `mynet`.
fn world() -> World {
    let mut world = World::new();
    let (mut closed, mut web) = (create(2, "closed", &["10.2.0.0/24"]), create_service(1, "web", &[1], &[]));
    (closed.options.constraints, web.options.constraints) = (zone_a(), zone_a());
    network(&mut world.intent, closed).unwrap();
    service(&mut world.intent, web).unwrap();
    set_zone(&mut world.intent, 2, "a");
    world
}

fn update(id: ServiceId, change: impl FnOnce(&mut ServiceChange)) -> Command {
    let mut changed = ServiceChange::default();
    change(&mut changed);
    Command::UpdateService { id, change: changed }
}

#[test]
fn the_managers_grant_nothing_to_a_node_outside_the_constraints() {
    let (mut intent, subnet) = (world().intent, "10.2.0.0/24".parse().unwrap());
    for (n, is_granted) in [(2, true), (3, false)] {
        let (network, node) = (CLOSED, node_id(n));
        for command in [
            Command::GrantBlock(GrantBlock { network, node, subnet, address: None }),
            Command::GrantBlock(GrantBlock {
                network,
                node,
                subnet,
                address: Some([10, 2, 0, 10 + n].into()),
            }),
            Command::GrantMac(GrantMac {
                network,
                node,
                mac: format!("02:00:00:00:00:0{n}").parse().unwrap(),
            }),
        ] {
            let outcome = apply(&mut intent, &command);
            assert_eq!(matches!(outcome, Err(IntentError::Unmet(_))), !is_granted, "{outcome:?}");
        }
    }
}

#[test]
fn a_node_refuses_an_endpoint_and_names_the_constraint_and_the_cure() {
    let mut world = world();
    let backend =
        overlay_api::EndpointAttach { service: Some("web".to_owned()), ..attach_request("mynet", "c") };
    let attach = |world: &World, request| {
        attach::plan(request, netns(1), &world.attach_context(), Random { id: [1; 16], mac: [2; 6] })
    };
    let (in_closed, plain) = (attach_request("closed", "c"), attach_request("mynet", "c"));
    for (request, of) in [(&in_closed, "network closed"), (&backend, "service web")] {
        let error = ApiError::from(attach(&world, request).unwrap_err());
        let cause = format!("the node host-1 does not meet the constraint node.labels.zone==a of the {of}");
        assert_eq!(error.error, cause);
        assert!(error.hint.unwrap().contains("`overlayctl node update host-1 --label-add zone=a`"));
    }
    attach(&world, &plain).unwrap();
    set_zone(&mut world.intent, 1, "a");
    assert!(attach(&world, &in_closed).is_ok() && attach(&world, &backend).is_ok());
}

#[test]
fn a_worker_outside_neither_makes_nor_changes_a_service_inside() {
    let mut intent = world().intent;
    let [inner, open] = [(2, "inner", 2), (3, "open", 1)]
        .map(|(n, name, network)| service(&mut intent, create_service(n, name, &[network], &[])).unwrap().id);
    let mynet = NetworkId::from_bytes([1; 16]);
    for command in [
        Command::CreateService(create_service(4, "db", &[1, 2], &[])),
        update(WEB, |change| change.publish_add = vec!["80:80".parse().unwrap()]),
        update(inner, |change| (change.networks_rm, change.networks_add) = (vec![CLOSED], vec![mynet])),
        update(open, |change| change.networks_add = vec![CLOSED]),
    ] {
        let allowed = [2, 3].map(|n| intent.check_within_constraints(node_id(n), &command).is_ok());
        assert_eq!(allowed, [true, false], "{command:?}");
    }
    intent.check_within_constraints(node_id(3), &update(open, |_| {})).unwrap();
}

#[test]
fn constraints_are_added_and_removed_up_to_a_limit() {
    let mut intent = world().intent;
    let many: Vec<Constraint> = (0..32).map(|n| format!("node.hostname!=h{n}").parse().unwrap()).collect();
    let too_many = apply(&mut intent, &update(WEB, |change| change.constraints_add.clone_from(&many)));
    assert_eq!(too_many, Err(IntentError::TooManyConstraints { count: 33, max: 32 }));
    let swap =
        update(WEB, |it| (it.constraints_rm, it.constraints_add) = (Vec::from_iter(zone_a()), many.clone()));
    apply(&mut intent, &swap).unwrap();
    assert_eq!(intent.services[&WEB].options.constraints, many.into_iter().collect());
}
