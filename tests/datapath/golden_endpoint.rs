//! Golden packets for `tc_endpoint`, which handles what local endpoints send.

use std::net::IpAddr;

use overlay_abi::{DropReason, gateway_mac};
use overlay_core::datapath::reconcile::tables::{Destination, NodeEntry, Program, TableAction};

use crate::frames::{self, IpPacket, Mac, arp, ethernet, frame, icmp_echo, ndp, vxlan};
use crate::lab::{self, DATA_PORT, address, ip};
use crate::node::{Case, Expect, MARK, TestNode, mac, vtep};

const VNI: u32 = 100;
const ALL_NODES_MAC: Mac = [0x33, 0x33, 0, 0, 0, 1];
const ZERO_MAC: Mac = [0; 6];
const SOLICITATION: (u8, u8) = (135, 0);

fn own_ip(v6: bool) -> IpAddr {
    address(0, v6)
}

fn gateway_ip(v6: bool) -> IpAddr {
    ip(if v6 { "fd00:1::1" } else { "10.1.0.1" })
}

fn drops(name: &'static str, packet: Vec<u8>, reason: DropReason) -> Case {
    Case::new(name, "ep0", packet, Expect::Drop(reason))
}

fn redirects(name: &'static str, packet: Vec<u8>, answer: Vec<u8>) -> Case {
    Case::new(name, "ep0", packet, Expect::Redirect(answer, 0))
}

/// A UDP packet from endpoint 0 to another endpoint.
fn packet_to(index: usize, v6: bool, payload: usize) -> IpPacket {
    IpPacket::udp(own_ip(v6), address(index, v6), 53, &vec![0x5a; payload])
}

fn frame_to(index: usize, packet: &IpPacket) -> Vec<u8> {
    frame(mac(0), mac(index), packet)
}

