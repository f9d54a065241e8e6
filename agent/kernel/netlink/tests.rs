//! Tests against the real kernel. They run as root, in network namespaces of their own.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};

use netlink_packet_route::link::InfoKind;
use overlay_api::model::{DefaultRoute, MacAddr};
use overlay_core::datapath::reconcile::links::{FarEnd, Links, USUAL_GSO_MAX_SIZE, Veth, VethSpec, Vxlan};

use super::*;
use crate::netns;
use crate::testing::{Netns, in_own_netns, ip};

const PORT: u16 = 4789;

fn vxlan_spec() -> Vxlan {
    Vxlan { name: "overlay0".into(), port: PORT, up: true }
}

fn veth_spec(netns: &Netns, number: u8) -> VethSpec {
    VethSpec {
        has_runtime_sysctls: false,
        gso_max_size: USUAL_GSO_MAX_SIZE,
        host_ifname: format!("ovl{number:011}"),
        netns: netns.reference(),
        ifname: "eth1".into(),
        mac: MacAddr::new([2, 0, 0, 0, 0, number]).unwrap(),
        addresses: vec![
            format!("10.1.0.{number}/24").parse().unwrap(),
            format!("fd00::{number}/64").parse().unwrap(),
        ],
        gateways: vec!["10.1.0.254".parse().unwrap(), "fd00::ffff".parse().unwrap()],
        default_route: DefaultRoute::Fallback,
        mtu: 1450,
        far_end: FarEnd::default(),
    }
}

async fn overlay_links(netlink: &Netlink) -> Links {
    netlink.observe(&Config::default()).await.unwrap().links
}

