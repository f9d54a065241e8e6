pub(super) mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::num::NonZeroU32;

use overlay_api::model::{MacAddr, Vni};

use crate::cluster::model::Attachment;
use crate::config::Config;
use crate::datapath::reconcile::desired::{DesiredTables, Host, effective_mtu, hooks, links};
use crate::datapath::reconcile::links::{
    GatewayDevice, HostDevice, LinkAction, Links, USUAL_GSO_MAX_SIZE, Underlay, Uplink, Veth, VethSpec, Vxlan,
};
use crate::datapath::reconcile::mesh::Mesh;
use crate::datapath::reconcile::plan::{plan_links, plan_tables};
use crate::datapath::reconcile::tables::{Destination, Program, TableAction, Tables, VtepEntry};
use crate::fixtures::{World, attachment, create, fact, network, node_id};

/// Node 1's underlay.
fn underlay(mtu: u16) -> Underlay {
    let (kind, driver, vtep) = (None, Some("igb".to_owned()), IpAddr::from([192, 0, 2, 1]));
    let (device, others) = ("eth0".to_owned(), vec![]);
    Underlay {
        device,
        ifindex: 2,
        others,
        vpns: vec![],
        kind,
        driver,
        bond: None,
        is_bridged: false,
        has_vlans: false,
        vlan: None,
        has_multi_buffer_xdp: false,
        has_striding_rq: None,
        vtep,
        advertised: vtep,
        mtu,
        gso_max_size: USUAL_GSO_MAX_SIZE,
        ipsec: false,
        tunnel: overlay_api::model::TunnelStage::Off,
    }
}

/// The desired tables of node 1. Interface index 99 is its VXLAN device, and 100 and up are its endpoints in the order
/// of their ids.
fn desired(world: &World, underlay: Option<&Underlay>) -> Tables {
    let config = Config::default();
    let host = Host { me: world.me, config: &config, underlay, path_mtus: &BTreeMap::new(), mark: 7 };
    let endpoints = world.attachments.values().map(|attachment| attachment.host_ifname("ovl"));
    let ifindexes = [config.vxlan_device.clone()].into_iter().chain(endpoints).zip(99..).collect();
    let mut tables = DesiredTables::default();
    let tables =
        tables.update(&host, &world.intent, &world.view, &world.attachments, &ifindexes, None).clone();
    assert_eq!(tables.node.and_then(|node| node.vxlan_ifindex), underlay.and(NonZeroU32::new(99)));
    tables
}

/// The tables as text with one line for each entry, for readable test failures.
fn text(tables: &Tables) -> String {
    plan_tables(tables, &Tables::default(), true).iter().map(|action| format!("{action}\n")).collect()
}

fn desired_links(world: &World) -> BTreeMap<String, VethSpec> {
    let config = Config::default();
    let own = underlay(1500);
    let host =
        Host { me: world.me, config: &config, underlay: Some(&own), path_mtus: &BTreeMap::new(), mark: 7 };
    links(&host, &world.intent, &world.view, &world.attachments).veths
}

/// Node 1 has c1 in mynet. Node 2 has c2 in mynet, and c3 in a network without endpoints on node 1.
fn two_nodes() -> World {
    let mut world = World::new();
    let mynet = world.network("mynet");
    let other = network(&mut world.intent, create(2, "other", &["10.2.0.0/24"])).unwrap();
    world.add_local(attachment(1, &mynet, [10, 1, 0, 11]));
    world.add_remote(2, attachment(2, &mynet, [10, 1, 0, 12]));
    world.add_remote(2, attachment(3, &other, [10, 2, 0, 13]));
    world
}

