//! What a node translates, and what it leaves in VXLAN.

use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::{Affinity, SourceIp, TunnelStage};
use overlay_core::datapath::reconcile::tables::{Destination, NodeEntry, Program, TableAction, VtepEntry};
use overlay_core::datapath::tunnel::number;

use super::{agree, peer, segment, translated};
use crate::frames::{IpPacket, Mac, frame, packet_too_big};
use crate::golden_mesh::{FIRST_PORT, TARGET_PORT, VNI, client, from_router, node_ip};
use crate::golden_tunnel::{TUNNEL, set_stage};
use crate::lab::{self, DATA_PORT, address, ip};
use crate::node::{Case, Expect, MARK, REDIRECT, TestNode, mac, vtep};
use crate::services::{TestServices, vip};

/// A node that has agreed with the peer, which has endpoint 2. That is the backend of service 1.
pub(super) fn services(underlay6: bool) -> TestServices {
    let (mut services, vtep) = (TestServices::new(underlay6), peer(underlay6));
    for action in [
        TableAction::PutVtep(vtep, VtepEntry { mtu: 1390, vpn: None, may_route_directly: false }),
        TableAction::PutFdb(lab::vni(), lab::mac(2), Destination::Remote { vtep, forward: false }),
    ] {
        services.node.data_path.apply(&action).unwrap();
    }
    services.add_service(1, &[2], Affinity::None);
    services.publish(1, &[2], FIRST_PORT, TARGET_PORT);
    [false, true].into_iter().for_each(|v6| services.add_host_address(node_ip(1, v6)));
    agree(&mut services.node, underlay6);
    services
}

pub(super) fn direct(v6: bool) -> IpPacket {
    segment((address(0, v6), 40_000), (address(2, v6), 80))
}

pub(super) fn from_endpoint(packet: &IpPacket, expect: Expect) -> Case {
    Case::new("from an endpoint", "ep0", frame(mac(0), mac(2), packet), expect)
}

/// The kernel removes the Ethernet header on the way into the tunnel.
fn expect_translated(source: Mac, packet: &IpPacket, underlay6: bool) -> Expect {
    let [own, other] = [vtep(1, underlay6), peer(underlay6)].map(number);
    Expect::Redirect(frame(source, mac(2), &translated(VNI, (own, source), (other, mac(2)), packet)), MARK)
}

/// Whether the packet leaves in VXLAN over IPv4. Otherwise it leaves translated.
pub(super) fn is_vxlan(node: &mut TestNode, program: Program, case: &Case) -> bool {
    let output = node.run(program, case, &case.packet);
    assert_eq!(output.verdict, REDIRECT, "{}: {:?}", case.name, output.dropped);
    let is_vxlan = output.packet[12..14] == [8, 0] && output.packet[36..38] == DATA_PORT.to_be_bytes();
    assert!(is_vxlan || output.packet[12..14] == [0x86, 0xdd] && output.packet[22] == 0xff, "{}", case.name);
    is_vxlan
}

#[test]
fn tcp_to_an_endpoint_or_a_virtual_address_is_translated() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        for v6 in [false, true] {
            let marked = direct(v6).with(|ip| (ip.ecn, ip.ttl) = (2, 7));
            let mut cases = Vec::from(
                [direct(v6), marked].map(|it| from_endpoint(&it, expect_translated(mac(0), &it, underlay6))),
            );
            cases.push(cases[0].clone().gso_size(8));
            let [asked, sent] =
                [vip(1, v6), address(2, v6)].map(|to| segment((address(0, v6), 40_001), (to, 80)));
            let expect = expect_translated(mac(0), &sent, underlay6);
            cases.push(Case::new(
                "to a virtual address",
                "ep0",
                frame(mac(0), gateway_mac(VNI), &asked),
                expect,
            ));
            cases.iter().for_each(|case| services.node.check_once(Program::TcEndpoint, case));
        }
    }
}

#[test]
fn the_dscp_becomes_that_of_the_ipv6_header() {
    let mut case = from_endpoint(&direct(false), Expect::Pass);
    case.packet[15] = 0xb9;
    let output = services(false).node.run(Program::TcEndpoint, &case, &case.packet);
    assert_eq!(output.packet[14..18], [0x6b, 0x90, 0, 0]);
}