#[test]
#[ignore = "needs root"]
fn a_vxlan_device_is_created_found_and_removed() {
    in_own_netns(async || {
        let netlink = Netlink::open().unwrap();
        assert_eq!(netlink.observe(&Config::default()).await.unwrap(), OverlayDevices::default());
        for _ in 0..2 {
            netlink.apply(&LinkAction::CreateVxlan(vxlan_spec())).await.unwrap();
            let observed = netlink.observe(&Config::default()).await.unwrap();
            assert_eq!(observed.links.vxlan, Some(vxlan_spec()));
            assert!(observed.ifindexes["overlay0"] > 0);
        }
        // The name depends on the version of iproute2.
        let shown = ip("-details link show overlay0").replace("udp_zero_csum6_rx", "udp6zerocsumrx");
        for property in ["external", "nolearning", "udp6zerocsumrx", "mtu 65535", "addrgenmode none"] {
            assert!(shown.contains(property), "{property}: {shown}");
        }
        assert!(!ip("address show overlay0").contains("inet"));
        for _ in 0..2 {
            netlink.apply(&LinkAction::Delete("overlay0".into())).await.unwrap();
            assert_eq!(overlay_links(&netlink).await, Links::default());
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_device_that_is_not_overlays_is_not_changed() {
    in_own_netns(async || {
        ip("link add overlay0 type vxlan id 7 dstport 4789");
        let netlink = Netlink::open().unwrap();
        let error = netlink.observe(&Config::default()).await.unwrap_err().to_string();
        assert!(error.contains("overlay0") && error.contains("hint:"), "{error}");
        netlink.apply(&LinkAction::CreateVxlan(vxlan_spec())).await.unwrap_err();
        ip("link show overlay0");
    });
}

#[test]
#[ignore = "needs root"]
fn no_vxlan_device_remains_if_the_data_port_is_in_use() {
    in_own_netns(async || {
        let _holder = UdpSocket::bind(("0.0.0.0", PORT)).unwrap();
        let netlink = Netlink::open().unwrap();
        let error = netlink.apply(&LinkAction::CreateVxlan(vxlan_spec())).await.unwrap_err();
        assert!(format!("{error:#}").contains("UDP port 4789 is in use"), "{error:#}");
        assert_eq!(overlay_links(&netlink).await.vxlan, None);
    });
}

#[test]
#[ignore = "needs root"]
fn the_vxlan_probe_detects_support_and_creates_no_device() {
    in_own_netns(async || {
        let netlink = Netlink::open().unwrap();
        assert!(netlink.supports_vxlan().await);
        assert!(netlink.is_unknown(InfoKind::Other("no-such-kind".into())).await);
        assert_eq!(
            netlink.devices().await.unwrap().iter().filter(|device| device.vxlan.is_some()).count(),
            0
        );
    });
}

/// The kernel repeats a lost ARP request only after a second, so the first packet must not be dropped.
#[test]
#[ignore = "needs root"]
fn the_first_packet_of_an_endpoint_is_not_dropped() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        for number in 1..100 {
            let mut veth_spec = veth_spec(&netns, number);
            // With IPv6, the kernel itself sends packets, which would be counted too.
            veth_spec.addresses.truncate(1);
            veth_spec.gateways.truncate(1);
            let host = veth_spec.host_ifname.clone();
            netlink.apply(&LinkAction::CreateVeth(veth_spec)).await.unwrap();
            let send = || Ok(UdpSocket::bind("0.0.0.0:0")?.send_to(b"?", "10.1.0.200:7")?);
            netns::run_in(&netns.reference(), send).await.unwrap();
            let shown = netns.ip("-j -s link show eth1").await;
            assert!(
                shown.contains(r#""tx":{"bytes":42,"packets":1,"errors":0,"dropped":0"#),
                "{number}: {shown}"
            );
            netlink.apply(&LinkAction::Delete(host)).await.unwrap();
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_veth_pair_is_created_found_and_removed() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        for _ in 0..2 {
            netlink.apply(&LinkAction::CreateVeth(veth_spec(&netns, 1))).await.unwrap();
            let links = overlay_links(&netlink).await;
            assert_eq!(
                links.veths,
                BTreeMap::from([(
                    "ovl00000000001".into(),
                    Veth { mtu: 1450, gso_max_size: USUAL_GSO_MAX_SIZE, up: true, flaps: 0 }
                )])
            );
        }
        assert!(ip("-details link show ovl00000000001").contains("addrgenmode none"));
        assert!(!ip("address show ovl00000000001").contains("inet"));
        let far = netns.ip("address show eth1").await;
        for property in ["UP", "mtu 1450", "02:00:00:00:00:01", "inet 10.1.0.1/24", "inet6 fd00::1/64"] {
            assert!(far.contains(property), "{property}: {far}");
        }
        for _ in 0..2 {
            netlink.apply(&LinkAction::Delete("ovl00000000001".into())).await.unwrap();
            assert_eq!(overlay_links(&netlink).await, Links::default());
        }
        assert_eq!(Netlink::interfaces_in(&netns.reference()).await.unwrap().len(), 1);
    });
}

#[test]
#[ignore = "needs root"]
fn the_first_endpoint_gives_the_default_route_and_existing_routes_are_preferred() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        let second = |netns: &Netns| VethSpec { ifname: "eth2".into(), ..veth_spec(netns, 2) };
        netlink.apply(&LinkAction::CreateVeth(veth_spec(&netns, 1))).await.unwrap();
        netlink.apply(&LinkAction::CreateVeth(second(&netns))).await.unwrap();
        assert!(netns.ip("route show default").await.starts_with("default via 10.1.0.254 dev eth1"));
        assert!(netns.ip("-6 route show default").await.starts_with("default via fd00::ffff dev eth1"));
        assert_eq!(netns.ip("route show default").await.lines().count(), 1);
        netns.ip("route add default dev eth2").await;
        assert!(netns.ip("route get 192.0.2.1").await.contains("dev eth2"));
    });
}

