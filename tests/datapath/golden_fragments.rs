//! Golden packets for IP fragments of flows to services. Later fragments have no ports, so they follow the first one.

use std::net::IpAddr;

use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::SourceIp;
use overlay_core::datapath::reconcile::tables::Program;

use crate::frames::{IpPacket, frame, vxlan};
use crate::golden_endpoint::expect_encap;
use crate::golden_mesh::{L4Protocol, PROTOCOLS, case, client, from_router, node_ip};
use crate::lab::{DATA_PORT, address};
use crate::node::{Case, Expect, MARK, mac, vtep};
use crate::services::{TestServices, vip};

const VNI: u32 = 100;
const TARGET_PORT: u16 = 80;
/// The first published port. The service on port `FIRST_PORT + n` has endpoint `n` as its only backend: 0 and 1 are
/// local, 2 is on a peer.
const FIRST_PORT: u16 = 8000;

/// The IP identification of most packets in these tests.
const IDENTIFICATION: u16 = 0x1234;
const OTHER_IDENTIFICATION: u16 = 0x1235;

fn services(source_ip: SourceIp) -> TestServices {
    let mut services = TestServices::new(false);
    services.source_ip = source_ip;
    services.publish_service_per_endpoint(3, FIRST_PORT, TARGET_PORT);
    for v6 in [false, true] {
        services.add_host_address(node_ip(1, v6));
    }
    services
}

/// The two fragments of one packet.
fn fragments(protocol: L4Protocol, from: (IpAddr, u16), to: (IpAddr, u16)) -> [IpPacket; 2] {
    fragments_with_id(protocol, from, to, IDENTIFICATION)
}

fn fragments_with_id(
    protocol: L4Protocol,
    from: (IpAddr, u16),
    to: (IpAddr, u16),
    identification: u16,
) -> [IpPacket; 2] {
    let whole = match protocol {
        L4Protocol::Tcp => IpPacket::segment(from, to, &[0x5a; 61], |header| header.ack = true),
        L4Protocol::Udp => IpPacket::datagram(from, to, &[0x5a; 61]),
    };
    whole.fragments(identification, 4)
}

/// A frame that VTEP 2 sends to this node, in VXLAN.
fn from_peer(source: [u8; 6], destination: [u8; 6], packet: &IpPacket) -> Vec<u8> {
    let inner = frame(source, destination, packet);
    from_router(&IpPacket::udp(vtep(2, false), vtep(1, false), DATA_PORT, &vxlan(8, VNI, &inner)))
}

fn from_endpoint(endpoint: usize, packet: &IpPacket) -> Vec<u8> {
    frame(mac(endpoint), gateway_mac(VNI), packet)
}

fn expect_delivery(source: [u8; 6], destination: usize, packet: &IpPacket) -> Expect {
    Expect::Redirect(frame(source, mac(destination), packet), 0)
}

#[test]
fn a_clients_fragments_follow_the_first_one_to_the_backend() {
    let mut cases = Vec::new();
    for (protocol, v6) in PROTOCOLS {
        let request =
            |endpoint: u16| fragments(protocol, client(v6), (node_ip(1, v6), FIRST_PORT + endpoint));
        let without_first =
            fragments_with_id(protocol, client(v6), (node_ip(1, v6), FIRST_PORT), OTHER_IDENTIFICATION);
        cases.push(case(
            "later fragment without the first one",
            from_router(&without_first[1]),
            Expect::Pass,
        ));
        for packet in request(2) {
            let to_remote = expect_encap(&frame(gateway_mac(VNI), mac(2), &packet), 0, false);
            cases.push(case("to a remote backend", from_router(&packet), to_remote));
        }
        let to_local = fragments(protocol, client(v6), (address(1, v6), TARGET_PORT));
        for (packet, to_local) in request(1).iter().zip(&to_local) {
            cases.push(case(
                "to a local backend",
                from_router(packet),
                expect_delivery(gateway_mac(VNI), 1, to_local),
            ));
        }
    }
    services(SourceIp::Preserve).node.check(Program::TcUnderlay, &cases);
}

#[test]
fn forwarded_fragments_reach_the_backend_and_those_of_the_reply_come_from_the_published_address() {
    let mut services = services(SourceIp::Preserve);
    for (protocol, v6) in PROTOCOLS {
        let (frontend, backend) = ((node_ip(2, v6), FIRST_PORT), (address(0, v6), TARGET_PORT));
        let without_first = fragments_with_id(protocol, client(v6), frontend, OTHER_IDENTIFICATION);
        let without_first = from_peer(gateway_mac(VNI), mac(0), &without_first[1]);
        let mut cases = vec![case(
            "later fragment without the first one",
            without_first,
            Expect::Drop(DropReason::UnknownFragment),
        )];
        for (packet, delivered) in
            fragments(protocol, client(v6), frontend).iter().zip(&fragments(protocol, client(v6), backend))
        {
            let forwarded = from_peer(gateway_mac(VNI), mac(0), packet);
            cases.push(case(
                "forwarded by the ingress node",
                forwarded,
                expect_delivery(gateway_mac(VNI), 0, delivered),
            ));
        }
        services.node.check(Program::TcUnderlay, &cases);

        let without_first = fragments_with_id(protocol, backend, client(v6), OTHER_IDENTIFICATION);
        let dropped = Expect::Drop(DropReason::Internal);
        let without_first = Case::new(
            "later fragment without the first one",
            "ep0",
            from_endpoint(0, &without_first[1]),
            dropped,
        );
        let mut cases = vec![without_first];
        for (packet, to_client) in
            fragments(protocol, backend, client(v6)).iter().zip(fragments(protocol, frontend, client(v6)))
        {
            let to_client = from_endpoint(0, &to_client.with(|ip| ip.ttl -= 1));
            cases.push(Case::new(
                "reply",
                "ep0",
                from_endpoint(0, packet),
                Expect::Redirect(to_client, MARK),
            ));
        }
        services.node.check(Program::TcEndpoint, &cases);
    }
}

