//! Which containers get the clients of each port.

use overlay_api::model::{
    ContainerInfo, ContainerState, Endpoint, Health, HealthState, NetworkOptions, ServiceDeclaration,
};

use super::*;
use crate::cluster::intent::CreateNetwork;
use crate::services::backends::changed_primaries;

/// The numbers of the endpoints that get a port's clients, or `None` if the port is closed.
fn backends_of(desired: &DesiredServices, protocol: Protocol, port: u16) -> Option<Vec<u8>> {
    let (_, entry) =
        desired.tables.ports.iter().find(|(key, _)| (key.protocol, key.port) == (protocol, port))?;
    Some(numbers(desired, desired.tables.services[&entry.own_tables.unwrap_or(entry.service)].all.v4))
}

pub(super) fn numbers(desired: &DesiredServices, table: Option<MaglevTable>) -> Vec<u8> {
    backends_in(desired, table).iter().map(|id| id.as_bytes()[0]).collect()
}

pub(super) fn tcp_backends(world: &World, port: u16) -> Option<Vec<u8>> {
    backends_of(&desired(world, &ServiceTables::default(), true), Protocol::Tcp, port)
}

/// Changes endpoint 11, which is local, or 12 on node 2.
pub(super) fn change(world: &mut World, n: u8, change: impl FnOnce(&mut Endpoint)) {
    match world.attachments.get_mut(&endpoint(n)) {
        Some(attachment) => change(&mut attachment.endpoint),
        None => change(world.view.node_view_mut(node_id(2)).endpoints.get_mut(&endpoint(n)).unwrap()),
    }
}

pub(super) fn set_health(world: &mut World, n: u8, state: HealthState, closed: &[u16]) {
    let health = Health { state, closed_ports: closed.iter().copied().collect(), ..Health::starting(0) };
    change(world, n, |endpoint| endpoint.service.as_mut().unwrap().health = Some(health));
}

#[test]
fn a_container_in_three_networks_is_one_backend_of_published_ports() {
    let mut world = world();
    for (n, name) in [(2, "back"), (3, "other")] {
        let options = NetworkOptions { internal: name == "back", ..NetworkOptions::default() };
        let network = network(&mut world.intent, CreateNetwork { options, ..create(n, name, &[]) }).unwrap();
        let service = service_mut(&mut world, 1);
        service.networks.push(network.id);
        service.vips.push(Vip { network: network.id, address: IpAddr::from([10, n, 0, 2]) });
        world.add_local(Attachment { netns: crate::fixtures::netns(11), ..backend(20 + n, &network, 1, 1) });
        for (id, primary) in changed_primaries(world.me, &world.intent, &world.attachments) {
            change(&mut world, id.as_bytes()[0], |endpoint| {
                endpoint.service.as_mut().unwrap().primary = primary;
            });
        }
        assert_eq!(changed_primaries(world.me, &world.intent, &world.attachments), []);
        assert_eq!(tcp_backends(&world, 8080).unwrap(), [11, 12], "with {name}");
    }
    // An older node chooses no primary endpoint.
    world.add_remote(2, backend(13, &world.network("back"), 1, 1));
    let wanted = desired(&world, &ServiceTables::default(), true);
    assert_eq!(backends_of(&wanted, Protocol::Tcp, 8080).unwrap(), [11, 12]);
    let of_vips: Vec<_> = wanted.tables.vips.values().map(|vip| numbers(&wanted, vip.table)).collect();
    assert_eq!(of_vips, [vec![11, 12], vec![13, 22], vec![23]]);

    world.view = Default::default();
    assert_eq!(desired(&world, &wanted.tables, false).tables, wanted.tables, "after a restart of the agent");
}

#[test]
fn a_port_has_no_backends_in_a_family_that_one_container_has_closed() {
    use crate::services::families;

    let mut world = world();
    let ports = ["8080:80", "0.0.0.0:8089:80", "[::]:8189:80", "0.0.0.0:8289:80", "[::]:8289:80"];
    let ports = ports.map(|port| families::parse(port).unwrap());
    service_mut(&mut world, 1).publish = ports[..4].iter().map(|(port, _)| *port).collect();
    world.attachments = Default::default();
    world.add_remote(2, backend(13, &world.network("mynet"), 1, 1));
    for n in [12, 13] {
        change(&mut world, n, |endpoint| endpoint.ip6 = Some(format!("fd00::{n}").parse().unwrap()));
    }
    let served = |desired: &DesiredServices| {
        let tables = desired
            .tables
            .ports
            .values()
            .map(|it| desired.tables.services[&it.own_tables.unwrap_or(it.service)].all);
        Vec::from_iter(tables.map(|tables| (tables.v4.is_some(), tables.v6.is_some())))
    };
    assert_eq!(served(&desired(&world, &ServiceTables::default(), true)), [(true, true); 4]);

    change(&mut world, 12, |endpoint| endpoint.labels.extend(families::label(&ports)));
    let wanted = desired(&world, &ServiceTables::default(), true);
    assert_eq!(served(&wanted), [(true, true), (true, false), (false, true), (true, true)]);

    world.view = Default::default();
    assert_eq!(
        served(&desired(&world, &wanted.tables, false)),
        served(&wanted),
        "after a restart of the agent"
    );
}

