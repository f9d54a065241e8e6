//! Faults inside containers.

use overlay_api::model::{
    Availability, ContainerInfo, Endpoint, EndpointId, Health, HealthCheck, HealthState, Protocol,
    ServiceMembership, Weight,
};

use super::NOW;
use crate::cluster::intent::{Command, GrantBlock, Intent};
use crate::diagnosis::doctor::{EndpointObservation, Interface, Listener};
use crate::fixtures::{apply, attachment, cluster, create, create_service, network, node_id, service};

/// A backend of a service whose targets are TCP port 80 and UDP port 53.
fn backend() -> (Intent, Endpoint) {
    backend_with(HealthCheck::Ports)
}

fn backend_with(check: HealthCheck) -> (Intent, Endpoint) {
    let mut intent = cluster(1);
    let blue = network(&mut intent, create(1, "blue", &["10.1.0.0/24"])).unwrap();
    let ports = ["8080:80", "5353:53/udp"].map(|port| port.parse().unwrap());
    let mut web = create_service(1, "web", &[1], &ports);
    web.options.health = check;
    let web = service(&mut intent, web).unwrap();
    let service = Some(ServiceMembership::new(web.name, Weight::default()));
    let (node, subnet, address) = (node_id(1), blue.subnets[0].net, [10, 1, 0, 9].into());
    let grant = GrantBlock { network: blue.id, node, subnet, address: Some(address) };
    apply(&mut intent, &Command::GrantBlock(grant)).unwrap();
    let (id, mac) = (EndpointId::new([1; 16], blue.id, address), blue.derived_mac(address).unwrap());
    (intent, Endpoint { id, mac, service, ..attachment(1, &blue, [10, 1, 0, 9]).endpoint })
}

fn intact() -> Interface {
    let (addresses, routes) = (vec![[10, 1, 0, 9].into()], vec!["10.1.0.0/24".parse().unwrap()]);
    Interface { is_up: true, addresses, routes, has_default_route: true, ..Interface::default() }
}

/// The kind and the text of the symptom, if the backend has these sockets and this health.
fn symptom(interface: Interface, tcp: &[&str], udp: &[&str], health: Option<Health>) -> String {
    let (intent, mut endpoint) = backend();
    endpoint.service.as_mut().unwrap().health = health;
    let of = |protocol, sockets: &[&str]| {
        let sockets = sockets.iter().map(|socket| socket.parse::<std::net::SocketAddr>().unwrap());
        Vec::from_iter(sockets.map(|socket| Listener { protocol, address: socket.ip(), port: socket.port() }))
    };
    let listeners = [of(Protocol::Tcp, tcp), of(Protocol::Udp, udp)].concat();
    let found =
        EndpointObservation::Present { interface, listeners }.symptom(&intent, node_id(1), &endpoint, NOW);
    found.map(|symptom| format!("{}: {}", symptom.kind, symptom.text)).unwrap_or_default()
}

#[test]
fn a_backend_that_listens_elsewhere_is_told_where() {
    let listening = |tcp, udp| symptom(intact(), tcp, udp, None);
    assert_eq!(listening(&["[::]:80", "127.0.0.1:9000"], &["10.1.0.9:53"]), "");
    assert!(listening(&["[::1]:80"], &["[::]:53"]).ends_with("listens on port 80/tcp only at ::1"));
    assert!(listening(&["[::]:80"], &["127.0.0.1:53"]).ends_with("listens on port 53/udp only at 127.0.0.1"));
    assert!(listening(&["[::]:80"], &[]).ends_with("nothing listens on port 53/udp"));
    let other_ports = listening(&["0.0.0.0:8000", "0.0.0.0:9000", "127.0.0.11:40000"], &["[::]:53"]);
    assert!(
        other_ports.ends_with("listens on port 8000 and 9000, not on its target 80/tcp"),
        "{other_ports}"
    );
}

#[test]
fn a_port_that_passes_its_check_needs_no_socket() {
    let healthy = Health { state: HealthState::Healthy, ..Health::starting(NOW) };
    assert_eq!(symptom(intact(), &["[::]:8080"], &["[::]:53"], Some(healthy)), "");
}

#[test]
fn a_backend_that_starts_is_no_fault() {
    let with =
        |state, age, tcp| symptom(intact(), tcp, &[], Some(Health { state, ..Health::starting(NOW - age) }));
    assert_eq!(with(HealthState::Starting, 1, &["[::]:9000"]), "");
    assert_eq!(with(HealthState::Starting, 20, &["127.0.0.11:40000"]), "");
    assert!(with(HealthState::Unhealthy, 1, &[]).starts_with("backend_unhealthy"));
}