#[test]
fn an_ipv4_client_of_a_published_port_is_translated() {
    let asked = (node_ip(1, false), FIRST_PORT);
    for program in [Program::TcUnderlay, Program::TcClient] {
        let (mut services, request) = (services(false), segment(client(false), asked));
        let expect = expect_translated(gateway_mac(VNI), &request, false);
        services.node.check_once(program, &Case::new("client", "under0", from_router(&request), expect));

        // SNAT gives a client whose port is taken another one, which must survive the longer header.
        services.source_ip = SourceIp::Snat;
        services.publish(1, &[2], FIRST_PORT, TARGET_PORT);
        let case = Case::new("SNAT", "under0", Vec::new(), Expect::Pass);
        services.node.run(program, &case, &from_router(&segment(([203, 0, 113, 77].into(), 700), asked)));
        let low = from_router(&segment((client(false).0, 700), asked));
        let output = services.node.run(program, &case, &low);
        let port = u16::from_be_bytes([output.packet[54], output.packet[55]]);
        assert_ne!(port, 700);
        let expect = expect_translated(gateway_mac(VNI), &segment((asked.0, port), asked), false);
        services.node.check_once(program, &Case::new("SNAT", "under0", low, expect));
    }
}

#[test]
fn what_the_addresses_have_no_room_for_stays_in_vxlan() {
    let mut node = services(false).node;
    for packet in [
        IpPacket::udp(address(0, false), address(2, false), 53, &[0; 32]),
        direct(false).with(|ip| ip.dont_fragment = false),
        direct(false).with(|ip| ip.options = vec![1; 4]),
        direct(false).with(|ip| ip.more_fragments = true),
        direct(false).with(|ip| ip.payload.truncate(19)),
        direct(true).fragments(1, 3)[0].clone(),
        segment((address(0, true), 40_000), (ip("fd00:1::1:0:4"), 80)),
    ] {
        assert!(is_vxlan(&mut node, Program::TcEndpoint, &from_endpoint(&packet, Expect::Pass)));
    }
    let to_other = frame(mac(0), mac(3), &segment((address(0, false), 40_000), (address(3, false), 80)));
    assert!(is_vxlan(
        &mut node,
        Program::TcEndpoint,
        &Case::new("other peer", "ep0", to_other, Expect::Pass)
    ));
    let request = from_router(&segment(client(true), (node_ip(1, true), FIRST_PORT)));
    assert!(is_vxlan(
        &mut node,
        Program::TcUnderlay,
        &Case::new("IPv6 client", "under0", request, Expect::Pass)
    ));
}

#[test]
fn the_mtu_is_that_of_vxlan() {
    let mut node = services(false).node;
    let ends = ((address(0, false), 40_000), (address(2, false), 80));
    let [fits, large] =
        [1350, 1351].map(|size| IpPacket::segment(ends.0, ends.1, &vec![7; size], |it| it.ack = true));
    node.check_once(Program::TcEndpoint, &from_endpoint(&fits, expect_translated(mac(0), &fits, false)));
    let case = from_endpoint(&large, Expect::Pass);
    let output = node.run(Program::TcEndpoint, &case, &case.packet);
    let error = packet_too_big(&large, ip("10.1.0.1"), 1390).payload;
    assert_eq!(output.packet[34 + 4..34 + 36], error[4..36]);
}

#[test]
fn nothing_is_translated_outside_of_the_tunnel() {
    let (mut node, case) = (services(false).node, from_endpoint(&direct(false), Expect::Pass));
    set_stage(&mut node, TunnelStage::Receiving);
    assert!(is_vxlan(&mut node, Program::TcEndpoint, &case));

    set_stage(&mut node, TunnelStage::Sending);
    assert!(!is_vxlan(&mut node, Program::TcEndpoint, &case));

    let mut entry: NodeEntry = node.data_path.observe().unwrap().node.unwrap();
    entry.tunnel.as_mut().unwrap().ifindex = None;
    node.data_path.apply(&TableAction::PutNode(entry)).unwrap();
    node.check_once(Program::TcEndpoint, &Case { expect: Expect::Drop(DropReason::NoTunnel), ..case });
}

#[test]
fn no_other_software_sends_a_translated_packet() {
    let packet = translated(VNI, (1, mac(0)), (2, mac(2)), &direct(false));
    let case = Case::new("without the mark", TUNNEL, packet.bytes(), Expect::Drop(DropReason::ForeignSender));
    services(false).node.check_once(Program::TcVpnGuard, &case);
}
