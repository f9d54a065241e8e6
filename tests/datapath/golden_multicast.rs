//! Golden packets for networks with multicast. The packet itself goes to the last receiver; labs show the copies.

use std::collections::BTreeMap;

use overlay_abi::DropReason;
use overlay_core::datapath::reconcile::groups::{EVERYBODY, NEIGHBOURS, Receivers};
use overlay_core::datapath::reconcile::tables::Program;

use crate::frames::{IpPacket, Mac, arp, frame, vxlan};
use crate::lab::{self, DATA_PORT, address, ip};
use crate::node::{Case, DROP, Expect, REDIRECT, TestNode, mac, vtep};

const BROADCAST: Mac = [0xff; 6];
const GROUP: Mac = [1, 0, 0x5e, 1, 1, 1];
const SHARED: &str = "10.1.0.250";

/// Endpoint 1 gets all that is sent to everybody and to the groups. Endpoint 0 may use the shared address.
fn node() -> TestNode {
    let mut node = TestNode::new(false);
    let plain = Receivers { devices: [node.netns.ifindex("ep1")].into(), ..Receivers::default() };
    for (group, receivers) in [
        (EVERYBODY, plain.clone()),
        (NEIGHBOURS, plain.clone()),
        (ip("239.1.1.1"), Receivers { lacks: [false, true], ..plain.clone() }),
        (ip("239.1.1.2"), Receivers { rate: 1, devices: (1000..1100).collect(), ..plain }),
    ] {
        node.data_path.set_group((lab::vni(), group), Some(&receivers)).unwrap();
    }
    for user in [None, Some(lab::mac(0))] {
        node.data_path.set_shared((lab::vni(), ip(SHARED), user), true).unwrap();
    }
    node
}

fn run(
    node: &mut TestNode,
    program: Program,
    device: &'static str,
    packet: &[u8],
) -> (i32, BTreeMap<DropReason, u64>) {
    let output = node.run(program, &Case::new("", device, Vec::new(), Expect::Pass), packet);
    (output.verdict, output.dropped)
}

fn datagram(from: usize, (to_mac, to): (Mac, &str)) -> Vec<u8> {
    frame(mac(from), to_mac, &IpPacket::udp(address(from, false), ip(to), 4000, b"x"))
}

#[test]
fn an_endpoint_sends_to_groups_within_the_limits() {
    let (mut node, shared) = (node(), ip(SHARED));
    let announcement = |address| arp(mac(0), 1, (mac(0), address), ([0; 6], address));
    for (name, packet, verdict, dropped) in [
        ("broadcast", datagram(0, (BROADCAST, "255.255.255.255")), REDIRECT, None),
        ("group without members", datagram(0, (GROUP, "239.9.9.9")), DROP, None),
        (
            "group with too many peers",
            datagram(0, (GROUP, "239.1.1.1")),
            REDIRECT,
            Some(DropReason::TooManyReceivers),
        ),
        ("unicast to all", datagram(0, (BROADCAST, "10.1.0.3")), DROP, Some(DropReason::Broadcast)),
        ("to the group of ARP", datagram(0, (BROADCAST, "0.0.0.0")), DROP, Some(DropReason::Broadcast)),
        ("multicast to one", datagram(0, (mac(1), "239.1.1.1")), DROP, Some(DropReason::Multicast)),
        ("first of a flood", datagram(0, (GROUP, "239.1.1.2")), REDIRECT, None),
        ("second of a flood", datagram(0, (GROUP, "239.1.1.2")), REDIRECT, None),
        ("third of a flood", datagram(0, (GROUP, "239.1.1.2")), DROP, Some(DropReason::MulticastRate)),
        ("claim to the shared address", announcement(shared), REDIRECT, None),
        ("claim to another one", announcement(ip("10.1.0.3")), DROP, Some(DropReason::SpoofedNeighbour)),
    ] {
        let expected = (verdict, dropped.into_iter().map(|reason| (reason, 1)).collect());
        assert_eq!(run(&mut node, Program::TcEndpoint, "ep0", &packet), expected, "{name}");
    }
}

#[test]
fn a_peer_sends_to_groups_only_in_the_name_of_its_endpoints() {
    let mut node = node();
    let from_shared = frame(mac(2), BROADCAST, &IpPacket::udp(ip(SHARED), EVERYBODY, 4000, b"x"));
    for (inner, dropped) in [
        (datagram(2, (BROADCAST, "255.255.255.255")), None),
        (datagram(3, (BROADCAST, "255.255.255.255")), Some(DropReason::NotOwner)),
        (from_shared, Some(DropReason::SpoofedInner)),
    ] {
        let outer = IpPacket::udp(vtep(2, false), vtep(1, false), DATA_PORT, &vxlan(8, 100, &inner));
        let expected =
            (dropped.map_or(REDIRECT, |_| DROP), dropped.into_iter().map(|reason| (reason, 1)).collect());
        assert_eq!(run(&mut node, Program::TcUnderlay, "under0", &frame([2; 6], [4; 6], &outer)), expected);
    }
}
