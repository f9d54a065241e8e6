//! Golden packets for services with SNAT, whose backends see the ingress node's address instead of the client's. They
//! run at the ingress node, at the backend's node, and on the way back.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::SourceIp;
use overlay_core::datapath::reconcile::tables::Program;

use crate::frames::{IpPacket, frame, icmp, udp, vxlan};
use crate::golden_endpoint::expect_encap;
use crate::golden_mesh::{L4Protocol, PROTOCOLS, case, client, from_router, node_ip};
use crate::golden_xdp;
use crate::lab::{DATA_PORT, address, ip};
use crate::node::{Case, Expect, MARK, PASS, mac, vtep};
use crate::services::TestServices;

pub(crate) const VNI: u32 = 100;
/// The port on which backends serve.
const TARGET_PORT: u16 = 80;
/// The first published port. The service on port `FIRST_PORT + n` has endpoint `n` as its only backend: 0 and 1 are
/// local, 2 and 3 on peers.
pub(crate) const FIRST_PORT: u16 = 8000;

/// Node 1, with a service on each port.
pub(crate) fn services(underlay6: bool) -> TestServices {
    let mut services = TestServices::new(underlay6);
    services.source_ip = SourceIp::Snat;
    services.publish_service_per_endpoint(4, FIRST_PORT, TARGET_PORT);
    for v6 in [false, true] {
        services.add_host_address(node_ip(1, v6));
    }
    services
}

/// A frame from the network's gateway to an endpoint.
fn from_gateway(endpoint: usize, packet: &IpPacket) -> Vec<u8> {
    frame(gateway_mac(VNI), mac(endpoint), packet)
}

/// A frame from an endpoint to the network's gateway.
pub(crate) fn to_gateway(endpoint: usize, packet: &IpPacket) -> Vec<u8> {
    frame(mac(endpoint), gateway_mac(VNI), packet)
}

/// A frame that a peer sends to this node, in VXLAN.
pub(crate) fn from_peer(number: u8, vni: u32, inner: &[u8], underlay6: bool) -> Vec<u8> {
    from_router(&vxlan_packet(number, vni, inner, underlay6))
}

fn vxlan_packet(number: u8, vni: u32, inner: &[u8], underlay6: bool) -> IpPacket {
    IpPacket::udp(vtep(number, underlay6), vtep(1, underlay6), DATA_PORT, &vxlan(8, vni, inner))
}

/// Sends a client's request and returns the SNAT port that replaces the client's. A flow keeps its port.
pub(crate) fn snat_port(services: &mut TestServices, request: &IpPacket, endpoint: usize) -> u16 {
    let case = case("client", from_router(request), Expect::Pass);
    let output = services.node.run(Program::TcUnderlay, &case, &case.packet);
    let inner = if endpoint < 2 {
        &output.packet[..]
    } else {
        &output.packet[output.packet.len() - case.packet.len()..]
    };
    let at = if request.source.is_ipv4() { 34 } else { 54 };
    let port = u16::from_be_bytes([inner[at], inner[at + 1]]);
    assert!(output.dropped.is_empty(), "{:?}", output.dropped);
    port
}