#[test]
fn health_counts_for_each_port() {
    let mut world = world();
    let ports = ["443:443", "443:443/udp", "5000:5000/udp"];
    service_mut(&mut world, 1).publish.extend(ports.map(|port| port.parse::<Publish>().unwrap()));
    let all = |world: &World| {
        let wanted = desired(world, &ServiceTables::default(), true);
        let ports =
            [(Protocol::Tcp, 8080), (Protocol::Tcp, 443), (Protocol::Udp, 443), (Protocol::Udp, 5000)];
        let vip = numbers(&wanted, only(wanted.tables.vips.values()).table);
        (ports.map(|(protocol, port)| backends_of(&wanted, protocol, port).unwrap()), vip)
    };
    set_health(&mut world, 12, HealthState::Healthy, &[443]);
    assert_eq!(all(&world), ([vec![11, 12], vec![11], vec![11], vec![11, 12]], vec![11, 12]));
    let wanted = desired(&world, &ServiceTables::default(), true);
    let mut detours = wanted.tables.detours.iter().filter(|((_, asked), _)| !asked.is_published);
    assert_eq!(
        detours.next().map(|((_, asked), to)| (asked.port, numbers(&wanted, to.v4))),
        Some((443, vec![11]))
    );
    set_health(&mut world, 11, HealthState::Healthy, &[443]);
    assert_eq!(all(&world), ([vec![11, 12], vec![], vec![11, 12], vec![11, 12]], vec![11, 12]));
    set_health(&mut world, 11, HealthState::Unhealthy, &[80, 443]);
    assert_eq!(all(&world), ([vec![12], vec![], vec![12], vec![12]], vec![12]));
    set_health(&mut world, 12, HealthState::Unhealthy, &[80, 443]);
    assert_eq!(all(&world), ([vec![], vec![], vec![], vec![11, 12]], vec![]));
}

#[test]
fn a_paused_container_gets_no_clients_and_a_stopping_one_only_if_no_other_can() {
    let mut world = world();
    service_mut(&mut world, 1).options.unavailable = "serve-anyway".parse().unwrap();
    let mut after = |n, state| {
        change(&mut world, n, |endpoint| {
            endpoint.container_info = Some(ContainerInfo { state, ..ContainerInfo::default() });
        });
        set_health(&mut world, n, HealthState::Unhealthy, &[]);
        tcp_backends(&world, 8080).unwrap()
    };
    assert_eq!(after(12, ContainerState::Stopping), [11]);
    assert_eq!(after(11, ContainerState::Paused), [12]);
    assert!(after(12, ContainerState::Paused).is_empty());
}

#[test]
fn a_declared_port_leads_to_the_containers_that_declare_it_and_closes_with_them() {
    let mut world = world();
    let service = service_mut(&mut world, 1);
    service.publish.push("8081:80".parse().unwrap());
    service.labels.insert(Service::FOLLOWS_LABELS.0.to_owned(), Service::FOLLOWS_LABELS.1.to_owned());
    for (n, port) in [(11, "8080:80"), (12, "8081:80")] {
        let (service, publish) = ("s1".parse().unwrap(), [port.parse().unwrap()].into());
        let declaration = Some(ServiceDeclaration {
            service,
            publish,
            networks: [].into(),
            project: None,
            prefer: Default::default(),
        });
        change(&mut world, n, |endpoint| {
            endpoint.container_info = Some(ContainerInfo { declaration, ..ContainerInfo::default() });
        });
    }
    assert_eq!([8080, 8081].map(|port| tcp_backends(&world, port)), [Some(vec![11]), Some(vec![12])]);
    let before = desired(&world, &ServiceTables::default(), true).tables;
    world.view = Default::default();
    assert_eq!([8080, 8081].map(|port| tcp_backends(&world, port)), [Some(vec![11]), None]);
    let restarted = desired(&world, &before, false);
    assert_eq!(
        backends_of(&restarted, Protocol::Tcp, 8081),
        Some(vec![12]),
        "its node's facts have not arrived"
    );
}