#[test]
fn the_tables_of_a_node() {
    insta::assert_snapshot!(text(&desired(&two_nodes(), Some(&underlay(1500)))), @r"
    write this node's VTEP 192.0.2.1 on device 2 with data port 4789
    write peer 192.0.2.2 with MTU 1450
    write network 4097 with MTU 1450
    write FDB entry 02:00:00:00:00:01 in network 4097: on local device 100
    write FDB entry 02:00:00:00:00:02 in network 4097: on peer 192.0.2.2
    write neighbour 10.1.0.1 in network 4097: 02:6f:76:00:10:01
    write neighbour 10.1.0.11 in network 4097: 02:00:00:00:00:01
    write neighbour 10.1.0.12 in network 4097: 02:00:00:00:00:02
    allow device 100 to send as 02:00:00:00:00:01 in network 4097
    ");
}

#[test]
fn an_endpoint_without_a_device_has_no_local_entries() {
    let world = two_nodes();
    let config = Config::default();
    let host = Host { me: world.me, config: &config, underlay: None, path_mtus: &BTreeMap::new(), mark: 7 };
    let mut tables = DesiredTables::default();
    let tables = tables.update(&host, &world.intent, &world.view, &world.attachments, &BTreeMap::new(), None);
    assert_eq!(tables.sources, BTreeMap::new());
    assert!(tables.fdb.values().all(|to| matches!(to, Destination::Remote { .. })));
    assert_eq!(tables.networks.len(), 1);
}

#[test]
fn nothing_remains_of_a_removed_network() {
    let mut world = two_nodes();
    assert_eq!(desired_links(&world).len(), 1);
    let id = world.network("mynet").id;
    world.intent.networks.remove(&id);
    assert_eq!(desired_links(&world), BTreeMap::new());
    let tables = desired(&world, Some(&underlay(1500)));
    assert_eq!(Tables { node: None, vteps: BTreeMap::new(), ..tables }, Tables::default());
}

#[test]
fn a_veth_pair_has_its_subnets_prefix_length() {
    let mut world = two_nodes();
    let both = network(&mut world.intent, create(3, "both", &["10.3.0.0/16", "fd00::/64"])).unwrap();
    let mut there = attachment(9, &both, [10, 3, 0, 9]);
    there.endpoint.ip6 = Some("fd00::9".parse().unwrap());
    world.add_local(there.clone());
    let name = there.host_ifname("ovl");
    assert_eq!(name, "ovl09090909090");
    assert!(Attachment::is_host_ifname(&name, "ovl"));
    for foreign in ["ovl0909090909", "ovl0909090909x", "vlo09090909090", "ovl"] {
        assert!(!Attachment::is_host_ifname(foreign, "ovl"), "{foreign}");
    }
    let veth = &desired_links(&world)[&name];
    let addresses: Vec<String> = veth.addresses.iter().map(ToString::to_string).collect();
    assert_eq!(addresses, ["10.3.0.9/16", "fd00::9/64"]);
    assert_eq!((veth.mac, veth.mtu), (there.endpoint.mac, 1450));
}

#[test]
fn an_endpoint_of_an_internal_network_has_no_default_route() {
    let mut world = two_nodes();
    let gateways = |world: &World| {
        desired_links(world).values().flat_map(|veth| veth.gateways.clone()).collect::<Vec<_>>()
    };
    assert_eq!(gateways(&world), ["10.1.0.1".parse::<IpAddr>().unwrap()]);
    let id = world.network("mynet").id;
    world.intent.networks.get_mut(&id).unwrap().options.internal = true;
    assert!(gateways(&world).is_empty());
}

#[test]
fn the_mtu_is_the_largest_with_which_another_node_is_reached() {
    let mut world = World::new();
    let mut mynet = world.network("mynet");
    assert_eq!(effective_mtu(&mynet, &world.view, None), 1450);
    let own = underlay(9000);
    assert_eq!(effective_mtu(&mynet, &world.view, Some(&own)), 8950);
    world.view.node_view_mut(node_id(1)).fact = Some(fact(1, 9000));
    world.view.node_view_mut(node_id(2)).fact = Some(fact(2, 1400));
    assert_eq!(effective_mtu(&mynet, &world.view, Some(&own)), 1350);
    world.view.node_view_mut(node_id(3)).fact = Some(fact(3, 9000));
    assert_eq!(
        effective_mtu(&mynet, &world.view, Some(&own)),
        8950,
        "one small node lowers it for no other pair"
    );
    world.view.node_view_mut(node_id(3)).fact = Some(fact(3, 0));
    mynet.options.mtu = Some(1300);
    assert_eq!(effective_mtu(&mynet, &world.view, Some(&own)), 1300);
    mynet.options.mtu = Some(9000);
    assert_eq!(effective_mtu(&mynet, &world.view, Some(&own)), 1350);
    // A peer can't make a network unusable by announcing a small MTU.
    world.view.node_view_mut(node_id(2)).fact = Some(fact(2, 0));
    assert_eq!(effective_mtu(&mynet, &world.view, Some(&own)), 576);

    let vtep = "2001:db8::1".parse().unwrap();
    let own = Underlay { vtep, advertised: vtep, ..underlay(1500) };
    assert_eq!(effective_mtu(&world.network("mynet"), &Default::default(), Some(&own)), 1430);
}

#[test]
fn a_peers_mtu_is_the_smaller_of_both() {
    let mut world = World::new();
    world.view.node_view_mut(node_id(1)).fact = Some(fact(1, 9000));
    world.view.node_view_mut(node_id(2)).fact = Some(fact(2, 1400));
    world.view.node_view_mut(node_id(3)).fact = Some(fact(3, 9000));
    let peer = |n| IpAddr::from([192, 0, 2, n]);
    let wanted = |third| {
        BTreeMap::from([
            (peer(2), VtepEntry { mtu: 1350, vpn: None, may_route_directly: false }),
            (peer(3), VtepEntry { mtu: third, vpn: None, may_route_directly: false }),
        ])
    };
    assert_eq!(desired(&world, Some(&underlay(1500))).vteps, wanted(1450));
    assert_eq!(desired(&world, Some(&underlay(9000))).vteps, wanted(8950));
}

#[test]
fn unreachable_peers_are_left_out() {
    let mut world = two_nodes();
    world.view.node_view_mut(node_id(2)).fact.as_mut().unwrap().vtep = "2001:db8::2".parse().unwrap();
    let tables = desired(&world, Some(&underlay(1500)));
    assert_eq!(tables.vteps, BTreeMap::new());
    assert!(tables.fdb.values().all(|to| matches!(to, Destination::Local { .. })));
    // Node 2 is this host's former membership, from before it joined again.
    world.view.node_view_mut(node_id(2)).fact.as_mut().unwrap().vtep = underlay(1500).vtep;
    assert_eq!(desired(&world, Some(&underlay(1500))).vteps, BTreeMap::new());
}

#[test]
fn all_nodes_resolve_conflicts_alike_but_local_endpoints_keep_their_mac() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    let claim = |n: u8, mac: u8| {
        let mut claim = attachment(n, &mynet, [10, 1, 0, 9]);
        claim.endpoint.mac = MacAddr::locally_administered([2, 0, 0, 0, 0, mac]);
        claim
    };
    let key = |mac: u8| (mynet.vni, MacAddr::locally_administered([2, 0, 0, 0, 0, mac]));
    let address = (mynet.vni, IpAddr::from([10, 1, 0, 9]));

    // Nodes 2 and 3 claim the same IP address, and node 3 also claims the MAC address of a local endpoint.
    world.me = node_id(4);
    world.add_local(claim(1, 1));
    world.add_remote(3, claim(2, 1));
    world.add_remote(2, claim(3, 3));
    let vtep = IpAddr::from([192, 0, 2, 4]);
    let own = Underlay { vtep, advertised: vtep, ..underlay(1500) };
    let tables = desired(&world, Some(&own));
    assert_eq!(tables.fdb[&key(1)], Destination::Local { ifindex: 100 });
    assert_eq!(
        tables.fdb[&key(3)],
        Destination::Remote { vtep: IpAddr::from([192, 0, 2, 2]), forward: false }
    );
    assert_eq!(tables.neighbours[&address], key(3).1);
    assert_eq!(desired(&world, Some(&own)), tables);
}