#[test]
fn invalid_frames_are_dropped() {
    let v6 = ip("fd00:1::2");
    let valid = frame_to(1, &packet_to(1, false, 20));
    let mut malformed = valid.clone();
    malformed[14] = 0x44;
    let mut too_short = valid.clone();
    too_short[17] += 1;
    let tag = |ethertype| ethernet(mac(0), mac(1), ethertype, &[&[0, 5, 8, 0][..], &valid[14..]].concat());
    let from = |source: &str, destination: &str| {
        frame_to(1, &IpPacket::udp(ip(source), ip(destination), 53, b"spoof"))
    };
    let to_mac = |destination: Mac, packet: &IpPacket| frame(mac(0), destination, packet);
    let icmp6 = |icmp_type: u8| {
        to_mac(ALL_NODES_MAC, &frames::icmp(v6, ip("ff02::1"), &[icmp_type, 0, 0, 0, 0, 0, 0, 0]))
    };
    let listener_report =
        IpPacket::new(v6, ip("ff02::16"), 0, &[58, 0, 5, 2, 0, 0, 1, 0, 143, 0, 0, 0, 0, 0, 0, 0]);
    let cases = [
        Case::new(
            "from a device without an endpoint",
            "under0",
            valid.clone(),
            Expect::Drop(DropReason::UnknownSource),
        ),
        drops(
            "with another endpoint's MAC address",
            frame(mac(1), mac(2), &packet_to(2, false, 20)),
            DropReason::SpoofedMac,
        ),
        drops("802.1Q", tag(0x8100), DropReason::Vlan),
        drops("802.1ad", tag(0x88a8), DropReason::Vlan),
        drops("LLC", ethernet(mac(0), mac(1), 38, &[0x42; 38]), DropReason::NotIp),
        drops("unknown ethertype", ethernet(mac(0), mac(1), 0x88cc, &[0; 30]), DropReason::NotIp),
        drops("IPv4 header of 16 bytes", malformed, DropReason::Malformed),
        drops(
            "IPv4 packet with the ethertype of IPv6",
            ethernet(mac(0), mac(1), 0x86dd, &valid[14..]),
            DropReason::Malformed,
        ),
        drops("shorter than its header states", too_short, DropReason::Truncated),
        drops("another endpoint's IPv4 address", from("10.1.0.4", "10.1.0.3"), DropReason::SpoofedAddress),
        drops("another endpoint's IPv6 address", from("fd00:1::4", "fd00:1::3"), DropReason::SpoofedAddress),
        drops("unspecified IPv4 source", from("0.0.0.0", "10.1.0.3"), DropReason::SpoofedAddress),
        drops("unspecified IPv6 source", from("::", "fd00:1::3"), DropReason::SpoofedAddress),
        drops("link-local source", from("fe80::2", "fd00:1::3"), DropReason::LinkLocalSource),
        Case::new(
            "IPv6 from an endpoint without an IPv6 address",
            "ep1",
            frame(mac(1), mac(0), &IpPacket::udp(ip("::"), v6, 53, b"x")),
            Expect::Drop(DropReason::SpoofedAddress),
        ),
        drops(
            "DHCP",
            to_mac([0xff; 6], &IpPacket::udp(ip("0.0.0.0"), ip("255.255.255.255"), 67, b"dhcp")),
            DropReason::Broadcast,
        ),
        drops(
            "mDNS",
            to_mac([1, 0, 0x5e, 0, 0, 0xfb], &IpPacket::udp(own_ip(false), ip("224.0.0.251"), 5353, b"x")),
            DropReason::Multicast,
        ),
        drops(
            "IP multicast to a unicast MAC address",
            frame_to(1, &IpPacket::udp(own_ip(false), ip("224.0.0.251"), 53, b"x")),
            DropReason::Multicast,
        ),
        drops(
            "IP unicast to a multicast MAC address",
            to_mac(ALL_NODES_MAC, &packet_to(1, true, 5)),
            DropReason::Multicast,
        ),
        drops("router solicitation", icmp6(133), DropReason::RouterSolicitation),
        drops("router advertisement", icmp6(134), DropReason::RouterAdvertisement),
        drops(
            "multicast listener report",
            to_mac([0x33, 0x33, 0, 0, 0, 0x16], &listener_report),
            DropReason::MulticastListener,
        ),
        drops(
            "unknown MAC, unknown address",
            frame_to(9, &packet_to(9, false, 20)),
            DropReason::UnknownDestination,
        ),
        drops(
            "unknown MAC, the gateway's address",
            frame_to(9, &IpPacket::udp(own_ip(false), ip("10.1.0.1"), 53, b"x")),
            DropReason::UnknownDestination,
        ),
    ];
    TestNode::new(false).check(Program::TcEndpoint, &cases);
}

#[test]
fn icmpv6_behind_extension_headers_is_checked() {
    let (source, destination) = (own_ip(true), address(2, true));
    let behind_headers = |extensions: &[u8], last_header: u8, message: &[u8]| {
        let mut payload: Vec<u8> = extensions
            .iter()
            .skip(1)
            .chain(&[last_header])
            .flat_map(|next_header| [*next_header, 0, 0, 0, 0, 0, 0, 0])
            .collect();
        payload.extend(message);
        frame_to(2, &IpPacket::new(source, destination, extensions[0], &payload).with(|ip| ip.ttl = 255))
    };
    let message = |icmp_type: u8| [&[icmp_type][..], &[0; 31]].concat();
    let mut cases: Vec<Case> = (133..=137)
        .map(|icmp_type| {
            drops(
                "Neighbour Discovery",
                behind_headers(&[60], 58, &message(icmp_type)),
                DropReason::MalformedNeighbour,
            )
        })
        .collect();
    for icmp_type in [130, 131, 132, 143] {
        cases.push(drops(
            "multicast listener message",
            behind_headers(&[0], 58, &message(icmp_type)),
            DropReason::MulticastListener,
        ));
    }
    let fragment = behind_headers(&[60, 44], 58, &message(136));
    cases.push(drops("Neighbour Discovery in a first fragment", fragment, DropReason::MalformedNeighbour));
    cases.push(drops("ICMPv6 redirect", icmp6_to_peer(&message(137)), DropReason::MalformedNeighbour));
    cases.push(drops(
        "too many extension headers",
        behind_headers(&[60; 7], 58, &message(136)),
        DropReason::Unreadable,
    ));
    for (protocol, payload) in [(17, frames::udp(1, 2, b"query")), (58, message(128))] {
        let packet = behind_headers(&[0, 60], protocol, &payload);
        cases.push(Case::new(
            "harmless packet behind extension headers",
            "ep0",
            packet.clone(),
            expect_encap(&packet, 0, false),
        ));
    }
    TestNode::new(false).check(Program::TcEndpoint, &cases);
}

