//! Golden packets for the routing mesh in tc. At the ingress node, `tc_underlay` forwards clients' packets for
//! published ports to the backends. At the backend's node, it delivers what the ingress node forwarded, and
//! `tc_endpoint` sends the replies.

mod allowed_clients;
mod client_errors;
mod floating;
mod held_resets;
mod holds;
mod port_reuse;
mod same_port;

use std::net::IpAddr;

use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::Affinity;
use overlay_core::datapath::reconcile::tables::Program;

use crate::frames::{self, IpPacket, Mac, frame, vxlan};
use crate::golden_endpoint::expect_encap;
use crate::lab::{DATA_PORT, address, ip};
use crate::node::{Case, Expect, MARK, mac, vtep};
use crate::services::TestServices;

pub(crate) const VNI: u32 = 100;
pub(crate) const OUR_MAC: Mac = [2, 0xaa, 0, 0, 0, 1];
pub(crate) const ROUTER_MAC: Mac = [2, 0xaa, 0, 0, 0, 2];
/// The port on which backends serve.
pub(crate) const TARGET_PORT: u16 = 80;
/// The first published port. The service on port `FIRST_PORT + n` has endpoint `n` as its only backend.
pub(crate) const FIRST_PORT: u16 = 8000;
/// The published port of a service without a backend.
pub(crate) const PORT_WITHOUT_BACKEND: u16 = 8004;
pub(crate) const UNPUBLISHED_PORT: u16 = 8009;

#[derive(Clone, Copy)]
pub(crate) enum L4Protocol {
    Tcp,
    Udp,
}

/// Each protocol over IPv4 and over IPv6; `true` means IPv6.
pub(crate) const PROTOCOLS: [(L4Protocol, bool); 4] =
    [(L4Protocol::Tcp, false), (L4Protocol::Tcp, true), (L4Protocol::Udp, false), (L4Protocol::Udp, true)];

impl L4Protocol {
    pub(crate) fn packet(self, from: (IpAddr, u16), to: (IpAddr, u16)) -> IpPacket {
        match self {
            Self::Tcp => IpPacket::segment(from, to, b"a question", |header| header.ack = true),
            Self::Udp => IpPacket::datagram(from, to, b"odd"),
        }
    }

    fn rejection(self, packet: &IpPacket) -> IpPacket {
        match self {
            Self::Tcp => frames::tcp_reset(packet),
            Self::Udp => frames::port_unreachable(packet),
        }
    }
}

/// The address and port of an external client.
pub(crate) fn client(v6: bool) -> (IpAddr, u16) {
    (ip(if v6 { "2001:db8:f::9" } else { "203.0.113.9" }), 40_000)
}

/// The address of node `number` at which clients reach published ports. The node under test has number 1.
pub(crate) fn node_ip(number: u8, v6: bool) -> IpAddr {
    ip(&if v6 { format!("2001:db8:1::{number}") } else { format!("198.51.100.{number}") })
}

/// Node 1, with a service on each port.
pub(crate) fn services(underlay6: bool) -> TestServices {
    let mut services = TestServices::new(underlay6);
    for (service, endpoints) in [(1, &[0][..]), (2, &[1]), (3, &[2]), (4, &[3]), (5, &[])] {
        services.add_service(service, endpoints, Affinity::None);
        let port = FIRST_PORT + u16::from(service) - 1;
        services.publish(service, endpoints, port, TARGET_PORT);
    }
    for v6 in [false, true] {
        services.add_host_address(node_ip(1, v6));
    }
    services
}

/// A frame that a router sends to this node.
pub(crate) fn from_router(packet: &IpPacket) -> Vec<u8> {
    frame(ROUTER_MAC, OUR_MAC, packet)
}

/// A case for a packet that arrives on the underlay device.
pub(crate) fn case(name: &'static str, packet: Vec<u8>, expect: Expect) -> Case {
    Case::new(name, "under0", packet, expect)
}

/// A client's packet as the ingress node with VTEP `from` forwards it: in VXLAN, from the network's gateway to an
/// endpoint, but otherwise unchanged.
fn from_ingress_node(endpoint: usize, packet: &IpPacket, from: u8, underlay6: bool) -> Vec<u8> {
    from_router(&vxlan_packet(endpoint, packet, from, underlay6))
}

fn vxlan_packet(endpoint: usize, packet: &IpPacket, from: u8, underlay6: bool) -> IpPacket {
    let inner = frame(gateway_mac(VNI), mac(endpoint), packet);
    IpPacket::udp(vtep(from, underlay6), vtep(1, underlay6), DATA_PORT, &vxlan(8, VNI, &inner))
}

fn expect_delivery(endpoint: usize, packet: &IpPacket) -> Expect {
    Expect::Redirect(frame(gateway_mac(VNI), mac(endpoint), packet), 0)
}

/// The programs that handle clients' packets: `tc_underlay` those from other machines, `tc_client` those from the host's
/// own processes.
const INGRESS_PROGRAMS: [Program; 2] = [Program::TcUnderlay, Program::TcClient];