#[test]
fn requests_to_remote_backends_use_snat_and_replies_reach_the_client() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        for (protocol, v6) in PROTOCOLS {
            let frontend = (node_ip(1, v6), FIRST_PORT + 2);
            let request = protocol.packet(client(v6), frontend);
            let snat_source = (frontend.0, snat_port(&mut services, &request, 2));
            let forwarded =
                expect_encap(&from_gateway(2, &protocol.packet(snat_source, frontend)), 0, underlay6);
            services.node.check(
                Program::TcUnderlay,
                &[case("second packet of the flow", from_router(&request), forwarded)],
            );

            let reply = |to| protocol.packet(frontend, to);
            let inner = to_gateway(2, &reply(snat_source));
            let from_backend = from_peer(2, VNI, &inner, underlay6);
            // The node acts as a router, so the TTL is one lower.
            let to_client = to_gateway(2, &reply(client(v6)).with(|ip| ip.ttl -= 1));
            let ect_reply = to_gateway(2, &reply(snat_source).with(|ip| ip.ecn = 2));
            let congested = from_router(&vxlan_packet(2, VNI, &ect_reply, underlay6).with(|ip| ip.ecn = 3));
            let ce_to_client =
                to_gateway(2, &reply(client(v6)).with(|ip| (ip.ttl, ip.ecn) = (ip.ttl - 1, 3)));
            let drops = |name, packet, reason| case(name, packet, Expect::Drop(reason));
            let to_other_port = to_gateway(2, &reply((snat_source.0, snat_source.1 ^ 1)));
            let from_other_endpoint = to_gateway(3, &reply(snat_source));
            let from_gateway_mac = frame(gateway_mac(VNI), gateway_mac(VNI), &reply(snat_source));
            let icmp_error = to_gateway(2, &icmp(frontend.0, snat_source.0, &[if v6 { 1 } else { 3 }; 40]));
            let ttl_expired = to_gateway(2, &reply(snat_source).with(|ip| ip.ttl = 1));
            let not_answer = DropReason::NotAnswer;
            services.node.check(
                Program::TcUnderlay,
                &[
                    case("reply", from_backend.clone(), Expect::Redirect(to_client.clone(), MARK)),
                    case(
                        "marked as congested by the underlay",
                        congested,
                        Expect::Redirect(ce_to_client, MARK),
                    ),
                    case("GSO packet, which the VXLAN device decapsulates", from_backend, Expect::Pass)
                        .gso_size(1000),
                    drops("to another port", from_peer(2, VNI, &to_other_port, underlay6), not_answer),
                    drops(
                        "from another endpoint's MAC address",
                        from_peer(2, VNI, &from_other_endpoint, underlay6),
                        not_answer,
                    ),
                    drops(
                        "from the gateway's MAC address",
                        from_peer(2, VNI, &from_gateway_mac, underlay6),
                        not_answer,
                    ),
                    drops("from another peer", from_peer(3, VNI, &inner, underlay6), not_answer),
                    drops(
                        "from an unknown VTEP",
                        from_peer(9, VNI, &inner, underlay6),
                        DropReason::UnknownVtep,
                    ),
                    drops("neither TCP nor UDP", from_peer(2, VNI, &icmp_error, underlay6), not_answer),
                    drops(
                        "with an expired TTL",
                        from_peer(2, VNI, &ttl_expired, underlay6),
                        DropReason::NoHopsLeft,
                    ),
                ],
            );
        }
    }
}

/// tc handles the first packet of a flow, and XDP the later ones.
#[test]
fn xdp_continues_snat_flows_that_tc_started() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        for (protocol, v6) in PROTOCOLS {
            let frontend = (node_ip(1, v6), FIRST_PORT + 2);
            let request = protocol.packet(client(v6), frontend);
            let case = case("client packet", from_router(&request), Expect::Pass);
            let output = services.node.run(Program::XdpUnderlay, &case, &case.packet);
            assert_eq!(
                (output.verdict, &output.packet),
                (PASS, &case.packet),
                "XDP handled the first packet of the flow"
            );
            let snat_source = (frontend.0, snat_port(&mut services, &request, 2));
            let mut output = golden_xdp::run_until_redirected(&mut services.node, &case, underlay6);
            let at = if underlay6 { 54 } else { 34 };
            output[at..at + 2].copy_from_slice(&[0xc0, 0]);
            let inner = from_gateway(2, &protocol.packet(snat_source, frontend));
            let expected = golden_xdp::encap_frame(&inner, 0, underlay6, golden_xdp::NEXT_HOP_MAC);
            assert!(output == expected, "got\n{output:02x?}, expected\n{expected:02x?}");
            // tc sends the reply, and XDP forwards the next request.
            let from_backend =
                from_peer(2, VNI, &to_gateway(2, &protocol.packet(frontend, snat_source)), underlay6);
            let to_client = to_gateway(2, &protocol.packet(frontend, client(v6)).with(|ip| ip.ttl -= 1));
            services.node.check(
                Program::TcUnderlay,
                &[self::case("reply", from_backend, Expect::Redirect(to_client, MARK))],
            );
            for length in 14..case.packet.len() {
                let truncated = &case.packet[..length];
                let output = services.node.run_without_counters(Program::XdpUnderlay, &case, truncated);
                assert_eq!(
                    (output.verdict, &output.packet[..]),
                    (PASS, truncated),
                    "truncated to {length} bytes"
                );
            }
        }
        // A datagram without a checksum stays without one.
        let without_checksum =
            |from, port| IpPacket::new(from, node_ip(1, false), 17, &udp(port, FIRST_PORT + 2, b"bare"));
        let (client, request) = (client(false), without_checksum(client(false).0, client(false).1));
        let snat_source = snat_port(&mut services, &request, 2);
        let case = case("without a checksum", from_router(&request), Expect::Pass);
        let output = golden_xdp::run_until_redirected(&mut services.node, &case, underlay6);
        let inner = from_gateway(2, &without_checksum(node_ip(1, false), snat_source));
        assert!(output.ends_with(&inner), "{client:?}: {output:02x?}");
    }
}

