mod containers;
mod full_arrays;
mod outdated;
mod outliers;
mod placement;
mod presence;
mod stability;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::{
    Announcement, Availability, EndpointId, FloatingAddress, MacAddr, Name, Protocol, Publish, PublishMode,
    Seconds, ServiceId, ServiceOptions, Vip,
};

use super::underlay;
use crate::cluster::model::{Attachment, Network, Service};
use crate::config::Config;
use crate::datapath::reconcile::desired::{DesiredServices, Host, ObservedHost, ServiceInput, services};
use crate::datapath::reconcile::links::Underlay;
use crate::datapath::reconcile::plan::plan_services;
use crate::datapath::reconcile::tables::{AddressEntry, Lookups, ServiceAction, ServiceTables};
use crate::fixtures::{World, attachment, bare_service, create, membership, network, node_id};
use crate::services::lb::MaglevTable;

/// The node's addresses. Other hosts can reach only the first two.
const ADDRESSES: [&str; 6] = ["192.0.2.1", "2001:db8::1", "127.0.0.1", "::1", "169.254.0.1", "fe80::1"];

/// The desired service tables of the world's node, given the `observed` ones. Its endpoints have the interface indexes
/// 100 and up, in the order of their ids.
pub(in crate::datapath::reconcile) fn desired(
    world: &World,
    observed: &ServiceTables,
    complete: bool,
) -> DesiredServices {
    on_host(world, observed, |input| services(input, complete))
}