#[test]
fn client_packets_are_forwarded_to_backends() {
    for underlay6 in [false, true] {
        let mut cases = Vec::new();
        for (protocol, v6) in PROTOCOLS {
            let request = |port| protocol.packet(client(v6), (node_ip(1, v6), port));
            let inner = frame(gateway_mac(VNI), mac(2), &request(FIRST_PORT + 2));
            let to_remote = expect_encap(&inner, 0, underlay6);
            cases.push(case("to a remote backend", from_router(&request(FIRST_PORT + 2)), to_remote.clone()));
            cases.push(case("second packet of the flow", from_router(&request(FIRST_PORT + 2)), to_remote));
            let to_local = expect_delivery(1, &protocol.packet(client(v6), (address(1, v6), TARGET_PORT)));
            cases
                .push(case("to a local backend", from_router(&request(FIRST_PORT + 1)), to_local).mark(0x77));
        }
        INGRESS_PROGRAMS.into_iter().for_each(|program| services(underlay6).node.check(program, &cases));
    }
}

#[test]
fn packets_for_other_ports_hosts_and_protocols_pass() {
    let mut cases = Vec::new();
    for (protocol, v6) in PROTOCOLS {
        let other_port = protocol.packet(client(v6), (node_ip(1, v6), UNPUBLISHED_PORT));
        let other_host = protocol.packet(client(v6), (node_ip(3, v6), FIRST_PORT));
        let other_protocol = IpPacket::new(client(v6).0, node_ip(1, v6), 132, &[0; 20]);
        for packet in [other_port, other_host, other_protocol] {
            cases.push(case("not for a published port", from_router(&packet), Expect::Pass).mark(0x77));
        }
    }
    INGRESS_PROGRAMS.into_iter().for_each(|program| services(false).node.check(program, &cases));
}

#[test]
fn a_forwarded_packet_reaches_the_backend_and_the_reply_comes_from_the_published_address() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        for (protocol, v6) in PROTOCOLS {
            let frontend = (node_ip(2, v6), FIRST_PORT);
            let reply = |from| protocol.packet(from, client(v6));
            let from_backend = |packet: &IpPacket| frame(mac(0), gateway_mac(VNI), packet);
            let internal = Expect::Drop(DropReason::Internal);
            let backend = (address(0, v6), TARGET_PORT);
            let unsolicited = Case::new("unsolicited reply", "ep0", from_backend(&reply(backend)), internal);
            services.node.check(Program::TcEndpoint, &[unsolicited]);

            let request = protocol.packet(client(v6), frontend);
            let delivery = expect_delivery(0, &protocol.packet(client(v6), backend));
            let forwarded = case("request", from_ingress_node(0, &request, 2, underlay6), delivery);
            let ect_request = request.clone().with(|ip| ip.ecn = 2);
            let congested = from_router(&vxlan_packet(0, &ect_request, 2, underlay6).with(|ip| ip.ecn = 3));
            let ce_delivery = expect_delivery(0, &protocol.packet(client(v6), backend).with(|ip| ip.ecn = 3));
            let ce_delivery = case("marked as congested by the underlay", congested, ce_delivery);
            services.node.check(Program::TcUnderlay, &[forwarded.mark(0x77), ce_delivery]);

            // The node acts as a router, so the TTL is one lower.
            let to_client = from_backend(&reply(frontend).with(|ip| ip.ttl -= 1));
            let to_client = Expect::Redirect(to_client, MARK);
            services.node.check(
                Program::TcEndpoint,
                &[Case::new("reply", "ep0", from_backend(&reply(backend)), to_client)],
            );
        }
    }
}

#[test]
fn invalid_forwarded_packets_are_dropped() {
    for underlay6 in [false, true] {
        let mut cases = Vec::new();
        for (protocol, v6) in PROTOCOLS {
            let request = |port| protocol.packet(client(v6), (node_ip(2, v6), port));
            for (name, packet, reason) in [
                (
                    "from an unknown VTEP",
                    from_ingress_node(0, &request(FIRST_PORT), 9, underlay6),
                    DropReason::UnknownVtep,
                ),
                (
                    "port of another service",
                    from_ingress_node(0, &request(FIRST_PORT + 1), 2, underlay6),
                    DropReason::NotPublished,
                ),
                (
                    "unpublished port",
                    from_ingress_node(0, &request(UNPUBLISHED_PORT), 2, underlay6),
                    DropReason::NotPublished,
                ),
                (
                    "for a remote endpoint",
                    from_ingress_node(2, &request(FIRST_PORT + 2), 2, underlay6),
                    DropReason::NotHere,
                ),
                (
                    "for an unknown MAC address",
                    from_ingress_node(8, &request(FIRST_PORT), 2, underlay6),
                    DropReason::UnknownDestination,
                ),
            ] {
                cases.push(case(name, packet, Expect::Drop(reason)));
            }
            let echo = IpPacket::new(client(v6).0, node_ip(2, v6), if v6 { 58 } else { 1 }, &[8; 16]);
            let echo = from_ingress_node(0, &echo, 2, underlay6);
            cases.push(case("neither TCP nor UDP", echo, Expect::Drop(DropReason::NotPublished)));
        }
        services(underlay6).node.check(Program::TcUnderlay, &cases);
    }
}