/// The setting of a service may change, but existing flows keep the one they began with.
#[test]
fn a_flow_keeps_its_snat_setting() {
    for (before, after) in [(SourceIp::Preserve, SourceIp::Snat), (SourceIp::Snat, SourceIp::Preserve)] {
        let mut services = services(false);
        let frontend = (node_ip(1, false), FIRST_PORT + 2);
        let request = L4Protocol::Tcp.packet(client(false), frontend);
        let case = case("client packet", from_router(&request), Expect::Pass);
        services.source_ip = before;
        services.publish(3, &[2], frontend.1, TARGET_PORT);
        let first = services.node.run(Program::TcUnderlay, &case, &case.packet).packet;
        services.source_ip = after;
        services.publish(3, &[2], frontend.1, TARGET_PORT);
        let later = services.node.run(Program::TcUnderlay, &case, &case.packet).packet;
        let outer_length = first.len() - case.packet.len();
        assert_eq!(first[outer_length..], later[outer_length..], "{before:?} to {after:?}");
        assert_eq!(first.ends_with(&case.packet[14..]), before == SourceIp::Preserve);
    }
}

#[test]
fn replies_from_another_network_or_a_replaced_backend_are_dropped() {
    let mut services = services(false);
    let (protocol, frontend) = (L4Protocol::Udp, (node_ip(1, false), FIRST_PORT + 2));
    let snat_source = (frontend.0, snat_port(&mut services, &protocol.packet(client(false), frontend), 2));
    let reply = protocol.packet(frontend, snat_source);
    let from_other_network = frame(mac(2), gateway_mac(300), &reply);
    let dropped = Expect::Drop(DropReason::NotAnswer);
    services.node.check(
        Program::TcUnderlay,
        &[case("from another network", from_peer(2, 300, &from_other_network, false), dropped.clone())],
    );
    // Another service's backend uses the slot now, so it has another generation.
    services.set_backend(1, 2);
    let from_replaced_backend = from_peer(2, VNI, &to_gateway(2, &reply), false);
    services
        .node
        .check(Program::TcUnderlay, &[case("from a replaced backend", from_replaced_backend, dropped)]);
}

#[test]
fn requests_to_local_backends_use_snat_and_replies_reach_the_client() {
    let mut services = services(false);
    for (protocol, v6) in PROTOCOLS {
        let frontend = (node_ip(1, v6), FIRST_PORT);
        let request = protocol.packet(client(v6), frontend);
        let snat_source = (frontend.0, snat_port(&mut services, &request, 0));
        let backend = (address(0, v6), TARGET_PORT);
        let to_backend = Expect::Redirect(from_gateway(0, &protocol.packet(snat_source, backend)), 0);
        services.node.check(
            Program::TcUnderlay,
            &[case("second packet of the flow", from_router(&request), to_backend)],
        );
        let reply = to_gateway(0, &protocol.packet(backend, snat_source));
        let to_client = to_gateway(0, &protocol.packet(frontend, client(v6)).with(|ip| ip.ttl -= 1));
        let case = Case::new("reply", "ep0", reply, Expect::Redirect(to_client, MARK));
        services.node.check(Program::TcEndpoint, &[case]);
    }
}