/// Calls `compute` with the input of this node, which has the `observed` tables.
pub(in crate::datapath::reconcile) fn on_host<T>(
    world: &World,
    observed: &ServiceTables,
    compute: impl FnOnce(ServiceInput<'_>) -> T,
) -> T {
    let config = Config::default();
    let [.., me] = *world.me.as_bytes();
    let vtep = IpAddr::from([192, 0, 2, me]);
    let own = Underlay { vtep, advertised: vtep, ..underlay(1500) };
    let host =
        Host { me: world.me, config: &config, underlay: Some(&own), path_mtus: &BTreeMap::new(), mark: 7 };
    let ifindexes =
        world.attachments.values().map(|attachment| attachment.host_ifname("ovl")).zip(100..).collect();
    let addresses = ADDRESSES.map(|address| (address.parse().unwrap(), AddressEntry::default())).into();
    let direct = world.view.nodes().map(|(_, fact)| fact.vtep).collect();
    let found = ObservedHost {
        ifindexes: &ifindexes,
        addresses: &addresses,
        tables: observed,
        direct: &direct,
        lost_for: &world.lost_for,
        round_trips: &world.round_trips,
        now: world.now,
    };
    let World { intent, view, attachments, .. } = world;
    compute(ServiceInput { host: &host, intent, view, attachments, found })
}

/// The service tables after a complete plan was applied.
fn after(world: &World, observed: &ServiceTables) -> ServiceTables {
    let mut tables = observed.clone();
    for action in plan_services(&desired(world, observed, true), observed) {
        tables.apply(&action);
    }
    tables
}

fn text(plan: &[ServiceAction]) -> String {
    plan.iter().map(|action| format!("{action}\n")).collect()
}

fn publish(published: &str, target: u16, protocol: Protocol, mode: PublishMode) -> Publish {
    Publish::new(published.parse().unwrap(), target, protocol, mode).unwrap()
}

/// Backend `n` of service `of` with this weight.
fn backend(n: u8, network: &Network, of: u8, weight: u16) -> Attachment {
    let mut backend = attachment(n, network, [10, 1, 0, n]);
    backend.endpoint.service = membership(of, weight);
    backend
}

/// A port of the host leads to one endpoint, until a service publishes it everywhere.
#[test]
fn a_port_of_the_host_gives_way_to_a_service() {
    let mut world = world();
    let mut attachment = attachment(20, &world.network("mynet"), [10, 1, 0, 20]);
    let port = |number: u16| publish(&number.to_string(), 80, Protocol::Tcp, PublishMode::Host);
    attachment.ports = vec![port(8080), port(8081)];
    world.add_local(attachment);
    let tables = after(&world, &ServiceTables::default());
    let services =
        tables.ports.iter().map(|(key, entry)| (key.port, tables.services[&entry.service].service));
    let endpoint = ServiceId::from_bytes([20; 16]);
    assert_eq!(services.collect::<Vec<_>>(), [(8080, ServiceId::from_bytes([1; 16])), (8081, endpoint)]);
}

fn endpoint(n: u8) -> EndpointId {
    EndpointId::from_bytes([n; 16])
}

/// Service 1 in mynet has the published port 8080, the local backend 11, and backend 12 on node 2.
fn world() -> World {
    let mut world = World::new();
    let mynet = world.network("mynet");
    let ingress = publish("8080", 80, Protocol::Tcp, PublishMode::Ingress);
    let vip = Vip { network: mynet.id, address: IpAddr::from([10, 1, 0, 2]) };
    put(&mut world, Service { publish: vec![ingress], vips: vec![vip], ..bare_service(1, &[&mynet]) });
    world.add_local(backend(11, &mynet, 1, 1));
    world.add_remote(2, backend(12, &mynet, 1, 3));
    world
}

fn put(world: &mut World, service: Service) {
    world.intent.services.insert(service.id, service);
}

fn service_mut(world: &mut World, n: u8) -> &mut Service {
    world.intent.services.get_mut(&ServiceId::from_bytes([n; 16])).unwrap()
}

fn only<T: Copy>(values: impl IntoIterator<Item = T>) -> T {
    let mut values = values.into_iter();
    let only = values.next().unwrap();
    assert!(values.next().is_none());
    only
}

/// The endpoints in a Maglev table.
fn backends_in(desired: &DesiredServices, table: Option<MaglevTable>) -> Vec<EndpointId> {
    table.map_or(Vec::new(), |table| desired.maglev[&table].backends.keys().copied().collect())
}

#[test]
fn the_service_tables_of_a_node() {
    let mut world = world();
    service_mut(&mut world, 1).publish.extend([
        publish("9000-9001", 53, Protocol::Udp, PublishMode::Ingress),
        publish("8443", 443, Protocol::Tcp, PublishMode::Host),
    ]);
    let none = ServiceTables::default();
    insta::assert_snapshot!(text(&plan_services(&desired(&world, &none, true), &none)), @r"
    write backend 1: 0b0b0b0b0b0b of service 1 on local device 100
    write backend 2: 0c0c0c0c0c0c of service 1 on peer 192.0.2.2 with MTU 1450
    write local backend 02:00:00:00:00:0b in network 4097: backend 1
    write a Maglev table to entries 0 to 1020
    write a Maglev table to entries 1021 to 1271
    write service 1 (010101010101): ingress mode with entries 0 to 1020 for IPv4 and no table for IPv6; host mode with entries 1021 to 1271 for IPv4 and no table for IPv6
    write virtual address 10.1.0.2 in network 4097: service 1 with entries 0 to 1020
    write tcp port 8080: port 80 of service 1
    write tcp port 8443: port 443 of service 1, only local backends
    write udp port 9000: port 53 of service 1
    write udp port 9001: port 54 of service 1
    open published ports on 192.0.2.1
    open published ports on 2001:db8::1
    look up virtual addresses and published ports
    ");
}

#[test]
fn backends_are_added_before_and_removed_after_the_tables_that_use_them() {
    let mut world = world();
    let before = after(&world, &ServiceTables::default());
    world.view.node_view_mut(node_id(2)).endpoints.clear();
    let mynet = world.network("mynet");
    world.add_remote(3, backend(13, &mynet, 1, 1));
    insta::assert_snapshot!(text(&plan_services(&desired(&world, &before, true), &before)), @r"
    write backend 3: 0d0d0d0d0d0d of service 1 on peer 192.0.2.3 with MTU 1450
    write a Maglev table to entries 1021 to 1271
    write service 1 (010101010101): ingress mode with entries 1021 to 1271 for IPv4 and no table for IPv6; host mode with no table for IPv4 and no table for IPv6
    write virtual address 10.1.0.2 in network 4097: service 1 with entries 1021 to 1271
    remove backend 2
    ");
}

#[test]
fn a_drained_backend_keeps_its_entry_but_gets_no_new_flows() {
    let mut world = world();
    let drained = |world: &World| {
        let desired = desired(world, &ServiceTables::default(), true);
        assert_eq!(desired.tables.backends.len(), 2);
        backends_in(&desired, only(desired.tables.services.values()).all.v4)
    };
    assert_eq!(drained(&world), [endpoint(11), endpoint(12)]);
    service_mut(&mut world, 1).drained.insert(endpoint(11), 0);
    assert_eq!(drained(&world), [endpoint(12)]);
    world.intent.nodes.get_mut(&node_id(2)).unwrap().availability = Availability::Drain;
    assert_eq!(drained(&world), []);
    world.intent.nodes.get_mut(&node_id(2)).unwrap().availability = Availability::Pause;
    assert_eq!(drained(&world), [endpoint(12)]);
}

#[test]
fn a_drained_backend_is_removed_after_its_grace_period() {
    let mut world = world();
    world.now = Duration::from_secs(1000);
    let before = after(&world, &ServiceTables::default());
    service_mut(&mut world, 1).drained.insert(endpoint(11), 1000);
    service_mut(&mut world, 1).options.stop_grace_period = Seconds(60);
    let drained = after(&world, &before);
    assert_eq!(drained.backends.len(), 2);
    world.now = Duration::from_millis(1_059_999);
    assert_eq!(after(&world, &drained), drained);
    world.now = Duration::from_secs(1060);
    insta::assert_snapshot!(text(&plan_services(&desired(&world, &drained, true), &drained)), @r"
    remove local backend 02:00:00:00:00:0b in network 4097
    remove backend 1
    ");
    // While its facts are incomplete, a restarted node also removes backends after their grace period.
    world.attachments.clear();
    service_mut(&mut world, 1).drained.insert(endpoint(12), 1001);
    world.view = Default::default();
    assert_eq!(desired(&world, &drained, false).tables.backends.len(), 1);
    world.now = Duration::from_secs(1061);
    assert_eq!(desired(&world, &drained, false).tables.backends, BTreeMap::new());
}

#[test]
fn backends_on_a_drained_node_have_the_grace_period_of_their_service() {
    let mut world = world();
    let mynet = world.network("mynet");
    let publish = publish("9090", 80, Protocol::Tcp, PublishMode::Ingress);
    let options = ServiceOptions { stop_grace_period: Seconds(60), ..ServiceOptions::default() };
    put(&mut world, Service { publish: vec![publish], options, ..bare_service(2, &[&mynet]) });
    world.add_remote(2, backend(13, &mynet, 2, 1));
    let node = world.intent.nodes.get_mut(&node_id(2)).unwrap();
    (node.availability, node.drained_at) = (Availability::Drain, 1000);
    let mut there = |now| {
        world.now = Duration::from_secs(now);
        let tables = desired(&world, &ServiceTables::default(), true).tables;
        tables.backends.values().map(|backend| (backend.endpoint, backend.accepts)).collect::<Vec<_>>()
    };
    let (here, long, short) = ((endpoint(11), true), (endpoint(13), false), (endpoint(12), false));
    assert_eq!(there(1009), [here, short, long]);
    assert_eq!(there(1010), [here, long]);
    assert_eq!(there(1060), [here]);
}

#[test]
fn virtual_addresses_lead_to_backends_in_the_same_network_and_family() {
    let mut world = world();
    let dual = network(&mut world.intent, create(2, "dual", &["10.2.0.0/24", "fd00::/64"])).unwrap();
    let mut both = backend(13, &dual, 1, 1);
    both.endpoint.ip6 = Some("fd00::13".parse().unwrap());
    world.add_local(both);
    let vips = ["10.2.0.2", "fd00::2"].map(|address| address.parse().unwrap());
    let service = service_mut(&mut world, 1);
    service.networks.push(dual.id);
    service.vips.extend(vips.map(|address: IpAddr| Vip { network: dual.id, address }));

    let desired = desired(&world, &ServiceTables::default(), true);
    let of_vip = |vni, address| backends_in(&desired, desired.tables.vips[&(vni, address)].table);
    let mynet = world.network("mynet");
    assert_eq!(of_vip(mynet.vni, IpAddr::from([10, 1, 0, 2])), [endpoint(11), endpoint(12)]);
    assert_eq!(vips.map(|address| of_vip(dual.vni, address)), [[endpoint(13)], [endpoint(13)]]);
    let entry = only(desired.tables.services.values());
    assert_eq!(backends_in(&desired, entry.all.v4), [endpoint(11), endpoint(12), endpoint(13)]);
    assert_eq!(backends_in(&desired, entry.all.v6), [endpoint(13)]);
    // Entries with the same backends share a table.
    assert_eq!(desired.maglev.len(), 3);
}

#[test]
fn ports_in_host_mode_are_open_on_nodes_with_a_backend() {
    let mut world = world();
    service_mut(&mut world, 1).publish = vec![publish("80-81", 8080, Protocol::Tcp, PublishMode::Host)];
    let here = desired(&world, &ServiceTables::default(), true);
    let entry = only(here.tables.services.values());
    assert_eq!(backends_in(&here, entry.local.v4), [endpoint(11)]);
    assert_eq!(entry.all.v4, None);
    let targets: Vec<_> = here.tables.ports.iter().map(|(key, entry)| (key.port, entry.target)).collect();
    assert_eq!(targets, [(80, 8080), (81, 8081)]);
    assert!(here.tables.ports.values().all(|entry| entry.local_only));

    service_mut(&mut world, 1).drained.insert(endpoint(11), 0);
    let drained = desired(&world, &ServiceTables::default(), true);
    assert_eq!(only(drained.tables.services.values()).local.v4, None);
    assert_eq!(drained.tables.ports.len(), 2);

    let mynet = world.network("mynet");
    world.attachments.clear();
    world.add_local(attachment(13, &mynet, [10, 1, 0, 13]));
    let elsewhere = desired(&world, &ServiceTables::default(), true);
    assert_eq!(elsewhere.tables.ports, BTreeMap::new());
    assert_eq!(elsewhere.tables.backends.len(), 1);
}

#[test]
fn only_services_that_clients_can_reach_here_are_in_the_tables() {
    let mut world = world();
    world.attachments.clear();
    let published = desired(&world, &ServiceTables::default(), true).tables;
    assert_eq!((published.ports.len(), published.vips.len(), published.backends.len()), (1, 0, 1));
    service_mut(&mut world, 1).publish.clear();
    assert_eq!(desired(&world, &ServiceTables::default(), true).tables, ServiceTables::default());

    // The service is in a network of this node, but clients have no address or port to reach it.
    let mynet = world.network("mynet");
    world.add_local(backend(11, &mynet, 1, 1));
    service_mut(&mut world, 1).vips.clear();
    assert_eq!(desired(&world, &ServiceTables::default(), true).tables, ServiceTables::default());
}

#[test]
fn nothing_remains_of_a_removed_service() {
    let mut world = world();
    let before = after(&world, &ServiceTables::default());
    assert_eq!(before.backends.len(), 2);
    world.intent.services.clear();
    assert_eq!(after(&world, &before), ServiceTables::default());
}

#[test]
fn only_members_in_a_network_of_the_service_are_backends() {
    let mut world = world();
    let other = network(&mut world.intent, create(2, "other", &["10.2.0.0/24"])).unwrap();
    let mynet = world.network("mynet");
    world.add_local(backend(13, &other, 1, 1));
    world.add_local(backend(14, &mynet, 2, 1));
    world.add_local(attachment(15, &mynet, [10, 1, 0, 15]));
    let tables = desired(&world, &ServiceTables::default(), true).tables;
    let endpoints: Vec<_> = tables.backends.values().map(|backend| backend.endpoint).collect();
    assert_eq!(endpoints, [endpoint(11), endpoint(12)]);
}

#[test]
fn the_gateway_has_the_virtual_addresses_and_no_endpoint_can_take_them() {
    let mut world = world();
    let mynet = world.network("mynet");
    world.add_local(attachment(2, &mynet, [10, 1, 0, 2]));
    let vip = (mynet.vni, IpAddr::from([10, 1, 0, 2]));
    let neighbours = super::desired(&world, Some(&underlay(1500))).neighbours;
    assert_eq!(neighbours[&vip], MacAddr::gateway(mynet.vni));
}

#[test]
fn published_ports_are_open_on_addresses_that_other_hosts_can_reach() {
    let mut world = world();
    let reachable = ADDRESSES.map(|address| (address.parse().unwrap(), AddressEntry::default()))[..2]
        .iter()
        .copied()
        .collect();
    let published = after(&world, &ServiceTables::default());
    assert_eq!(published.addresses, reachable);
    let lookups = Lookups {
        vips: true,
        ports: true,
        bound_ports: false,
        underlay_clients: true,
        vpn_only: false,
        floating: false,
        detours: false,
        screens: false,
        no_loopback_clients: false,
    };
    assert_eq!(published.lookups, lookups);

    let bound = service_mut(&mut world, 1).publish[0].on_address(reachable_address()).unwrap();
    service_mut(&mut world, 1).publish = vec![bound];
    assert_eq!(after(&world, &published).lookups, Lookups { bound_ports: true, ..lookups });

    service_mut(&mut world, 1).publish.clear();
    let reached_by_vip = after(&world, &published);
    assert_eq!(reached_by_vip.addresses, BTreeMap::new());
    assert_eq!(reached_by_vip.lookups, Lookups { vips: true, ..Lookups::default() });

    world.attachments.clear();
    assert_eq!(after(&world, &reached_by_vip), ServiceTables::default());
}

fn reachable_address() -> IpAddr {
    ADDRESSES[0].parse().unwrap()
}

#[test]
fn the_clients_of_a_service_are_written_before_its_ports_are_restricted() {
    let mut world = world();
    let open = after(&world, &ServiceTables::default());
    service_mut(&mut world, 1).options.allow_from = "10.0.0.0/8,2001:db8::1".parse().unwrap();
    let steps: Vec<String> =
        plan_services(&desired(&world, &open, true), &open).iter().map(ToString::to_string).collect();
    insta::assert_snapshot!(steps.join("\n"), @r"
    let 10.0.0.0/8 use the ports of service 1
    let 2001:db8::1/128 use the ports of service 1
    write tcp port 8080: port 80 of service 1, not open to all clients
    ");
    let restricted = after(&world, &open);
    service_mut(&mut world, 1).options.allow_from = "any".parse().unwrap();
    assert_eq!(after(&world, &restricted), open);
}

#[test]
fn local_backends_are_found_by_mac_address() {
    let mut world = world();
    let before = after(&world, &ServiceTables::default());
    let slot =
        |tables: &ServiceTables, id| *tables.backends.iter().find(|(_, it)| it.endpoint == id).unwrap().0;
    let mynet = world.network("mynet");
    let key = |n: u8| (mynet.vni, backend(n, &mynet, 1, 1).endpoint.mac);
    assert_eq!(before.local_backends, BTreeMap::from([(key(11), slot(&before, endpoint(11)))]));

    world.add_local(backend(10, &mynet, 1, 1));
    let now = after(&world, &before);
    let local_backends = [(key(10), slot(&now, endpoint(10))), (key(11), slot(&before, endpoint(11)))];
    assert_eq!(now.local_backends, BTreeMap::from(local_backends));

    let front = FloatingAddress::new(Name::fit("front"), [[192, 0, 2, 50].into()], Announcement::Arp);
    world.intent.floating.insert(front.name.clone(), front);
    assert_eq!(after(&world, &now).local_backends[&key(12)], slot(&now, endpoint(12)));
}
