use overlay_api::model::{NetworkOptions, Weight};

use super::tests::{attach, random, refused};
use super::*;
use crate::cluster::intent::{Command, CreateNetwork, NodeChange};
use crate::fixtures::{
    World, apply, attach_request, create, create_service, netns, network, node_id, publish, service,
};

fn for_service(network: &str, name: &str, service: &str) -> overlay_api::EndpointAttach {
    overlay_api::EndpointAttach { service: Some(service.to_owned()), ..attach_request(network, name) }
}

#[test]
fn a_backend_has_the_name_and_weight_of_its_membership() {
    let mut world = World::new();
    network(&mut world.intent, create(2, "other", &["10.2.0.0/24"])).unwrap();
    let web = service(&mut world.intent, create_service(1, "web", &[1], &[])).unwrap();
    let attached = attach(&mut world, &for_service("mynet", "c1", "web"), 1).unwrap();
    let membership = ServiceMembership::new(web.name.clone(), Weight::default());
    assert_eq!(attached.endpoint.service, Some(membership.clone()));
    assert!(web.is_backend(&attached.endpoint));

    let by_id = for_service("mynet", "c2", &web.id.short());
    let request = overlay_api::EndpointAttach { weight: Some(Weight::new(9).unwrap()), ..by_id };
    let attached = attach(&mut world, &request, 2).unwrap();
    assert_eq!(
        attached.endpoint.service,
        Some(ServiceMembership { weight: Weight::new(9).unwrap(), ..membership })
    );

    let refusals = [
        refused(&world, &for_service("mynet", "c9", "wib")),
        refused(&world, &for_service("other", "c9", "web")),
        refused(
            &world,
            &overlay_api::EndpointAttach { weight: Some(Weight::default()), ..attach_request("mynet", "c9") },
        ),
        refused(
            &world,
            &overlay_api::EndpointAttach {
                ip: web.vips[0].address.to_string().parse().ok(),
                ..attach_request("mynet", "c9")
            },
        ),
    ];
    insta::assert_snapshot!(refusals.join("\n"), @r#"
    no service is called "wib"
    the service web is not in the network other, but in mynet
    the request has a weight but no service
    10.1.0.127 of the network mynet is the virtual address of the service web
    "#);
}

#[test]
fn only_an_active_node_takes_endpoints() {
    let mut world = World::new();
    let set = |world: &mut World, availability| {
        let change = NodeChange { availability: Some(availability), ..NodeChange::default() };
        apply(&mut world.intent, &Command::UpdateNode { node: node_id(1), change, at: 1 }).unwrap();
    };
    for availability in [Availability::Pause, Availability::Drain] {
        set(&mut world, availability);
        let error =
            plan(&attach_request("mynet", "c1"), netns(1), &world.attach_context(), random(1)).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("the node host-1 takes no new endpoints: its availability is {availability}")
        );
        assert!(overlay_api::ApiError::from(error).hint.unwrap().contains("--availability active"));
    }
    set(&mut world, Availability::Active);
    attach(&mut world, &attach_request("mynet", "c1"), 1).unwrap();
}

#[test]
fn backends_are_found_by_service_and_name_or_id() {
    let mut world = World::new();
    for (n, name) in [(1, "web"), (2, "web.eu")] {
        service(&mut world.intent, create_service(n, name, &[1], &[])).unwrap();
    }
    let backend = |world: &mut World, n: u8, name: &str, service: &str| {
        attach(world, &for_service("mynet", name, service), n).unwrap().endpoint.id
    };
    let one = backend(&mut world, 1, "c1", "web");
    let dotted = backend(&mut world, 2, "eu.c1", "web");
    let other = backend(&mut world, 3, "c3", "web.eu");
    attach(&mut world, &attach_request("mynet", "c4"), 4).unwrap();
    let found = |reference: &str| {
        let found = resolve_backend(reference, world.me, &world.intent, &world.view, &world.attachments);
        found.map(|(service, found)| (service.name.to_string(), found.endpoint.id))
    };
    assert_eq!(found("web.c1"), Ok(("web".to_owned(), one)));
    assert_eq!(found(&format!("web.{}", one.short())), Ok(("web".to_owned(), one)));
    assert_eq!(found("web.eu.c1"), Ok(("web".to_owned(), dotted)));
    assert_eq!(found("web.eu.c3"), Ok(("web.eu".to_owned(), other)));
    for missing in ["web", "web.", ".c1", "web.c4", "web.c3", "wib.c1"] {
        assert_eq!(found(missing), Err(AttachError::NoSuchBackend { reference: missing.to_owned() }));
    }
    backend(&mut world, 5, "c1x", "web.eu");
    let found = |reference: &str| {
        resolve_backend(reference, world.me, &world.intent, &world.view, &world.attachments).map(drop)
    };
    assert!(matches!(found("web.0"), Err(AttachError::AmbiguousEndpoint { .. })));
}

#[test]
fn a_port_of_the_host_leads_to_one_endpoint() {
    let mut world = World::new();
    let inside = CreateNetwork {
        options: NetworkOptions { internal: true, ..NetworkOptions::default() },
        ..create(2, "inside", &["10.2.0.0/24"])
    };
    network(&mut world.intent, inside).unwrap();
    service(&mut world.intent, create_service(1, "web", &[1], &[publish("8080", 80)])).unwrap();
    let with_port = |network: &str, name: &str, port: &str| overlay_api::EndpointAttach {
        publish: vec![publish(port, 80)],
        ..attach_request(network, name)
    };
    let attached = attach(&mut world, &with_port("mynet", "c1", "8081"), 1).unwrap();
    assert_eq!(attached.ports, [publish("8081", 80).in_mode(PublishMode::Host)]);
    assert_eq!(attach(&mut world, &with_port("mynet", "c1", "8081"), 1).unwrap(), attached);
    let of_backend =
        overlay_api::EndpointAttach { service: Some("web".to_owned()), ..with_port("mynet", "c9", "8082") };
    let refusals = [
        refused(&world, &with_port("mynet", "c9", "8080")),
        refused(&world, &with_port("mynet", "c9", "8000-8100")),
        refused(&world, &with_port("mynet", "c9", "8081")),
        refused(&world, &with_port("inside", "c9", "8082")),
        refused(&world, &of_backend),
    ];
    insta::assert_snapshot!(refusals.join("\n"), @"
    the service web publishes port 8080
    the service web publishes port 8080
    port 8081 of this host leads to the endpoint c1
    the network inside is internal, so its endpoints cannot publish ports
    the endpoint is a backend of the service web, which publishes its ports
    ");
}