/// A frame with an ICMPv6 message to endpoint 2, without extension headers.
fn icmp6_to_peer(message: &[u8]) -> Vec<u8> {
    frame_to(2, &IpPacket::new(own_ip(true), address(2, true), 58, message).with(|ip| ip.ttl = 255))
}

#[test]
fn arp_requests_are_answered_from_the_neighbour_table() {
    let request =
        |sender: (Mac, &str), target: &str| arp(mac(0), 1, (sender.0, ip(sender.1)), (ZERO_MAC, ip(target)));
    let reply = |from: (Mac, &str)| {
        ethernet_to(mac(0), from.0, &arp(from.0, 2, (from.0, ip(from.1)), (mac(0), ip("10.1.0.2"))))
    };
    let mut wrong_protocol = request((mac(0), "10.1.0.2"), "10.1.0.4");
    wrong_protocol[16] = 9;
    let cases = [
        redirects(
            "for a peer's address",
            request((mac(0), "10.1.0.2"), "10.1.0.4"),
            reply((mac(2), "10.1.0.4")),
        ),
        redirects(
            "for the gateway's address",
            request((mac(0), "10.1.0.2"), "10.1.0.1"),
            reply((gateway_mac(VNI), "10.1.0.1")),
        ),
        drops(
            "for an unknown address",
            request((mac(0), "10.1.0.2"), "10.1.0.99"),
            DropReason::UnknownNeighbour,
        ),
        drops("ARP probe", request((mac(0), "0.0.0.0"), "10.1.0.2"), DropReason::DuplicateProbe),
        drops("gratuitous ARP", request((mac(0), "10.1.0.2"), "10.1.0.2"), DropReason::Announcement),
        drops(
            "with another endpoint's address",
            request((mac(0), "10.1.0.3"), "10.1.0.4"),
            DropReason::SpoofedNeighbour,
        ),
        drops(
            "with another endpoint's MAC address",
            request((mac(1), "10.1.0.2"), "10.1.0.4"),
            DropReason::SpoofedNeighbour,
        ),
        drops(
            "unsolicited ARP reply",
            arp(mac(0), 2, (mac(0), ip("10.1.0.2")), (mac(1), ip("10.1.0.3"))),
            DropReason::Announcement,
        ),
        drops(
            "forged ARP reply",
            arp(mac(0), 2, (mac(0), ip("10.1.0.1")), (mac(1), ip("10.1.0.3"))),
            DropReason::SpoofedNeighbour,
        ),
        drops("ARP for another protocol than IPv4", wrong_protocol, DropReason::MalformedNeighbour),
    ];
    TestNode::new(false).check(Program::TcEndpoint, &cases);
}

/// Replaces the MAC addresses of a frame.
fn ethernet_to(destination: Mac, source: Mac, frame: &[u8]) -> Vec<u8> {
    [&destination[..], &source, &frame[12..]].concat()
}