#[test]
fn forwarding_endpoints_are_marked_in_the_tables() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    for (n, forward) in [(1, true), (2, false)] {
        let mut here = attachment(n, &mynet, [10, 1, 0, n]);
        here.endpoint.forward = forward;
        world.add_local(here);
        let mut there = attachment(n + 10, &mynet, [10, 1, 0, n + 10]);
        there.endpoint.forward = forward;
        world.add_remote(2, there);
    }
    let tables = desired(&world, Some(&underlay(1500)));
    let forwards = |n| match tables.fdb[&(mynet.vni, MacAddr::locally_administered([2, 0, 0, 0, 0, n]))] {
        Destination::Remote { forward, .. } => forward,
        Destination::Local { ifindex } => tables.sources[&ifindex].forward,
    };
    assert_eq!([1, 2, 11, 12].map(forwards), [true, false, true, false]);
}

#[test]
fn no_endpoint_can_take_the_gateways_address() {
    let mut world = two_nodes();
    let mynet = world.network("mynet");
    world.add_remote(2, attachment(9, &mynet, [10, 1, 0, 1]));
    let gateway = (mynet.vni, mynet.subnets[0].gateway);
    assert_eq!(desired(&world, Some(&underlay(1500))).neighbours[&gateway], MacAddr::gateway(mynet.vni));
}