#[test]
fn a_backend_may_listen_anywhere_until_its_start_period_ends() {
    for (tcp, kind) in [("[::]:9000", "backend_wrong_port"), ("127.0.0.1:80", "backend_wrong_address")] {
        let at = |age| symptom(intact(), &[tcp], &[], Some(Health::starting(NOW - age)));
        assert_eq!(at(29), "");
        assert!(at(30).starts_with(kind), "{}", at(30));
    }
}

#[test]
fn docker_decides_for_how_long_a_container_with_a_health_check_starts() {
    let kind = |health| {
        let (intent, mut endpoint) = backend();
        endpoint.service.as_mut().unwrap().health =
            Some(Health { state: health, ..Health::starting(NOW - 600) });
        endpoint.container_info = Some(ContainerInfo { health: Some(health), ..ContainerInfo::default() });
        let listeners = vec![Listener { protocol: Protocol::Tcp, address: [0; 4].into(), port: 9000 }];
        let observed = EndpointObservation::Present { interface: intact(), listeners };
        Some(observed.symptom(&intent, node_id(1), &endpoint, NOW)?.kind)
    };
    assert_eq!(kind(HealthState::Starting), None);
    assert_eq!(kind(HealthState::Unhealthy).unwrap(), "backend_wrong_port");
}

#[test]
fn a_udp_port_is_a_fault_once_it_has_been_open_or_is_overdue() {
    let with = |awaited: &[u16], age| {
        let awaited_udp = awaited.iter().copied().collect();
        let faults =
            overlay_api::model::PortFaults { closed_udp: [53].into(), awaited_udp, silent: [].into() };
        let health = Health { state: HealthState::Healthy, faults, ..Health::starting(NOW - age) };
        symptom(intact(), &["[::]:80"], &[], Some(health))
    };
    assert_eq!(with(&[53], 40), "");
    assert!(with(&[], 1).ends_with("nothing listens on port 53/udp"));
}

#[test]
fn a_broken_interface_explains_the_failed_checks() {
    let unhealthy = Health { state: HealthState::Unhealthy, ..Health::starting(NOW) };
    for (interface, kind) in [
        (Interface::default(), "interface_down"),
        (Interface { addresses: Vec::new(), ..intact() }, "interface_changed"),
        (Interface { routes: Vec::new(), ..intact() }, "interface_changed"),
    ] {
        assert!(symptom(interface, &[], &[], Some(unhealthy.clone())).starts_with(kind));
    }
}

/// The kind of the symptom of an endpoint on node 1 in which nothing listens.
fn kind_without_program(intent: &Intent, endpoint: &Endpoint) -> Option<String> {
    let observed = EndpointObservation::Present { interface: intact(), listeners: Vec::new() };
    Some(observed.symptom(intent, node_id(1), endpoint, NOW)?.kind)
}

#[test]
fn a_drained_backend_may_stop_its_program() {
    let (mut intent, endpoint) = backend();
    assert_eq!(kind_without_program(&intent, &endpoint).unwrap(), "backend_unhealthy");
    let mut with_drained_node = intent.clone();
    with_drained_node.nodes.get_mut(&node_id(1)).unwrap().availability = Availability::Drain;
    assert_eq!(kind_without_program(&with_drained_node, &endpoint), None);
    let service = *intent.services.keys().next().unwrap();
    apply(&mut intent, &Command::DrainBackend { service, endpoint: endpoint.id, since: Some(NOW) }).unwrap();
    assert_eq!(kind_without_program(&intent, &endpoint), None);
}

#[test]
fn a_node_names_its_endpoints_that_the_others_reject() {
    let (mut intent, endpoint) = backend();
    let reserved = Endpoint { mac: "06:6f:01:02:03:04".parse().unwrap(), ..endpoint.clone() };
    assert_eq!(kind_without_program(&intent, &reserved).unwrap(), "endpoint_rejected");
    intent.grants.clear();
    assert_eq!(kind_without_program(&intent, &endpoint).unwrap(), "endpoint_rejected");
    intent.nodes.clear();
    assert_eq!(kind_without_program(&intent, &endpoint), None);
}

#[test]
fn a_port_that_nat_leads_to_a_sidecar_may_pass_a_check_of_the_user() {
    for (check, is_fault) in [("tcp://:80", false), ("tcp://:15006", true)] {
        let (intent, mut endpoint) = backend_with(check.parse().unwrap());
        let health = Health { state: HealthState::Healthy, ..Health::starting(NOW - 600) };
        endpoint.service.as_mut().unwrap().health = Some(health);
        let listeners = [(Protocol::Tcp, 15006), (Protocol::Udp, 53)].map(|(protocol, port)| Listener {
            protocol,
            address: [0; 4].into(),
            port,
        });
        let observed = EndpointObservation::Present { interface: intact(), listeners: listeners.into() };
        let found = observed.symptom(&intent, node_id(1), &endpoint, NOW);
        assert_eq!(found.is_some(), is_fault, "{check}");
    }
}