#[test]
fn neighbour_solicitations_are_answered_from_the_neighbour_table() {
    let group = ip("ff02::1:ff00:4");
    let request = |source: &str, target: &str, option| {
        frame(mac(0), [0x33, 0x33, 0xff, 0, 0, 4], &ndp(ip(source), group, SOLICITATION, ip(target), option))
    };
    let option = Some((1, mac(0)));
    let reply = |to: &str, target: &str, from: Mac, flags| {
        frame(from, mac(0), &ndp(ip(target), ip(to), (136, flags), ip(target), Some((2, from))))
    };
    let advertisement = |source: &str, target: &str, from: Mac| {
        frame(
            mac(0),
            ALL_NODES_MAC,
            &ndp(ip(source), ip("ff02::1"), (136, 0x20), ip(target), Some((2, from))),
        )
    };
    let forwarded =
        ndp(ip("fd00:1::2"), group, SOLICITATION, ip("fd00:1::4"), option).with(|ip| ip.ttl = 254);
    let truncated =
        frames::icmp(ip("fd00:1::2"), group, &[135, 0, 0, 0, 0, 0, 0, 0, 1, 2]).with(|ip| ip.ttl = 255);
    let with_nonce = {
        let mut packet = ndp(ip("fd00:1::2"), group, SOLICITATION, ip("fd00:1::4"), option);
        packet.payload.extend([14, 1, 1, 2, 3, 4, 5, 6]);
        frame(mac(0), [0x33, 0x33, 0xff, 0, 0, 4], &packet)
    };
    let reply_for_peer = reply("fd00:1::2", "fd00:1::4", mac(2), 0x60);
    let mut cases = vec![
        redirects("for a peer's address", request("fd00:1::2", "fd00:1::4", option), reply_for_peer.clone()),
        redirects("without an option", request("fd00:1::2", "fd00:1::4", None), reply_for_peer.clone()),
        redirects("with a nonce", with_nonce, reply_for_peer.clone()),
        redirects(
            "from a link-local address",
            request("fe80::2", "fd00:1::4", option),
            reply("fe80::2", "fd00:1::4", mac(2), 0x60),
        ),
        redirects(
            "for the gateway's address",
            request("fd00:1::2", "fd00:1::1", option),
            reply("fd00:1::2", "fd00:1::1", gateway_mac(VNI), 0xe0),
        ),
        redirects(
            "unicast, to probe reachability",
            ethernet_to(mac(2), mac(0), &request("fd00:1::2", "fd00:1::4", option)),
            reply_for_peer,
        ),
        drops(
            "for an unknown address",
            request("fd00:1::2", "fd00:1::99", option),
            DropReason::UnknownNeighbour,
        ),
        drops("duplicate address detection", request("::", "fd00:1::2", None), DropReason::DuplicateProbe),
        drops(
            "with another endpoint's address",
            request("fd00:1::3", "fd00:1::4", option),
            DropReason::SpoofedNeighbour,
        ),
        drops(
            "with another endpoint's MAC address",
            request("fd00:1::2", "fd00:1::4", Some((1, mac(1)))),
            DropReason::SpoofedNeighbour,
        ),
        drops("forwarded by a router", frame(mac(0), mac(1), &forwarded), DropReason::MalformedNeighbour),
        drops("without a target", frame(mac(0), mac(1), &truncated), DropReason::MalformedNeighbour),
        drops(
            "advertisement of its own address",
            advertisement("fd00:1::2", "fd00:1::2", mac(0)),
            DropReason::Announcement,
        ),
        drops(
            "advertisement of another endpoint's address",
            advertisement("fd00:1::2", "fd00:1::3", mac(0)),
            DropReason::SpoofedNeighbour,
        ),
        drops(
            "advertisement from another endpoint's address",
            advertisement("fd00:1::3", "fd00:1::2", mac(0)),
            DropReason::SpoofedNeighbour,
        ),
        drops(
            "advertisement with another endpoint's MAC address",
            advertisement("fd00:1::2", "fd00:1::2", mac(1)),
            DropReason::SpoofedNeighbour,
        ),
    ];
    let from_unknown_network = request("fd00:1::2", "fd00:1::4", option);
    cases.push(Case::new(
        "in an unknown network",
        "ep2",
        from_unknown_network,
        Expect::Drop(DropReason::UnknownNeighbour),
    ));
    TestNode::new(false).check(Program::TcEndpoint, &cases);
}