#[test]
#[ignore = "needs root"]
fn answers_leave_by_the_network_of_their_source_address() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        let second = |netns: &Netns| VethSpec {
            ifname: "eth2".into(),
            addresses: ["10.2.0.2/24", "fd02::2/64"].map(|address| address.parse().unwrap()).into(),
            gateways: ["10.2.0.254", "fd02::ffff"].map(|address| address.parse().unwrap()).into(),
            ..veth_spec(netns, 2)
        };
        // The network of a container runtime.
        netns.ip("link add docker0 type bridge").await;
        netns.ip("address add 172.17.0.2/16 dev docker0").await;
        netns.ip("link set docker0 up").await;
        netns.ip("route add default via 172.17.0.1").await;
        // The second pair is created twice, as after a restart of the agent, and then deleted and created again.
        netlink.apply(&LinkAction::CreateVeth(veth_spec(&netns, 1))).await.unwrap();
        for recreate in [false, false, true] {
            if recreate {
                netlink.apply(&LinkAction::Delete(second(&netns).host_ifname)).await.unwrap();
            }
            netlink.apply(&LinkAction::CreateVeth(second(&netns))).await.unwrap();
            for (get, route) in [
                ("route get 192.0.2.1 from 10.1.0.1", "via 10.1.0.254 dev eth1"),
                ("route get 192.0.2.1 from 10.2.0.2", "via 10.2.0.254 dev eth2"),
                ("route get 192.0.2.1", "via 172.17.0.1 dev docker0"),
                ("route get 10.1.0.7 from 10.2.0.2", "dev eth1"),
                ("route get 2001:db8::1 from fd02::2", "via fd02::ffff dev eth2"),
                ("route get 2001:db8::1 from fd00::1", "via fd00::ffff dev eth1"),
            ] {
                let found = netns.ip(get).await;
                assert!(found.contains(route), "{get}: {found}");
            }
            let rules = netns.ip("rule show").await;
            assert_eq!(rules.matches("from 10.2.0.2 ").count(), 2, "{rules}");
        }
    });
}

#[test]
#[ignore = "needs root"]
fn a_namespace_gets_rules_only_with_a_change_that_could_misroute_replies_and_that_change_is_reported() {
    const VPN: &str = "tuntap add vpn0 mode tun; link set vpn0 up";
    in_own_netns(async || {
        let (netlink, mut events) = (Netlink::open().unwrap(), Netlink::monitor(|| ()).unwrap());
        let cases = [
            (format!("{VPN}; route add 0.0.0.0/1 dev vpn0"), false),
            (format!("{VPN}; route add default dev vpn0 table 51820"), false),
            ("route add default via 10.1.0.200".to_owned(), false),
            ("link set eth1 down; link set eth1 up".to_owned(), false),
            (format!("{VPN}; route add default dev vpn0"), true),
            (format!("{VPN}; -6 route add default dev vpn0 metric 1"), true),
            ("link add eth0 type veth peer name other".to_owned(), true),
            ("route delete default".to_owned(), true),
        ];
        for (number, (change, needs_rules)) in (1..).zip(cases) {
            let netns = Netns::new();
            let mut spec = veth_spec(&netns, number);
            spec.far_end.udp_ports.insert("53".parse().unwrap());
            let rules = async || netns.ip("-4 rule").await + &netns.ip("-6 rule").await;
            let before = rules().await;
            for action in [LinkAction::CreateVeth, LinkAction::UpdateRoutes, LinkAction::RepairVeth] {
                netlink.apply(&action(spec.clone())).await.unwrap();
            }
            assert_eq!(rules().await, before);

            let interfaces = netlink.interfaces().await.unwrap();
            for line in change.split(';') {
                netns.ip(line).await;
            }
            let is_reported = |event| matches!(event, NetlinkEvent::Inside(it) if interfaces.concerned_by(it).any(|name| name == spec.host_ifname));
            while needs_rules && !is_reported(events.recv().await.unwrap()) {}
            netlink.apply(&LinkAction::UpdateRules(spec.clone())).await.unwrap();
            assert_eq!(rules().await != before, needs_rules, "{change}");
            if change.contains("down") {
                netlink.apply(&LinkAction::RepairVeth(spec.clone())).await.unwrap();
            }
            for get in
                [format!("192.0.2.1 from 10.1.0.{number}"), "2001:db8::1 ipproto udp sport 53".to_owned()]
            {
                let found = netns.ip(&format!("route get {get}")).await;
                assert!(found.contains("dev eth1"), "{change}: {found}");
            }
        }
    });
}