/// Describes where a program is attached, as in "tc_guard on the egress of eth0".
fn describe_hook((program, ifname): (Program, String)) -> String {
    let direction = match program {
        Program::TcGuard | Program::TcHost | Program::TcVpnGuard | Program::TcBridgeIn => "egress",
        Program::XdpEntry | Program::XdpUnderlay => "XDP",
        _ => "ingress",
    };
    format!("{program} on the {direction} of {ifname}")
}

#[test]
fn programs_are_attached_to_existing_devices() {
    let config = Config::default();
    let own = underlay(1500);
    let observed = Links {
        vxlan: Some(Vxlan { name: "overlay0".to_owned(), port: 4789, up: true }),
        gateway: Some(GatewayDevice { name: "overlay-gw".to_owned(), up: true }),
        veths: BTreeMap::from([(
            "ovl1".to_owned(),
            Veth { mtu: 1450, gso_max_size: USUAL_GSO_MAX_SIZE, up: true, flaps: 0 },
        )]),
        tunnel: None,
    };
    let on = |underlay, observed: &Links| -> Vec<String> {
        let host = Host { me: node_id(1), config: &config, underlay, path_mtus: &BTreeMap::new(), mark: 7 };
        hooks(&host, observed, &BTreeSet::new(), &Mesh::Idle).into_iter().map(describe_hook).collect()
    };
    assert_eq!(
        on(Some(&own), &observed),
        [
            "tc_endpoint on the ingress of ovl1",
            "tc_underlay on the ingress of eth0",
            "tc_overlay on the ingress of overlay0",
            "tc_guard on the egress of eth0",
            "tc_host on the egress of overlay0",
            "tc_gateway on the ingress of overlay-gw",
        ]
    );
    assert_eq!(on(None, &Links::default()), Vec::<String>::new());
    let two_cards =
        Underlay { others: vec![Uplink { device: "eth1".to_owned(), ifindex: 3 }], ..underlay(1500) };
    assert_eq!(
        on(Some(&two_cards), &Links::default()),
        [
            "tc_underlay on the ingress of eth0",
            "tc_underlay on the ingress of eth1",
            "tc_guard on the egress of eth0",
            "tc_guard on the egress of eth1",
        ]
    );

    let config = Config { unpublished_devices: vec!["docker*".to_owned()], ..Config::default() };
    let host = Host { me: node_id(1), config: &config, underlay: None, path_mtus: &BTreeMap::new(), mark: 7 };
    let device = |name: &str, has_ethernet| HostDevice { name: name.to_owned(), has_ethernet };
    let others = BTreeSet::from([device("docker0", true), device("eth1", true), device("wg0", false)]);
    let clients = hooks(&host, &Links::default(), &others, &Mesh::Tc { why: String::new() });
    let clients: Vec<String> = clients.into_iter().map(describe_hook).collect();
    assert_eq!(
        clients,
        [
            "tc_client on the ingress of eth1",
            "tc_client on the ingress of lo",
            "tc_client on the ingress of wg0",
            "tc_ethernet on the ingress of wg0",
        ]
    );
    assert_eq!(Program::TcGuard.to_string(), "tc_guard");
}