#[test]
fn the_gateway_answers_echo_requests_and_the_agent_answers_dns() {
    let mut cases = Vec::new();
    for v6 in [false, true] {
        let to_gateway = |packet: &IpPacket| frame(mac(0), gateway_mac(VNI), packet);
        let request = icmp_echo(own_ip(v6), gateway_ip(v6), false);
        let reply = frame(gateway_mac(VNI), mac(0), &icmp_echo(gateway_ip(v6), own_ip(v6), true));
        cases.push(redirects("echo request", to_gateway(&request), reply));
        let external = ip(if v6 { "2001:db8:9::9" } else { "198.51.100.9" });
        cases.push(drops(
            "echo request to an external address",
            to_gateway(&icmp_echo(own_ip(v6), external, false)),
            DropReason::Internal,
        ));
        cases.push(drops(
            "UDP to the gateway",
            to_gateway(&IpPacket::udp(own_ip(v6), gateway_ip(v6), 54, b"x")),
            DropReason::NoEgress,
        ));
        let query = to_gateway(&IpPacket::udp(own_ip(v6), gateway_ip(v6), 53, b"x"));
        cases.push(redirects("DNS query", query.clone(), query));
        let refusal =
            to_gateway(&frames::port_unreachable(&IpPacket::udp(gateway_ip(v6), own_ip(v6), 53, b"")));
        cases.push(redirects("port unreachable", refusal.clone(), refusal));
        cases.push(drops(
            "echo reply",
            to_gateway(&icmp_echo(own_ip(v6), gateway_ip(v6), true)),
            DropReason::NoEgress,
        ));
    }
    let fragment = icmp_echo(own_ip(false), gateway_ip(false), false).with(|ip| {
        ip.dont_fragment = false;
        ip.more_fragments = true;
    });
    cases.push(drops(
        "fragment of an echo request",
        frame(mac(0), gateway_mac(VNI), &fragment),
        DropReason::NoEgress,
    ));
    let to_unknown_network =
        frame(mac(0), gateway_mac(999), &icmp_echo(own_ip(false), gateway_ip(false), false));
    cases.push(Case::new(
        "in an unknown network",
        "ep2",
        to_unknown_network,
        Expect::Drop(DropReason::UnknownNetwork),
    ));
    TestNode::new(false).check(Program::TcEndpoint, &cases);
}

#[test]
fn packets_for_local_endpoints_are_delivered_unchanged() {
    let cases = [false, true].map(|v6| {
        let packet = frame_to(1, &packet_to(1, v6, 100).with(|ip| ip.ecn = 1));
        redirects("to a local endpoint", packet.clone(), packet).mark(0x77)
    });
    TestNode::new(false).check(Program::TcEndpoint, &cases);
}

/// Expects that the program sends `inner` to VTEP 2. The kernel fills in the next hop's MAC addresses later, so they
/// are still zero.
pub(crate) fn expect_encap(inner: &[u8], ecn: u8, v6: bool) -> Expect {
    expect_encap_to(2, inner, ecn, v6)
}

/// Expects the same for another VTEP.
pub(crate) fn expect_encap_to(vtep_number: u8, inner: &[u8], ecn: u8, v6: bool) -> Expect {
    let udp = frames::udp(0xc000, DATA_PORT, &vxlan(8, VNI, inner));
    let outer = IpPacket::new(vtep(1, v6), vtep(vtep_number, v6), 17, &udp).with(|ip| ip.ecn = ecn);
    Expect::Redirect(frame(ZERO_MAC, ZERO_MAC, &outer), MARK)
}