/// A sandbox such as Kata takes the addresses away, and adds an interface of its own.
#[test]
#[ignore = "needs root"]
fn rules_for_an_interface_that_is_down_or_without_addresses_do_not_fail() {
    in_own_netns(async || {
        let netlink = Netlink::open().unwrap();
        for (number, change) in
            (1..).zip(["link set eth1 down", "address flush dev eth1", "link delete eth1"])
        {
            let netns = Netns::new();
            netlink.apply(&LinkAction::CreateVeth(veth_spec(&netns, number))).await.unwrap();
            netns.ip(change).await;
            netns.ip("link add other up type bridge").await;
            netlink.apply(&LinkAction::UpdateRules(veth_spec(&netns, number))).await.expect(change);
        }
    });
}

/// The kernel stores a path's MTU at the route that it finds for the source address, and a socket without one takes the main table.
#[test]
#[ignore = "needs root"]
fn the_interface_with_the_default_route_takes_it_from_the_main_table_for_all_its_packets() {
    in_own_netns(async || {
        let netlink = Netlink::open().unwrap();
        let netns = Netns::new();
        let mut first = veth_spec(&netns, 1);
        first.far_end.udp_ports.insert("53".parse().unwrap());
        let second = VethSpec {
            ifname: "eth2".into(),
            addresses: ["10.2.0.2/24", "fd02::2/64"].map(|address| address.parse().unwrap()).into(),
            gateways: ["10.2.0.254", "fd02::ffff"].map(|address| address.parse().unwrap()).into(),
            ..veth_spec(&netns, 2)
        };
        let expect = async |gets: &[&str], device: &str, is_of_main: bool| {
            for get in gets {
                let found = netns.ip(&format!("route get {get}")).await;
                assert!(found.contains(device) && found.contains("table") != is_of_main, "{get}: {found}");
            }
        };
        let of_first = [
            "192.0.2.1 from 10.1.0.1",
            "2001:db8::1 from fd00::1",
            "192.0.2.1 ipproto udp sport 53",
            "2001:db8::1 ipproto udp sport 53",
        ];
        let of_second = ["192.0.2.1 from 10.2.0.2", "2001:db8::1 from fd02::2"];
        for spec in [&first, &second] {
            netlink.apply(&LinkAction::CreateVeth(spec.clone())).await.unwrap();
        }
        netlink.apply(&LinkAction::UpdateRules(first)).await.unwrap();
        expect(&of_first, "eth1", true).await;
        expect(&of_second, "eth2", false).await;

        for gateway in &second.gateways {
            netns.ip(&format!("route add default via {gateway} metric 1")).await;
        }
        expect(&of_first, "eth1", false).await;
        netlink.apply(&LinkAction::UpdateRules(second)).await.unwrap();
        expect(&of_first, "eth1", false).await;
        expect(&of_second, "eth2", true).await;
    });
}

