use std::time::Duration;

use overlay_api::model::{
    Affinity, Availability, EndpointId, EndpointMode, Protocol, Publish, PublishMode, Seconds,
    ServiceOptions, ServiceOptionsChange, Vip,
};

use crate::cluster::intent::*;
use crate::fixtures::{apply, cluster, create, create_service, network, node, node_id, publish, service};

/// A cluster of two nodes with network 1 (10.1.0.0/24 and fd00:1::/64) and network 2 (10.2.0.0/24).
fn cluster_with_two_networks() -> Intent {
    let mut intent = cluster(2);
    network(&mut intent, create(1, "one", &["10.1.0.0/24", "fd00:1::/64"])).unwrap();
    network(&mut intent, create(2, "two", &["10.2.0.0/24"])).unwrap();
    intent
}

fn change(intent: &mut Intent, service: &Service, change: ServiceChange) -> Result<Service, IntentError> {
    match apply(intent, &Command::UpdateService { id: service.id, change })? {
        Reply::Service(service) => Ok(service),
        other => panic!("{other:?}"),
    }
}

fn addresses(service: &Service) -> Vec<String> {
    service.vips.iter().map(|vip| vip.address.to_string()).collect()
}

#[test]
fn a_service_has_an_address_in_each_subnet_of_its_networks() {
    let mut intent = cluster_with_two_networks();
    let web = service(&mut intent, create_service(1, "web", &[1, 2], &[])).unwrap();
    assert_eq!(addresses(&web), ["10.1.0.127", "fd00:1::ffff", "10.2.0.127"]);
    let api = service(&mut intent, create_service(2, "api", &[2, 2], &[])).unwrap();
    assert_eq!((addresses(&api), api.networks.len()), (vec!["10.2.0.126".to_owned()], 1));
    let options = ServiceOptions { endpoint_mode: EndpointMode::Dnsrr, ..ServiceOptions::default() };
    let dns = CreateService { options, ..create_service(3, "dns", &[1], &[]) };
    assert_eq!(service(&mut intent, dns).unwrap().vips, []);
}

#[test]
fn a_repeated_create_service_creates_one_service() {
    let mut intent = cluster_with_two_networks();
    let web = service(&mut intent, create_service(1, "web", &[1], &[])).unwrap();
    let version = intent.version;
    assert_eq!(service(&mut intent, create_service(1, "web", &[1], &[])), Ok(web));
    assert_eq!(intent.version, version);
}