/// The first fragment does not fit the path, so it comes in outer fragments, which only the VXLAN device takes.
#[test]
fn a_clients_last_fragment_does_not_overtake_a_large_one() {
    let cases = [false, true].map(|v6| {
        let whole = IpPacket::datagram(client(v6), (node_ip(2, v6), FIRST_PORT), &[0x5a; 1500]);
        let [_, last] = whole.fragments(IDENTIFICATION, 181);
        case("behind 1,448 bytes", from_peer(gateway_mac(VNI), mac(0), &last), Expect::Pass)
    });
    services(SourceIp::Preserve).node.check(Program::TcUnderlay, &cases);
}

#[test]
fn fragments_to_a_virtual_address_and_those_of_the_reply_follow_the_first_one() {
    let mut services = services(SourceIp::Preserve);
    for (protocol, v6) in PROTOCOLS {
        let client = (address(0, v6), 40_000);
        let request = |service: u8| fragments(protocol, client, (vip(service, v6), TARGET_PORT));
        let without_first =
            fragments_with_id(protocol, client, (vip(3, v6), TARGET_PORT), OTHER_IDENTIFICATION);
        let dropped = Expect::Drop(DropReason::UnknownFragment);
        let mut cases = vec![Case::new(
            "later fragment without the first one",
            "ep0",
            from_endpoint(0, &without_first[1]),
            dropped,
        )];
        for (packet, delivered) in
            request(3).iter().zip(&fragments(protocol, client, (address(2, v6), TARGET_PORT)))
        {
            let to_remote = expect_encap(&frame(mac(0), mac(2), delivered), 0, false);
            cases.push(Case::new("to a remote backend", "ep0", from_endpoint(0, packet), to_remote));
        }
        for (packet, delivered) in
            request(2).iter().zip(&fragments(protocol, client, (address(1, v6), TARGET_PORT)))
        {
            cases.push(Case::new(
                "to a local backend",
                "ep0",
                from_endpoint(0, packet),
                expect_delivery(mac(0), 1, delivered),
            ));
        }
        let to_itself = fragments(protocol, (vip(1, v6), 40_000), (address(0, v6), TARGET_PORT));
        for (packet, delivered) in request(1).iter().zip(&to_itself) {
            let delivered = expect_delivery(gateway_mac(VNI), 0, delivered);
            cases.push(Case::new(
                "to the client itself as the backend",
                "ep0",
                from_endpoint(0, packet),
                delivered,
            ));
        }
        services.node.check(Program::TcEndpoint, &cases);

        let reply = fragments(protocol, (address(2, v6), TARGET_PORT), client);
        let delivered = fragments(protocol, (vip(3, v6), TARGET_PORT), client);
        let from_remote = reply.iter().zip(&delivered).map(|(packet, delivered)| {
            case(
                "reply of a remote backend",
                from_peer(mac(2), mac(0), packet),
                expect_delivery(mac(2), 0, delivered),
            )
        });
        services.node.check(Program::TcUnderlay, &from_remote.collect::<Vec<_>>());
        let reply = fragments(protocol, (address(1, v6), TARGET_PORT), client);
        let delivered = fragments(protocol, (vip(2, v6), TARGET_PORT), client);
        let from_local = reply.iter().zip(&delivered).map(|(packet, delivered)| {
            Case::new(
                "reply of a local backend",
                "ep1",
                frame(mac(1), mac(0), packet),
                expect_delivery(mac(1), 0, delivered),
            )
        });
        services.node.check(Program::TcEndpoint, &from_local.collect::<Vec<_>>());
    }
}

#[test]
fn fragments_use_the_snat_port_of_their_flow() {
    let mut services = services(SourceIp::Snat);
    for (protocol, v6) in PROTOCOLS {
        // An unfragmented packet comes first, which shows the flow's SNAT port.
        let frontend = (node_ip(1, v6), FIRST_PORT + 1);
        let request = case("request", from_router(&protocol.packet(client(v6), frontend)), Expect::Pass);
        let output = services.node.run(Program::TcUnderlay, &request, &request.packet);
        let at = if v6 { 54 } else { 34 };
        let snat_source = (frontend.0, u16::from_be_bytes([output.packet[at], output.packet[at + 1]]));
        let backend = (address(1, v6), TARGET_PORT);
        let delivered = fragments(protocol, snat_source, backend);
        let cases = fragments(protocol, client(v6), frontend).into_iter().zip(&delivered).map(
            |(packet, delivered)| {
                case(
                    "to a local backend",
                    from_router(&packet),
                    expect_delivery(gateway_mac(VNI), 1, delivered),
                )
            },
        );
        services.node.check(Program::TcUnderlay, &cases.collect::<Vec<_>>());

        let to_client = fragments(protocol, frontend, client(v6));
        let cases = fragments(protocol, backend, snat_source).into_iter().zip(to_client).map(
            |(packet, to_client)| {
                let to_client = from_endpoint(1, &to_client.with(|ip| ip.ttl -= 1));
                Case::new("reply", "ep1", from_endpoint(1, &packet), Expect::Redirect(to_client, MARK))
            },
        );
        services.node.check(Program::TcEndpoint, &cases.collect::<Vec<_>>());
    }
}