/// Does what Docker does for a container with `-p`: it moves the interface in, and adds its own bridge.
#[test]
#[ignore = "needs root"]
fn an_interface_that_was_handed_over_becomes_the_way_out_and_udp_replies_keep_their_ways() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        let mut spec = veth_spec(&netns, 1);
        spec.default_route = DefaultRoute::Preferred { runtime_udp_ports: vec![53] };
        spec.far_end.handover_ifname = Some("waiting".to_owned());
        netlink.apply(&LinkAction::CreateVeth(spec.clone())).await.unwrap();
        ip(&format!("link set waiting netns {} name eth1 up", spec.netns.path.display()));
        for line in [
            "address add 10.1.0.1/24 dev eth1",
            "link add docker0 up type bridge",
            "address add 172.17.0.2/16 dev docker0",
            "route add default via 172.17.0.1",
        ] {
            netns.ip(line).await;
        }
        spec.far_end = FarEnd::default();
        netlink.apply(&LinkAction::CompleteVeth(spec.clone())).await.unwrap();
        let expect = async |get: &str, device: &str| {
            let found = netns.ip(&format!("route get {get}")).await;
            assert!(found.contains(&format!("dev {device}")), "{get}: {found}");
        };
        expect("192.0.2.1", "eth1").await;
        expect("2001:db8::1", "eth1").await;
        expect("192.0.2.1 from 172.17.0.2", "docker0").await;
        expect("192.0.2.1 ipproto udp sport 53", "docker0").await;
        expect("10.1.0.7 ipproto udp sport 53", "eth1").await;

        netns.ip("route add default via 172.17.0.1").await;
        netns.ip("-6 route add default dev docker0 metric 1").await;
        for (ports, device) in [(&["5000-5001", "6000"][..], "eth1"), (&["6000"], "docker0")] {
            spec.far_end.udp_ports = ports.iter().map(|ports| ports.parse().unwrap()).collect();
            netlink.apply(&LinkAction::UpdateRoutes(spec.clone())).await.unwrap();
            expect("192.0.2.1 ipproto udp sport 5001", device).await;
            expect("2001:db8::1 ipproto udp sport 5001", device).await;
            expect("192.0.2.1 ipproto udp sport 6000", "eth1").await;
            expect("192.0.2.1 from 172.17.0.2 ipproto udp sport 6000", "docker0").await;
        }
    });
}

#[test]
#[ignore = "needs root"]
fn an_endpoint_can_connect_as_soon_as_it_is_created() {
    in_own_netns(async || {
        let (netlink, one, other) = (Netlink::open().unwrap(), Netns::new(), Netns::new());
        ip("link add bridge type bridge mcast_snooping 0");
        ip("link set bridge up");
        for (number, netns) in [(1, &one), (2, &other)] {
            let veth_spec = veth_spec(netns, number);
            let host_ifname = veth_spec.host_ifname.clone();
            netlink.apply(&LinkAction::CreateVeth(veth_spec)).await.unwrap();
            ip(&format!("link set {host_ifname} master bridge"));
        }
        for address in ["10.1.0.1:0", "[fd00::1]:0"] {
            let listen = move || Ok(TcpListener::bind(address.parse::<SocketAddr>()?)?);
            let listener = netns::run_in(&one.reference(), listen).await.unwrap();
            let target = listener.local_addr().unwrap();
            netns::run_in(&other.reference(), move || Ok(TcpStream::connect(target)?)).await.unwrap();
        }
    });
}

#[test]
#[ignore = "needs root"]
fn ipv6_is_enabled_only_for_endpoints_with_an_ipv6_address() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        // Docker disables IPv6 by default.
        netns::run_in(&netns.reference(), || {
            Ok(std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1")?)
        })
        .await
        .unwrap();
        netlink.apply(&LinkAction::CreateVeth(veth_spec(&netns, 1))).await.unwrap();
        assert!(netns.ip("address show eth1").await.contains("inet6 fd00::1/64"));
        let accept_ra = || Ok(std::fs::read_to_string("/proc/sys/net/ipv6/conf/eth1/accept_ra")?);
        assert_eq!(netns::run_in(&netns.reference(), accept_ra).await.unwrap().trim(), "0");
        netlink.apply(&LinkAction::Delete("ovl00000000001".into())).await.unwrap();
        let mut veth_spec = veth_spec(&netns, 1);
        veth_spec.addresses.pop();
        veth_spec.gateways.pop();
        netlink.apply(&LinkAction::CreateVeth(veth_spec)).await.unwrap();
        assert!(!netns.ip("address show eth1").await.contains("inet6"));
    });
}