#[test]
fn invalid_services_are_refused() {
    let mut intent = cluster_with_two_networks();
    service(&mut intent, create_service(1, "web", &[1], &[publish("8000-8010", 80)])).unwrap();
    let before = intent.clone();
    let mut refuse = |name: &str, networks: &[u8], ports: &[Publish]| {
        let error = service(&mut intent, create_service(2, name, networks, ports)).unwrap_err();
        assert_eq!(intent, before, "{error}");
        assert!(error.hint().is_some(), "{error}");
        error.to_string()
    };
    let udp =
        |ports: &str| Publish::new(ports.parse().unwrap(), 1, Protocol::Udp, PublishMode::Host).unwrap();
    let messages = [
        refuse("web", &[1], &[]),
        refuse("WEB", &[1], &[]),
        refuse("api", &[], &[]),
        refuse("api", &[1, 9], &[]),
        refuse("api", &[1], &[publish("8005-9000", 80)]),
        refuse("api", &[1], &[publish("1-7999", 1)]),
        refuse("api", &[1], &[publish("80-90", 80), publish("90", 80)]),
        refuse("api", &[1], &[publish("2377", 80)]),
        refuse("api", &[1], &[publish("7900-7999", 80)]),
        refuse("api", &[1], &[udp("1-65535")]),
        refuse("api", &[1], &(1..102).map(|port| publish(&port.to_string(), port)).collect::<Vec<_>>()),
    ];
    insta::assert_snapshot!(messages.join("\n"), @r#"
    a service called web exists already
    a service called web exists already
    the service api would be in no network
    no network is called "09090909090909090909090909090909"
    TCP port 8005 is published by the service web
    TCP port 7946 is the gossip port of the node host-1
    TCP port 90 is published twice
    TCP port 2377 is the manager API's port of the node host-1
    TCP port 7946 is the gossip port of the node host-1
    UDP port 4789 is the data port of the node host-1
    101 published ports and ranges are too many: a service has at most 100
    "#);
    service(&mut intent, create_service(2, "api", &[1], &[udp("8000-8010")])).unwrap();
}

#[test]
fn a_removed_service_can_be_created_again_with_the_same_port_and_addresses() {
    let mut intent = cluster_with_two_networks();
    let request = create_service(1, "web", &[1], &[publish("80", 80)]);
    let web = service(&mut intent, request.clone()).unwrap();
    apply(&mut intent, &Command::RemoveService { id: web.id }).unwrap();
    assert_eq!(
        apply(&mut intent, &Command::RemoveService { id: web.id }).unwrap_err().to_string(),
        format!("no service is called {:?}", web.id.to_string())
    );
    assert_eq!(service(&mut intent, request), Ok(web), "the removal must free the port and the addresses");
}

#[test]
fn an_update_changes_only_the_given_fields() {
    let mut intent = cluster_with_two_networks();
    let web = service(&mut intent, create_service(1, "web", &[1], &[publish("80", 80), publish("81", 80)]))
        .unwrap();
    let version = intent.version;
    assert_eq!(change(&mut intent, &web, ServiceChange::default()), Ok(web.clone()));
    assert_eq!(intent.version, version);

    let request = ServiceChange {
        networks_add: vec![NetworkId::from_bytes([2; 16])],
        publish_rm: vec![(Protocol::Tcp, "80".parse().unwrap())],
        publish_add: vec![publish("8080", 80), publish("81", 80)],
        options: ServiceOptionsChange {
            affinity: Some("client-ip".parse().unwrap()),
            ..ServiceOptionsChange::default()
        },
        labels_add: [("team".to_owned(), "web".to_owned())].into(),
        ..ServiceChange::default()
    };
    let changed = change(&mut intent, &web, request).unwrap();
    let new = Vip { network: NetworkId::from_bytes([2; 16]), address: "10.2.0.127".parse().unwrap() };
    let wanted = Service {
        networks: vec![web.networks[0], new.network],
        publish: vec![publish("81", 80), publish("8080", 80)],
        options: ServiceOptions {
            affinity: "client-ip:10800".parse::<Affinity>().unwrap(),
            ..ServiceOptions::default()
        },
        vips: [&web.vips[..], &[new]].concat(),
        labels: [("team".to_owned(), "web".to_owned())].into(),
        ..web.clone()
    };
    assert_eq!(changed, wanted);

    let removal = ServiceChange {
        networks_rm: vec![web.networks[0]],
        labels_rm: vec!["team".to_owned()],
        ..ServiceChange::default()
    };
    let changed = change(&mut intent, &web, removal).unwrap();
    assert_eq!((changed.vips, changed.labels), (vec![new], web.labels.clone()));
}

#[test]
fn invalid_updates_are_refused() {
    let mut intent = cluster_with_two_networks();
    let web = service(&mut intent, create_service(1, "web", &[1], &[publish("80-81", 80)])).unwrap();
    service(&mut intent, create_service(2, "api", &[1], &[publish("90", 80)])).unwrap();
    let before = intent.clone();
    let mut refuse = |request: ServiceChange| {
        let error = change(&mut intent, &web, request).unwrap_err();
        assert_eq!(intent, before, "{error}");
        assert!(error.hint().is_some(), "{error}");
        error.to_string()
    };
    let none = ServiceChange::default;
    let messages = [
        refuse(ServiceChange { networks_rm: web.networks.clone(), ..none() }),
        refuse(ServiceChange { publish_rm: vec![(Protocol::Tcp, "80".parse().unwrap())], ..none() }),
        refuse(ServiceChange { publish_rm: vec![(Protocol::Udp, "80-81".parse().unwrap())], ..none() }),
        refuse(ServiceChange { publish_add: vec![publish("90", 90)], ..none() }),
        refuse(ServiceChange { publish_add: vec![publish("81", 99)], ..none() }),
    ];
    insta::assert_snapshot!(messages.join("\n"), @r"
    the service web would be in no network
    the service web does not publish TCP port 80
    the service web does not publish UDP port 80-81
    TCP port 90 is published by the service api
    TCP port 81 is published twice
    ");
}

#[test]
fn virtual_addresses_and_blocks_do_not_overlap() {
    let mut intent = cluster(1);
    let mynet = network(&mut intent, create(1, "mynet", &["10.1.0.0/28"])).unwrap();
    let web = service(&mut intent, create_service(1, "web", &[1], &[])).unwrap();
    assert_eq!(addresses(&web), ["10.1.0.7"]);
    let subnet = mynet.subnets[0].net;
    let grant = |address: Option<&str>| {
        let address = address.map(|address| address.parse().unwrap());
        Command::GrantBlock(GrantBlock { network: mynet.id, node: node_id(1), subnet, address })
    };
    let error = apply(&mut intent, &grant(Some("10.1.0.7"))).unwrap_err();
    insta::assert_snapshot!(error, @"10.1.0.7 of the network mynet is the virtual address of the service web");
    let each = (0..16).map(|last| grant(Some(&format!("10.1.0.{last}"))));
    let granted = each.filter(|command| apply(&mut intent, command).is_ok()).count();
    assert_eq!(granted, 16 - 4, "all but the network, broadcast, gateway and virtual address");

    let error = service(&mut intent, create_service(2, "api", &[1], &[])).unwrap_err();
    insta::assert_snapshot!(error, @"the subnet 10.1.0.0/28 of the network mynet has no free address left for the service api");
    let mut release_and_create_service = |first: &str| {
        let block = *intent.block_of(mynet.id, first.parse().unwrap()).unwrap();
        let release = ReleaseBlock { network: mynet.id, block };
        apply(&mut intent, &Command::ReleaseBlock(release)).unwrap();
        addresses(&service(&mut intent, create_service(first.len() as u8, first, &[1], &[])).unwrap())
    };
    assert_eq!(release_and_create_service("10.1.0.9"), ["10.1.0.9"]);
    assert_eq!(release_and_create_service("10.1.0.14"), ["10.1.0.14"]);
}

#[test]
fn a_network_with_a_service_cannot_be_removed() {
    let mut intent = cluster_with_two_networks();
    let web = service(&mut intent, create_service(1, "web", &[1], &[])).unwrap();
    let error = apply(&mut intent, &Command::RemoveNetwork { id: web.networks[0] }).unwrap_err();
    assert_eq!(error.to_string(), "the network one is in use by the service web");
    apply(&mut intent, &Command::RemoveService { id: web.id }).unwrap();
    apply(&mut intent, &Command::RemoveNetwork { id: web.networks[0] }).unwrap();
}

#[test]
fn a_node_whose_port_is_published_is_refused() {
    let mut intent = cluster_with_two_networks();
    service(&mut intent, create_service(1, "web", &[1], &[publish("8000-9000", 80)])).unwrap();
    let error = apply(&mut intent, &Command::PutNode(Node { api_port: 8377, ..node(3) })).unwrap_err();
    insta::assert_snapshot!(error, @"the node host-3 uses TCP port 8377 as its manager API's port, which the service web publishes");
    apply(&mut intent, &Command::PutNode(Node { data_port: 8472, ..node(3) })).unwrap();
}

#[test]
fn drained_backends_and_backends_on_drained_nodes_accept_no_new_flows() {
    let mut intent = cluster_with_two_networks();
    let web = service(&mut intent, create_service(1, "web", &[1], &[])).unwrap();
    let [one, other] = [1, 2].map(|n| EndpointId::from_bytes([n; 16]));
    let mut accept_flows_after = |command: Option<Command>| {
        let version = intent.version;
        if let Some(command) = command {
            apply(&mut intent, &command).unwrap();
            assert_eq!(intent.version, version + 1);
            apply(&mut intent, &command).unwrap();
            assert_eq!(intent.version, version + 1, "a repeated command must change nothing");
        }
        let web = &intent.services[&web.id];
        let state = |backend, node| intent.drain_state(web, backend, Some(node_id(node)), Duration::ZERO);
        [state(one, 1) == DrainState::Active, state(other, 2) == DrainState::Active]
    };
    let drain =
        |drained: bool| Command::DrainBackend { service: web.id, endpoint: one, since: drained.then_some(1) };
    let set_availability = |availability| Command::UpdateNode {
        node: node_id(2),
        change: NodeChange { availability: Some(availability), ..NodeChange::default() },
        at: 1,
    };
    assert_eq!(accept_flows_after(None), [true, true]);
    assert_eq!(accept_flows_after(Some(drain(true))), [false, true]);
    assert_eq!(accept_flows_after(Some(set_availability(Availability::Drain))), [false, false]);
    assert_eq!(accept_flows_after(Some(drain(false))), [true, false]);
    assert_eq!(accept_flows_after(Some(set_availability(Availability::Pause))), [true, true]);

    let version = intent.version;
    apply(&mut intent, &Command::PutNode(node(2))).unwrap();
    assert_eq!(intent.version, version, "PutNode must not change the availability");
}

#[test]
fn the_grace_period_starts_with_the_first_drain() {
    let mut intent = cluster_with_two_networks();
    let web = service(&mut intent, create_service(1, "web", &[1], &[])).unwrap();
    let backend = EndpointId::from_bytes([1; 16]);
    let drain = |since| Command::DrainBackend { service: web.id, endpoint: backend, since };
    let set_availability = |availability, at| {
        let change = NodeChange { availability: Some(availability), ..NodeChange::default() };
        Command::UpdateNode { node: node_id(1), change, at }
    };
    // Applies a command. Returns the drain state at two times, and the next end of a grace period after the first time.
    let mut states = |command: Command, times: [u64; 2]| {
        apply(&mut intent, &command).unwrap();
        let times = times.map(Duration::from_secs);
        let state = |now| intent.drain_state(&intent.services[&web.id], backend, Some(node_id(1)), now);
        (times.map(state), intent.next_grace_end(times[0]).map(|end| end.as_secs()))
    };
    let (active, draining, drained) = (DrainState::Active, DrainState::Draining, DrainState::Drained);
    assert_eq!(states(drain(Some(100)), [109, 110]), ([draining, drained], Some(110)));
    assert_eq!(
        states(drain(Some(105)), [109, 110]),
        ([draining, drained], Some(110)),
        "a repeated drain keeps its start"
    );
    assert_eq!(
        states(set_availability(Availability::Drain, 95), [104, 105]),
        ([draining, drained], Some(105))
    );
    assert_eq!(
        states(set_availability(Availability::Drain, 200), [105, 109]),
        ([drained, drained], Some(110))
    );
    assert_eq!(states(drain(None), [104, 105]), ([draining, drained], Some(105)));
    assert_eq!(
        states(set_availability(Availability::Active, 200), [105, u64::MAX]),
        ([active, active], None)
    );
    assert_eq!(
        states(set_availability(Availability::Drain, 200), [105, 210]),
        ([draining, drained], Some(210))
    );
    let options =
        ServiceOptionsChange { stop_grace_period: Some(Seconds(0)), ..ServiceOptionsChange::default() };
    let change = ServiceChange { options, ..ServiceChange::default() };
    let update = Command::UpdateService { id: web.id, change };
    assert_eq!(states(update, [199, 200]), ([draining, drained], Some(200)));
    assert_eq!(states(drain(Some(u64::MAX)), [200, u64::MAX]), ([drained, drained], Some(u64::MAX)));
}

#[test]
fn services_and_nodes_are_found_by_name_and_by_id_prefix() {
    let mut intent = cluster_with_two_networks();
    let web = service(&mut intent, create_service(1, "web", &[1], &[])).unwrap();
    service(
        &mut intent,
        CreateService { id: ServiceId::from_bytes([0x12; 16]), ..create_service(2, "api", &[1], &[]) },
    )
    .unwrap();
    assert_eq!(intent.service("web"), Ok(&web));
    assert_eq!(intent.service("01"), Ok(&web));
    assert!(matches!(intent.service(""), Err(ServiceError::NoSuchService { .. })));
    assert_eq!(intent.node("host-2"), Ok(&node(2)));
    assert_eq!(intent.node(&node(2).id.short()), Ok(&node(2)));
    apply(&mut intent, &Command::PutNode(Node { hostname: "host-2".to_owned(), ..node(3) })).unwrap();
    assert!(matches!(intent.node("host-2"), Err(IntentError::AmbiguousNode { .. })));
    assert!(matches!(intent.node("0"), Err(IntentError::AmbiguousNode { .. })));
    assert!(matches!(intent.node("host"), Err(IntentError::NodeNotFound { .. })));
}

/// The addresses run through both halves of the subnet, and some become free in the middle of the batch.
#[test]
fn a_batch_gives_the_addresses_that_single_commands_give() {
    let mut singly = cluster_with_two_networks();
    let name = |n: u8| format!("s{n}");
    let request = |n| create_service(n, &name(n), &[1], &[publish(&(8000 + u16::from(n)).to_string(), 80)]);
    (1..=5).for_each(|n| drop(service(&mut singly, request(n)).unwrap()));
    let without_vip = ServiceOptions { endpoint_mode: EndpointMode::Dnsrr, ..ServiceOptions::default() };
    let mut put_services: Vec<_> = (6..=200).map(request).collect();
    put_services.insert(150, CreateService { options: without_vip, publish: Vec::new(), ..request(3) });
    let batch = |put_services| Command::Batch(Batch { put_services, ..Batch::default() });
    let mut together = singly.clone();
    apply(&mut together, &batch(put_services.clone())).unwrap();
    for request in put_services {
        apply(&mut singly, &batch(vec![request])).unwrap();
    }
    assert_eq!(together.services, singly.services);

    let new = |n, name, port| create_service(n, name, &[2], &[publish(port, 80)]);
    for second in [new(202, "NEW", "9001"), new(202, "other", "8999-9000")] {
        assert!(apply(&mut together, &batch(vec![new(201, "new", "9000"), second])).is_err());
    }
}