#[test]
fn the_steps_for_devices_are_readable() {
    let world = two_nodes();
    let veths = desired_links(&world);
    let wanted = Vxlan { name: "overlay0".to_owned(), port: 4790, up: true };
    let spec = veths.values().next().unwrap().clone();
    let observed = Links {
        vxlan: Some(Vxlan { port: 4789, ..wanted.clone() }),
        gateway: None,
        veths: BTreeMap::from([(
            "ovl00000000000".to_owned(),
            Veth { mtu: 1450, gso_max_size: USUAL_GSO_MAX_SIZE, up: true, flaps: 0 },
        )]),
        tunnel: None,
    };
    let gateway = Some(GatewayDevice { name: "overlay-gw".to_owned(), up: true });
    let desired = crate::datapath::reconcile::desired::DesiredLinks { vxlan: Some(wanted), gateway, veths };
    let mut plan = plan_links(&desired, &observed, true);
    plan.extend([LinkAction::SetMtu(spec.clone()), LinkAction::SetUp(spec.host_ifname)]);
    let plan: Vec<String> = plan.iter().map(ToString::to_string).collect();
    insta::assert_snapshot!(plan.join("\n"), @r"
    remove the device ovl00000000000
    remove the device overlay0
    create the VXLAN device overlay0 on port 4790
    create the gateway device overlay-gw
    create veth ovl01010101010 with eth0 in /run/netns/c1
    set the MTU of ovl01010101010 and of eth0 in /run/netns/c1 to 1450
    set ovl01010101010 up
    ");
}

#[test]
fn entries_are_written_after_and_removed_before_those_they_depend_on() {
    let tables = desired(&two_nodes(), Some(&underlay(1500)));
    let order = ["Node(", "Vtep(", "Network(", "Fdb(", "Neighbour(", "Source("];
    let rank = |action: &TableAction| order.iter().position(|table| format!("{action:?}").contains(table));
    let ranks = |plan: Vec<TableAction>| plan.iter().filter_map(rank).collect::<Vec<_>>();
    let puts = ranks(plan_tables(&tables, &Tables::default(), true));
    assert!(puts.is_sorted() && (0..=5).all(|rank| puts.contains(&rank)), "{puts:?}");
    let deletes = ranks(plan_tables(&Tables::default(), &tables, true));
    assert!(deletes.iter().rev().is_sorted() && (1..=5).all(|rank| deletes.contains(&rank)), "{deletes:?}");
}

#[test]
fn a_restart_keeps_entries_for_other_nodes() {
    let world = two_nodes();
    let observed = desired(&world, Some(&underlay(1500)));
    let knows_nobody = World { view: Default::default(), ..world };
    let desired_now = desired(&knows_nobody, Some(&underlay(1500)));
    assert_eq!(plan_tables(&desired_now, &observed, false), []);
    let gone: Vec<String> =
        plan_tables(&desired_now, &observed, true).iter().map(ToString::to_string).collect();
    insta::assert_snapshot!(gone.join("\n"), @r"
    remove neighbour 10.1.0.12 in network 4097
    remove FDB entry 02:00:00:00:00:02 in network 4097
    remove peer 192.0.2.2
    ");
}

#[test]
fn the_entry_of_an_endpoint_that_moves_is_replaced() {
    let mut world = two_nodes();
    let before = desired(&world, Some(&underlay(1500)));
    let (_, endpoint) = world.view.node_view_mut(node_id(2)).endpoints.pop_first().unwrap();
    world.view.node_view_mut(node_id(3)).fact = Some(fact(3, 1500));
    world.view.node_view_mut(node_id(3)).endpoints.insert(endpoint.id, endpoint.clone());
    let after = desired(&world, Some(&underlay(1500)));
    let vtep = IpAddr::from([192, 0, 2, 3]);
    let vni = Vni::new(4097).unwrap();
    assert_eq!(
        plan_tables(&after, &before, true),
        [
            TableAction::PutVtep(vtep, VtepEntry { mtu: 1450, vpn: None, may_route_directly: false }),
            TableAction::PutFdb(vni, endpoint.mac, Destination::Remote { vtep, forward: false }),
        ]
    );
}

#[test]
fn endpoints_send_big_frames_only_without_encryption() {
    let big = Underlay { gso_max_size: 3 * USUAL_GSO_MAX_SIZE, ..underlay(1500) };
    assert_eq!(big.gso_max_size_of_endpoints(), big.gso_max_size);
    for encrypted in [big.clone().with_ipsec(), big.with_tunnel(overlay_api::model::TunnelStage::Sending)] {
        assert_eq!(encrypted.gso_max_size_of_endpoints(), USUAL_GSO_MAX_SIZE);
    }
}