#[test]
#[ignore = "needs root"]
fn an_incomplete_veth_pair_is_completed_and_not_replaced() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        netlink.add_veth(&veth_spec(&netns, 1)).await.unwrap();
        let index = netlink.observe(&Config::default()).await.unwrap().ifindexes["ovl00000000001"];
        assert!(!overlay_links(&netlink).await.veths["ovl00000000001"].up);
        netlink.apply(&LinkAction::CreateVeth(veth_spec(&netns, 1))).await.unwrap();
        let observed = netlink.observe(&Config::default()).await.unwrap();
        assert_eq!(observed.ifindexes["ovl00000000001"], index);
        assert!(observed.links.veths["ovl00000000001"].up);
        assert!(netns.ip("address show eth1").await.contains("inet6 fd00::1/64"));
    });
}

#[test]
#[ignore = "needs root"]
fn a_veth_pair_that_leads_to_another_namespace_is_replaced() {
    in_own_netns(async || {
        let (netlink, old, new) = (Netlink::open().unwrap(), Netns::new(), Netns::new());
        netlink.apply(&LinkAction::CreateVeth(veth_spec(&old, 1))).await.unwrap();
        netlink.apply(&LinkAction::CreateVeth(veth_spec(&new, 1))).await.unwrap();
        assert!(!Netlink::interfaces_in(&old.reference()).await.unwrap().contains("eth1"));
        assert!(Netlink::interfaces_in(&new.reference()).await.unwrap().contains("eth1"));
    });
}

#[test]
#[ignore = "needs root"]
fn the_mtu_changes_at_both_ends() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        let mut veth_spec = veth_spec(&netns, 1);
        netlink.apply(&LinkAction::CreateVeth(veth_spec.clone())).await.unwrap();
        veth_spec.mtu = 1400;
        netlink.apply(&LinkAction::SetMtu(veth_spec)).await.unwrap();
        assert_eq!(overlay_links(&netlink).await.veths["ovl00000000001"].mtu, 1400);
        assert!(netns.ip("link show eth1").await.contains("mtu 1400"));
    });
}

#[test]
#[ignore = "needs root"]
fn a_device_is_brought_up() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        netlink.apply(&LinkAction::CreateVeth(veth_spec(&netns, 1))).await.unwrap();
        ip("link set ovl00000000001 down");
        assert!(!overlay_links(&netlink).await.veths["ovl00000000001"].up);
        netlink.apply(&LinkAction::SetUp("ovl00000000001".into())).await.unwrap();
        assert!(overlay_links(&netlink).await.veths["ovl00000000001"].up);
    });
}

#[test]
#[ignore = "needs root"]
fn a_veth_pair_that_cannot_be_configured_is_removed() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        let mut veth_spec = veth_spec(&netns, 1);
        // The kernel refuses a multicast address.
        veth_spec.addresses.push("ff02::1/64".parse().unwrap());
        let error = netlink.apply(&LinkAction::CreateVeth(veth_spec)).await.unwrap_err();
        assert!(format!("{error:#}").contains("adding ff02::1/64 to eth1"), "{error:#}");
        assert_eq!(overlay_links(&netlink).await, Links::default());
        assert_eq!(Netlink::interfaces_in(&netns.reference()).await.unwrap().len(), 1);
    });
}

#[test]
#[ignore = "needs root"]
fn errors_name_the_conflicting_interface_or_the_missing_namespace() {
    in_own_netns(async || {
        let (netlink, netns) = (Netlink::open().unwrap(), Netns::new());
        netns.ip("link add eth1 type bridge").await;
        let error = netlink.apply(&LinkAction::CreateVeth(veth_spec(&netns, 1))).await.unwrap_err();
        assert!(format!("{error:#}").contains("already has an interface named eth1"), "{error:#}");
        let gone = veth_spec(&netns, 1);
        drop(netns);
        let error = netlink.apply(&LinkAction::CreateVeth(gone)).await.unwrap_err();
        assert!(format!("{error:#}").contains("is gone"), "{error:#}");
    });
}

