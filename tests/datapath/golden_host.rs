//! Golden packets between endpoints and the host's own network stack. `tc_endpoint` replaces an endpoint's address by its
//! node-local one, and `tc_host` puts it back.

use std::net::IpAddr;

use overlay_abi::{DropReason, HOST_MAC, gateway_mac, node_local};
use overlay_api::model::Vni;
use overlay_core::datapath::reconcile::tables::{NetworkEntry, Program, Source, TableAction};

use crate::frames::{IpPacket, frame, icmp, time_exceeded};
use crate::golden_mesh::VNI;
use crate::lab::{self, DATA_PORT, address, ip};
use crate::node::{Case, Expect, TestNode, mac, vtep};

/// The device that takes the place of the VXLAN device.
const VXLAN_DEVICE: &str = "vx0";

/// A node whose network may reach the outside.
fn node() -> TestNode {
    let mut node = TestNode::new(false);
    change_network(&mut node, |network| network.internal = false);
    node
}

fn change_network(node: &mut TestNode, change: impl FnOnce(&mut NetworkEntry)) {
    let mut network = node.data_path.observe().unwrap().networks[&lab::vni()];
    change(&mut network);
    node.data_path.apply(&TableAction::PutNetwork(lab::vni(), network)).unwrap();
}

/// The address under which the host sees the endpoint behind a device.
fn seen_by_host(node: &TestNode, device: &str, v6: bool) -> IpAddr {
    node_local::address(node.netns.ifindex(device), !v6).unwrap().into()
}

fn outside(v6: bool) -> IpAddr {
    ip(if v6 { "2001:db8:f::1" } else { "203.0.113.1" })
}

/// A packet that the endpoint behind `device` sends to the gateway of its network.
fn from_endpoint(device: &'static str, vni: u32, packet: &IpPacket, expect: Expect) -> Case {
    Case::new("from an endpoint", device, frame(mac(0), gateway_mac(vni), packet), expect)
}

fn dropped(packet: &IpPacket, reason: DropReason) -> Case {
    from_endpoint("ep0", VNI, packet, Expect::Drop(reason))
}

fn to_host(vni: u32, packet: &IpPacket) -> Expect {
    Expect::Redirect(frame(gateway_mac(vni), HOST_MAC, packet), 0)
}

fn from_host(packet: &IpPacket, expect: Expect) -> Case {
    Case::new("from the host", VXLAN_DEVICE, frame(HOST_MAC, HOST_MAC, packet), expect)
}

fn to_endpoint(vni: u32, packet: &IpPacket) -> Expect {
    Expect::Redirect(frame(gateway_mac(vni), mac(0), packet), 0)
}

fn ping(from: IpAddr, to: IpAddr) -> IpPacket {
    let kind = if from.is_ipv6() { 128 } else { 8 };
    icmp(from, to, &[&[kind, 0, 0, 0, 0, 1, 0, 9], &b"payload"[..]].concat())
}

fn segment(from: IpAddr, to: IpAddr) -> IpPacket {
    IpPacket::segment((from, 1234), (to, 443), b"a question", |header| header.ack = true)
}

/// One packet of each kind.
fn packets(from: IpAddr, to: IpAddr) -> Vec<IpPacket> {
    const GRE: u8 = 47;
    const SCTP: u8 = 132;
    let datagram = IpPacket::datagram((from, 1234), (to, 53), &[0x5a; 61]);
    let mut packets = vec![
        segment(from, to),
        IpPacket::udp(from, to, 53, b"without a checksum"),
        ping(from, to),
        IpPacket::new(from, to, GRE, &[0; 20]),
        IpPacket::new(from, to, SCTP, &[0; 20]),
    ];
    packets.extend(datagram.fragments(0x4321, 4));
    packets.push(datagram);
    packets
}

#[test]
fn every_protocol_reaches_the_host_and_comes_back() {
    let mut node = node();
    for v6 in [false, true] {
        let (own, seen) = (address(0, v6), seen_by_host(&node, "ep0", v6));
        let (out, seen_out) = (packets(own, outside(v6)), packets(seen, outside(v6)));
        let cases = out.iter().zip(&seen_out);
        let cases: Vec<_> =
            cases.map(|(sent, seen)| from_endpoint("ep0", VNI, sent, to_host(VNI, seen))).collect();
        node.check(Program::TcEndpoint, &cases);
        let (back, delivered) = (packets(outside(v6), seen), packets(outside(v6), own));
        let cases = back.iter().zip(&delivered);
        let cases: Vec<_> = cases.map(|(sent, seen)| from_host(sent, to_endpoint(VNI, seen))).collect();
        node.check(Program::TcHost, &cases);
    }
}

