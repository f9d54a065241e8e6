//! A client that asks two nodes for one service from the same port. Several clients behind one gateway look like that,
//! too.

use std::collections::BTreeSet;

use overlay_abi::{gateway_mac, ingress_mac};
use overlay_core::datapath::reconcile::tables::Program;

use super::{
    FIRST_PORT, L4Protocol, PROTOCOLS, TARGET_PORT, VNI, case, client, expect_delivery, from_ingress_node,
    from_router, node_ip, services,
};
use crate::frames::{IpPacket, frame, vxlan};
use crate::lab::{DATA_PORT, address};
use crate::netns::FLOWS;
use crate::node::{Case, Expect, MARK, TestNode, mac, vtep};

/// The nodes that the client asks.
const NODES: [u8; 2] = [2, 3];

fn port_seen_by_backend(node: &mut TestNode, request: Vec<u8>, v6: bool) -> u16 {
    let case = case("request", request, Expect::Pass);
    let delivered = node.run(Program::TcUnderlay, &case, &case.packet).packet;
    let port_at = if v6 { 54 } else { 34 };
    u16::from_be_bytes([delivered[port_at], delivered[port_at + 1]])
}

#[test]
fn the_backend_can_tell_the_connections_apart() {
    for (protocol, v6) in PROTOCOLS {
        let mut services = services(false);
        let (client, backend) = (client(v6), (address(0, v6), TARGET_PORT));
        let asked = NODES.map(|node| (node_ip(node, v6), FIRST_PORT));
        let requests =
            [0, 1].map(|n| from_ingress_node(0, &protocol.packet(client, asked[n]), NODES[n], false));
        let ports = requests.clone().map(|request| port_seen_by_backend(&mut services.node, request, v6));
        assert_eq!(ports[0], client.1);
        assert_ne!(ports[1], client.1);
        for n in [0, 1, 0] {
            let seen = (client.0, ports[n]);
            let delivery = expect_delivery(0, &protocol.packet(seen, backend));
            services.node.check(Program::TcUnderlay, &[case("request", requests[n].clone(), delivery)]);
            let from_backend = |packet| frame(mac(0), gateway_mac(VNI), &packet);
            let to_client = from_backend(protocol.packet(asked[n], client).with(|ip| ip.ttl -= 1));
            let reply = from_backend(protocol.packet(backend, seen));
            let reply = Case::new("reply", "ep0", reply, Expect::Redirect(to_client, MARK));
            services.node.check(Program::TcEndpoint, &[reply]);
        }
        // The later connection keeps its port when the earlier one has ended.
        if matches!(protocol, L4Protocol::Tcp) {
            let end = IpPacket::segment(client, asked[0], b"", |header| header.rst = true);
            let case = case("reset", from_ingress_node(0, &end, NODES[0], false), Expect::Pass);
            services.node.run(Program::TcUnderlay, &case, &case.packet);
        }
        let delivery = expect_delivery(0, &protocol.packet((client.0, ports[1]), backend));
        services.node.check(Program::TcUnderlay, &[case("request", requests[1].clone(), delivery)]);
    }
}

/// Windows and many gateways take one port after the other. Two connections from one port have three flows.
#[test]
fn a_client_with_consecutive_ports_gets_a_port_for_each_connection() {
    let mut services = services(false);
    let mut seen = BTreeSet::new();
    for node in NODES {
        for port in (50_000..).take(FLOWS as usize / 3) {
            let packet = L4Protocol::Udp.packet((client(false).0, port), (node_ip(node, false), FIRST_PORT));
            let request = from_ingress_node(0, &packet, node, false);
            let got = port_seen_by_backend(&mut services.node, request, false);
            assert!(got >= 1 << 15 && seen.insert(got), "port {port} through node {node} became {got}");
        }
    }
}

/// Behind routers that translate addresses, nodes may have the same private address. The earlier connection came through another
/// node, and its replies returned there.
#[test]
fn replies_do_not_take_the_way_of_an_earlier_connection() {
    for v6 in [false, true] {
        let mut services = services(false);
        let (client, backend) = (client(v6), (address(0, v6), TARGET_PORT));
        let asked = (node_ip(1, v6), FIRST_PORT);
        let reply = IpPacket::segment(backend, client, b"", |header| header.ack = true);
        let reply = frame(mac(0), gateway_mac(VNI), &reply);
        let to_client = IpPacket::segment(asked, client, b"", |header| header.ack = true);
        let to_client = frame(mac(0), gateway_mac(VNI), &to_client.with(|ip| ip.ttl -= 1));

        let segment = |syn: bool| {
            IpPacket::segment(client, asked, b"", |header| (header.syn, header.fin) = (syn, !syn))
        };
        for syn in [true, false] {
            let inner = frame(ingress_mac(VNI), mac(0), &segment(syn));
            let outer = IpPacket::udp(vtep(2, false), vtep(1, false), DATA_PORT, &vxlan(8, VNI, &inner));
            let case = case("through another node", from_router(&outer), Expect::Pass);
            services.node.run(Program::TcUnderlay, &case, &case.packet);
        }
        let case = Case::new("reply", "ep0", reply.clone(), Expect::Pass);
        let through_node = services.node.run(Program::TcEndpoint, &case, &case.packet);
        assert!(through_node.packet.len() > to_client.len(), "the reply does not return through the node");

        let case = super::case("asked directly", from_router(&segment(true)), Expect::Pass);
        services.node.run(Program::TcUnderlay, &case, &case.packet);
        let reply = Case::new("reply", "ep0", reply, Expect::Redirect(to_client, MARK));
        services.node.check(Program::TcEndpoint, &[reply]);
    }
}