/// Creates an interface with addresses, whose other end is not connected.
fn create_uplink() {
    ip("link add up0 mtu 1400 type veth peer name up1");
    ip("address add 192.0.2.7/24 dev up0");
    ip("address add 2001:db8::7/64 dev up0 nodad");
    ip("link set up0 up");
    ip("link set up1 up");
}

#[test]
#[ignore = "needs root"]
fn the_underlay_and_the_source_addresses_follow_the_kernels_routing() {
    in_own_netns(async || {
        create_uplink();
        let netlink = Netlink::open().unwrap();
        for vtep in ["192.0.2.7", "2001:db8::7"] {
            let vtep = vtep.parse().unwrap();
            let underlay = netlink.underlay(vtep, vtep).await.unwrap();
            assert_eq!((underlay.device.as_str(), underlay.mtu, underlay.vtep), ("up0", 1400, vtep));
        }
        let missing = "192.0.2.8".parse().unwrap();
        let error = netlink.underlay(missing, missing).await.unwrap_err();
        assert!(error.to_string().contains("192.0.2.8 is on no interface"), "{error:#}");

        let source = async |target: &str| netlink.source_towards(Some(target.parse().unwrap())).await;
        assert_eq!(source("192.0.2.9").await.unwrap().to_string(), "192.0.2.7");
        assert_eq!(source("2001:db8::9").await.unwrap().to_string(), "2001:db8::7");
        assert!(source("198.51.100.1").await.is_err());
        assert!(netlink.source_towards(None).await.is_err());
        ip("route add default via 2001:db8::1");
        assert_eq!(netlink.source_towards(None).await.unwrap().to_string(), "2001:db8::7");
        ip("route add default via 192.0.2.1");
        assert_eq!(netlink.source_towards(None).await.unwrap().to_string(), "192.0.2.7");
    });
}

#[test]
#[ignore = "needs root"]
fn subnets_of_overlays_own_devices_are_left_out() {
    in_own_netns(async || {
        create_uplink();
        ip("link add ovl00000000001 type bridge");
        ip("address add 10.1.0.1/24 dev ovl00000000001");
        let subnets = Netlink::open().unwrap().subnets(&Config::default()).await.unwrap();
        let expected: Vec<ipnet::IpNet> =
            vec!["192.0.2.0/24".parse().unwrap(), "2001:db8::/64".parse().unwrap()];
        assert_eq!(subnets, expected);
    });
}

#[test]
#[ignore = "needs root"]
fn updating_after_an_event_gives_the_same_state_as_reading_everything() {
    in_own_netns(async || {
        let netlink = Netlink::open().unwrap();
        let mut known = netlink.interfaces().await.unwrap();
        // The addresses are on loopback, because the kernel adds no further addresses there.
        for change in [
            "address add 10.1.0.1/24 dev lo noprefixroute",
            "address add fd00::1/64 dev lo nodad noprefixroute",
            "link set lo mtu 1400",
            "link add ovl00000000001 type bridge",
            "link delete ovl00000000001",
        ] {
            let mut receiver = Netlink::monitor(|| ()).unwrap();
            ip(change);
            let events = loop {
                match receiver.recv().await.unwrap() {
                    NetlinkEvent::Routes(_) => {}
                    event => break BTreeSet::from([event]),
                }
            };
            assert!(netlink.update(&mut known, &events).await.unwrap(), "{change}");
            assert_eq!(known, netlink.interfaces().await.unwrap(), "{change}");
            assert!(!netlink.update(&mut known, &events).await.unwrap(), "{change}");
        }
    });
}