#[test]
fn a_backends_reply_goes_to_the_ingress_node() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        for (protocol, v6) in PROTOCOLS {
            let (frontend, backend) = ((node_ip(2, v6), FIRST_PORT), (address(0, v6), TARGET_PORT));
            let snat_source = (frontend.0, 5000);
            let request = from_gateway(0, &protocol.packet(snat_source, frontend));
            let to_backend = Expect::Redirect(from_gateway(0, &protocol.packet(snat_source, backend)), 0);
            let forwarded = case("request", from_peer(2, VNI, &request, underlay6), to_backend);
            services.node.check(Program::TcUnderlay, &[forwarded]);
            let to_ingress =
                expect_encap(&to_gateway(0, &protocol.packet(frontend, snat_source)), 0, underlay6);
            let reply =
                Case::new("reply", "ep0", to_gateway(0, &protocol.packet(backend, snat_source)), to_ingress);
            services.node.check(Program::TcEndpoint, &[reply]);
        }
    }
}

/// The first client keeps its source port as the SNAT port. Others with the same source port get other ones.
#[test]
fn clients_with_the_same_source_port_get_different_snat_ports() {
    let mut services = services(false);
    let frontend = (node_ip(1, false), FIRST_PORT + 2);
    let clients: Vec<_> = (0..200_u8).map(|n| (ip(&format!("203.0.113.{n}")), 40_000)).collect();
    let mut ports = BTreeSet::new();
    for (n, from) in clients.iter().enumerate() {
        let port = snat_port(&mut services, &L4Protocol::Tcp.packet(*from, frontend), 2);
        assert_eq!(port == from.1, n == 0, "{from:?} has {port}");
        assert!(ports.insert(port), "{from:?} got port {port}, which another client has");
        let case = case(
            "next packet of the flow",
            from_router(&L4Protocol::Tcp.packet(*from, frontend)),
            Expect::Pass,
        );
        let sent = golden_xdp::run_until_redirected(&mut services.node, &case, false);
        assert!(sent.ends_with(&L4Protocol::Tcp.packet((frontend.0, port), frontend).bytes()), "{from:?}");
    }
}

/// Ports below 1024 are privileged, so SNAT does not use them either.
#[test]
fn snat_keeps_a_low_port_low() {
    let mut services = services(false);
    let frontend = (node_ip(1, false), FIRST_PORT + 2);
    for low_port in [1, 1023] {
        let request = L4Protocol::Udp.packet((client(false).0, low_port), frontend);
        let port = snat_port(&mut services, &request, 2);
        assert_eq!([port, snat_port(&mut services, &request, 2)], [low_port; 2]);
        let other = L4Protocol::Udp.packet((ip("203.0.113.77"), low_port), frontend);
        let port = snat_port(&mut services, &other, 2);
        assert!(port != low_port && (600..1024).contains(&port), "{port}");
    }
}

/// Flows at one node never share a SNAT port, and each flow keeps its port.
#[test]
fn every_flow_has_its_own_snat_port() {
    let mut services = services(false);
    let frontend = (node_ip(1, false), FIRST_PORT + 2);
    let clients = || (0..500_u16).map(|n| (ip("203.0.113.9"), 40_000 + n));
    let mut ports =
        |from: (IpAddr, u16)| snat_port(&mut services, &L4Protocol::Udp.packet(from, frontend), 2);
    let first: Vec<_> = clients().map(&mut ports).collect();
    let again: Vec<_> = clients().map(&mut ports).collect();
    assert_eq!(first, again);
    let distinct: BTreeSet<_> = first.iter().collect();
    assert_eq!(distinct.len(), first.len());
}