/// Errors quote the packet that they are about, with the address that its sender knows.
#[test]
fn errors_quote_the_address_that_their_receiver_knows() {
    let mut node = node();
    for v6 in [false, true] {
        let (own, seen, outside) = (address(0, v6), seen_by_host(&node, "ep0", v6), outside(v6));
        let router = ip(if v6 { "2001:db8:f::9" } else { "203.0.113.9" });
        // The quoted part of a segment ends before the checksum.
        let packets: &[fn(IpAddr, IpAddr) -> IpPacket] = if v6 { &[segment] } else { &[segment, ping] };
        for packet in packets {
            let from_router = time_exceeded(router, &packet(seen, outside));
            let delivered = to_endpoint(VNI, &time_exceeded(router, &packet(own, outside)));
            node.check(Program::TcHost, &[from_host(&from_router, delivered)]);
            let from_own = time_exceeded(own, &packet(outside, own));
            let expected = to_host(VNI, &time_exceeded(seen, &packet(outside, seen)));
            node.check(Program::TcEndpoint, &[from_endpoint("ep0", VNI, &from_own, expected)]);
        }
    }
}

/// Two endpoints in different networks have the same address.
#[test]
fn the_host_tells_endpoints_with_the_same_address_apart() {
    const OTHER_VNI: u32 = 200;
    let mut node = node();
    let vni = Vni::new(OTHER_VNI).unwrap();
    let mut tables = node.data_path.observe().unwrap();
    node.data_path.apply(&TableAction::PutNetwork(vni, tables.networks[&lab::vni()])).unwrap();
    let source = tables.sources.remove(&node.netns.ifindex("ep0")).unwrap();
    let other = TableAction::PutSource(node.netns.ifindex("ep2"), Source { vni, ..source });
    node.data_path.apply(&other).unwrap();
    for v6 in [false, true] {
        for (device, vni) in [("ep0", VNI), ("ep2", OTHER_VNI)] {
            let (own, seen) = (address(0, v6), seen_by_host(&node, device, v6));
            let expected = to_host(vni, &segment(seen, outside(v6)));
            let sent = from_endpoint(device, vni, &segment(own, outside(v6)), expected);
            node.check(Program::TcEndpoint, &[sent]);
            let delivered = to_endpoint(vni, &segment(outside(v6), own));
            node.check(Program::TcHost, &[from_host(&segment(outside(v6), seen), delivered)]);
        }
    }
}

#[test]
fn packets_that_must_not_reach_the_host_are_dropped() {
    let mut node = node();
    let mut cases = Vec::new();
    for v6 in [false, true] {
        let own = address(0, v6);
        for to in if v6 { ["::1", "fe80::1"] } else { ["127.0.0.1", "0.0.0.1"] } {
            cases.push(dropped(&segment(own, ip(to)), DropReason::NoEgress));
        }
        let metadata = ip(if v6 { "fd00:ec2::254" } else { "169.254.169.254" });
        cases.push(dropped(&segment(own, metadata), DropReason::Metadata));
        let query = |from| IpPacket::datagram((from, 1234), (metadata, 53), b"the cloud's resolver");
        let seen = seen_by_host(&node, "ep0", v6);
        cases.push(from_endpoint("ep0", VNI, &query(own), to_host(VNI, &query(seen))));
    }
    // VXLAN that an endpoint makes up would seem to come from its node.
    for to in [vtep(1, false), vtep(2, false)] {
        let forged = IpPacket::udp(address(0, false), to, DATA_PORT, b"forged");
        cases.push(dropped(&forged, DropReason::ForeignSender));
    }
    let behind_forwarder = segment(ip("10.9.0.9"), outside(false));
    cases.push(from_endpoint("ep4", VNI, &behind_forwarder, Expect::Drop(DropReason::NoEgress)));
    node.check(Program::TcEndpoint, &cases);

    change_network(&mut node, |network| network.metadata = true);
    let metadata = ip("169.254.169.254");
    let expected = to_host(VNI, &segment(seen_by_host(&node, "ep0", false), metadata));
    let allowed = from_endpoint("ep0", VNI, &segment(address(0, false), metadata), expected);
    node.check(Program::TcEndpoint, &[allowed]);
    change_network(&mut node, |network| network.internal = true);
    let refused = dropped(&segment(address(0, false), outside(false)), DropReason::Internal);
    node.check(Program::TcEndpoint, &[refused]);
}

#[test]
fn the_host_reaches_nobody_behind_an_unknown_address() {
    let mut node = node();
    let without_ipv6 = seen_by_host(&node, "ep1", true);
    let cases = ["240.255.0.1", "10.1.0.2"].map(ip).into_iter().chain([without_ipv6]).map(|to| {
        let packet = segment(outside(to.is_ipv6()), to);
        from_host(&packet, Expect::Drop(DropReason::UnknownDestination))
    });
    node.check(Program::TcHost, &cases.collect::<Vec<_>>());
}