#[test]
fn a_moved_address_is_reached_despite_a_stale_neighbour_entry() {
    let mut cases = Vec::new();
    for v6 in [false, true] {
        let (local, remote) = (packet_to(1, v6, 20), packet_to(2, v6, 20));
        cases.push(redirects("to a local endpoint", frame_to(9, &local), frame_to(1, &local)));
        cases.push(Case::new(
            "to a peer",
            "ep0",
            frame_to(9, &remote),
            expect_encap(&frame_to(2, &remote), 0, false),
        ));
    }
    TestNode::new(false).check(Program::TcEndpoint, &cases);
}

#[test]
fn packets_for_peers_are_encapsulated() {
    for underlay6 in [false, true] {
        let mut cases = Vec::new();
        for v6 in [false, true] {
            for ecn in 0..4 {
                let inner = frame_to(2, &packet_to(2, v6, 100).with(|ip| ip.ecn = ecn));
                cases.push(Case::new(
                    "to a peer",
                    "ep0",
                    inner.clone(),
                    expect_encap(&inner, ecn, underlay6),
                ));
            }
            let full = frame_to(2, &packet_to(2, v6, 1450 - if v6 { 48 } else { 28 }));
            cases.push(Case::new(
                "exactly as large as the MTU",
                "ep0",
                full.clone(),
                expect_encap(&full, 0, underlay6),
            ));
            cases.push(drops(
                "to an unknown VTEP",
                frame_to(4, &packet_to(4, v6, 20)),
                DropReason::UnknownVtep,
            ));
        }
        TestNode::new(underlay6).check(Program::TcEndpoint, &cases);
    }
}

#[test]
fn packets_that_tc_can_not_encapsulate_go_to_the_vxlan_device() {
    for underlay6 in [false, true] {
        let segments = [false, true].map(|v6| frame_to(2, &packet_to(2, v6, 600)));
        let redirected = segments.each_ref().map(|packet| {
            let expect = Expect::Redirect(packet.clone(), MARK);
            Case::new("GSO packet that tc can't encapsulate", "ep0", packet.clone(), expect).gso_size(100)
        });
        let mut node = TestNode::new(underlay6);
        node.check(Program::TcEndpoint, &redirected);
        let entry = node.data_path.observe().unwrap().node.unwrap();
        node.data_path.apply(&TableAction::PutNode(NodeEntry { vxlan_ifindex: None, ..entry })).unwrap();
        let dropped = segments.map(|packet| {
            drops("GSO packet, but no VXLAN device", packet, DropReason::EncapFailed).gso_size(100)
        });
        node.check(Program::TcEndpoint, &dropped);
    }
}

#[test]
fn a_forwarder_may_use_any_source_ip_but_only_its_own_mac() {
    let case = |name, source, packet: &IpPacket, expect| {
        Case::new(name, "ep4", frame(source, mac(2), packet), expect)
    };
    let mut cases = Vec::new();
    for v6 in [false, true] {
        let foreign =
            IpPacket::udp(ip(if v6 { "2001:db8:9::9" } else { "198.51.100.9" }), address(2, v6), 53, b"x");
        for (name, packet) in
            [("with an external source address", &foreign), ("with its own address", &packet_to(2, v6, 5))]
        {
            let frame = frame_to(2, packet);
            cases.push(case(name, mac(0), packet, expect_encap(&frame, 0, false)));
        }
        let to_stale_mac = frame(mac(0), mac(9), &foreign);
        cases.push(Case::new(
            "to an endpoint that moved",
            "ep4",
            to_stale_mac,
            expect_encap(&frame_to(2, &foreign), 0, false),
        ));
        cases.push(case(
            "with another endpoint's MAC address",
            mac(1),
            &foreign,
            Expect::Drop(DropReason::SpoofedMac),
        ));
    }
    let link_local = IpPacket::udp(ip("fe80::2"), address(2, true), 53, b"x");
    cases.push(case("link-local source", mac(0), &link_local, Expect::Drop(DropReason::LinkLocalSource)));
    let forged = arp(mac(0), 1, (mac(0), ip("10.1.0.3")), (ZERO_MAC, ip("10.1.0.4")));
    cases.push(Case::new(
        "ARP with another endpoint's address",
        "ep4",
        forged,
        Expect::Drop(DropReason::SpoofedNeighbour),
    ));
    let advertisement = ndp(ip("fd00:1::2"), ip("ff02::1"), (136, 0x20), ip("fd00:1::3"), Some((2, mac(0))));
    let forged = frame(mac(0), ALL_NODES_MAC, &advertisement);
    cases.push(Case::new(
        "advertisement of another endpoint's address",
        "ep4",
        forged,
        Expect::Drop(DropReason::SpoofedNeighbour),
    ));
    TestNode::new(false).check(Program::TcEndpoint, &cases);
}

#[test]
fn packets_too_big_for_a_peer_get_an_icmp_error() {
    let mut cases = Vec::new();
    for v6 in [false, true] {
        let packet = packet_to(3, v6, 1281 - if v6 { 48 } else { 28 });
        let icmp_error = |packet: &IpPacket| {
            let head = if v6 { [2, 0, 0, 0, 0, 0, 5, 0] } else { [3, 4, 0, 0, 0, 0, 5, 0] };
            let quote = &packet.bytes()[..512];
            frame(
                gateway_mac(VNI),
                mac(0),
                &frames::icmp(gateway_ip(v6), own_ip(v6), &[&head, quote].concat()),
            )
        };
        cases.push(redirects("one byte too big", frame_to(3, &packet), icmp_error(&packet)));
        let segments = packet_to(3, v6, 2000);
        cases.push(
            redirects("GSO packet with segments too big", frame_to(3, &segments), icmp_error(&segments))
                .gso_size(1272),
        );
        let no_gateway = Case::new(
            "too big, but the network has no gateway",
            "ep3",
            frame_to(3, &packet),
            Expect::Drop(DropReason::TooBig),
        );
        cases.push(no_gateway);
    }
    let later_fragment = packet_to(3, false, 1400).with(|ip| ip.fragment_offset = 10);
    cases.push(drops("later fragment, too big", frame_to(3, &later_fragment), DropReason::TooBig));
    TestNode::new(false).check(Program::TcEndpoint, &cases);
}

/// The VXLAN device sends them in several outer packets.
#[test]
fn packets_too_big_for_a_peer_go_to_the_vxlan_device_if_they_may_be_fragmented() {
    let without_df = packet_to(3, false, 1400).with(|ip| ip.dont_fragment = false);
    let later_fragment = without_df.clone().with(|ip| ip.fragment_offset = 10);
    let cases = [("without DF", without_df), ("later fragment", later_fragment)].map(|(name, packet)| {
        let packet = frame_to(3, &packet);
        Case::new(name, "ep0", packet.clone(), Expect::Redirect(packet, MARK))
    });
    TestNode::new(false).check(Program::TcEndpoint, &cases);
}

#[test]
fn packets_are_dropped_while_there_is_no_node_entry() {
    let mut node = TestNode::empty();
    let tables = TestNode::new(false).data_path.observe().unwrap();
    let vni = lab::vni();
    let ep0 = node.netns.ifindex("ep0");
    let (source, vtep) = (tables.sources.values().next().copied().unwrap(), vtep(2, false));
    for action in [
        TableAction::PutSource(ep0, source),
        TableAction::PutVtep(vtep, tables.vteps[&vtep]),
        TableAction::PutFdb(vni, lab::mac(2), Destination::Remote { vtep, forward: false }),
    ] {
        node.data_path.apply(&action).unwrap();
    }
    node.check(
        Program::TcEndpoint,
        &[drops("to a peer", frame_to(2, &packet_to(2, false, 9)), DropReason::NoNode)],
    );
}
