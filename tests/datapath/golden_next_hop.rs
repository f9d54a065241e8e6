//! Golden packets for the next hops of packets that tc programs send. If `tc_guard` has learned a next hop, the program
//! writes its MAC addresses itself. Otherwise, the kernel looks the next hop up.

use overlay_abi::{DropReason, gateway_mac};
use overlay_core::datapath::reconcile::tables::Program;

use crate::frames::{IpPacket, Mac, frame};
use crate::golden_mesh::{
    FIRST_PORT, PROTOCOLS, TARGET_PORT, VNI, case, client, from_router, node_ip, services,
};
use crate::golden_xdp::{DEVICE_MAC, NEXT_HOP_MAC, encap_frame, send_through_guard};
use crate::lab::address;
use crate::netns::eventually;
use crate::node::{Case, Expect, MARK, PASS, TestNode, mac};

/// The mark of a packet that already begins with its next hop's MAC addresses.
const MARK_WITH_NEXT_HOP: u32 = !MARK;

/// Sends `outgoing` through the guard and runs `case`, until the program uses the next hop that the guard has learned
/// from `outgoing`. Returns the packet that the program sends.
fn run_until_next_hop_is_used(
    node: &mut TestNode,
    program: Program,
    case: &Case,
    outgoing: &[u8],
) -> Vec<u8> {
    let mut packet = Vec::new();
    eventually(case.name, || {
        send_through_guard(node, outgoing.to_vec(), MARK);
        let output = node.run(program, case, &case.packet);
        packet = output.packet;
        output.mark == MARK_WITH_NEXT_HOP
    });
    packet
}

/// Replaces the outer UDP source port, which may be any.
fn with_fixed_source_port(mut packet: Vec<u8>, underlay6: bool) -> Vec<u8> {
    let port = if underlay6 { 54 } else { 34 };
    packet[port..port + 2].copy_from_slice(&[0xc0, 0]);
    packet
}

#[test]
fn packets_to_a_peer_use_the_learned_next_hop() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        let outgoing = encap_frame(&[0; 60], 0, underlay6, NEXT_HOP_MAC);
        for (protocol, v6) in PROTOCOLS {
            let request = protocol.packet(client(v6), (node_ip(1, v6), FIRST_PORT + 2)).with(|ip| ip.ecn = 2);
            let from_client = case("client packet", from_router(&request), Expect::Pass);
            let inner = frame(mac(0), mac(2), &protocol.packet((address(0, v6), 5), (address(2, v6), 6)));
            let from_endpoint = Case::new("endpoint's packet", "ep0", inner.clone(), Expect::Pass);
            for (program, case, expected_inner, ecn) in [
                (Program::TcUnderlay, from_client, frame(gateway_mac(VNI), mac(2), &request), 2),
                (Program::TcEndpoint, from_endpoint, inner, 0),
            ] {
                let got = run_until_next_hop_is_used(&mut services.node, program, &case, &outgoing);
                assert!(
                    with_fixed_source_port(got.clone(), underlay6)
                        == encap_frame(&expected_inner, ecn, underlay6, NEXT_HOP_MAC),
                    "{}: {got:02x?}",
                    case.name
                );
            }
        }
    }
}

#[test]
fn replies_to_a_client_use_the_learned_next_hop() {
    let mut services = services(false);
    for (protocol, v6) in PROTOCOLS {
        let frontend = (node_ip(1, v6), FIRST_PORT);
        let request = case("request", from_router(&protocol.packet(client(v6), frontend)), Expect::Pass);
        services.node.run(Program::TcUnderlay, &request, &request.packet);
        let reply =
            frame(mac(0), gateway_mac(VNI), &protocol.packet((address(0, v6), TARGET_PORT), client(v6)));
        let reply = Case::new("reply", "ep0", reply, Expect::Pass);
        let outgoing =
            frame(DEVICE_MAC, NEXT_HOP_MAC, &protocol.packet(frontend, client(v6)).with(|ip| ip.ttl -= 1));
        assert_eq!(
            run_until_next_hop_is_used(&mut services.node, Program::TcEndpoint, &reply, &outgoing),
            outgoing
        );
    }
}

#[test]
fn a_next_hop_is_renewed_regularly() {
    let mut node = services(false).node;
    let packet = frame(mac(0), mac(2), &IpPacket::udp(address(0, false), address(2, false), 6, b"x"));
    let case = Case::new("endpoint's packet", "ep0", packet, Expect::Pass);
    for next_hop in [NEXT_HOP_MAC, [2, 0xbb, 0, 0, 0, 3]] {
        let send = |node: &mut TestNode| node.run(Program::TcEndpoint, &case, &case.packet);
        run_until_next_hop_is_used(
            &mut node,
            Program::TcEndpoint,
            &case,
            &encap_frame(&[0; 60], 0, false, next_hop),
        );
        eventually("the new next hop is used", || {
            send_through_guard(&mut node, encap_frame(&[0; 60], 0, false, next_hop), MARK);
            send(&mut node).packet[..6] == next_hop
        });
        eventually("the next hop is looked up again", || send(&mut node).mark == MARK);
    }
}

#[test]
fn the_guard_learns_nothing_from_packets_that_used_a_learned_next_hop() {
    let mut node = services(false).node;
    let packet = frame(mac(0), mac(2), &IpPacket::udp(address(0, false), address(2, false), 6, b"x"));
    let case = Case::new("endpoint's packet", "ep0", packet, Expect::Pass);
    let other_mac: Mac = [2, 0xbb, 0, 0, 0, 3];
    run_until_next_hop_is_used(
        &mut node,
        Program::TcEndpoint,
        &case,
        &encap_frame(&[0; 60], 0, false, NEXT_HOP_MAC),
    );
    let with_next_hop =
        self::case("with a next hop", encap_frame(&[0; 60], 0, false, other_mac), Expect::Pass)
            .mark(MARK_WITH_NEXT_HOP);
    let output = node.run(Program::TcGuard, &with_next_hop, &with_next_hop.packet);
    assert_eq!((output.verdict, output.mark), (PASS, 0), "the guard clears the mark");
    let got = run_until_next_hop_is_used(
        &mut node,
        Program::TcEndpoint,
        &case,
        &encap_frame(&[0; 60], 0, false, NEXT_HOP_MAC),
    );
    assert_eq!(got[..6], NEXT_HOP_MAC);
}

#[test]
fn a_changed_route_ends_a_learned_next_hop_at_once() {
    let mut node = services(false).node;
    let packet = frame(mac(0), mac(2), &IpPacket::udp(address(0, false), address(2, false), 6, b"x"));
    let case = Case::new("endpoint's packet", "ep0", packet, Expect::Pass);
    let outgoing = encap_frame(&[0; 60], 0, false, NEXT_HOP_MAC);
    for _ in 0..2 {
        run_until_next_hop_is_used(&mut node, Program::TcEndpoint, &case, &outgoing);
        node.data_path.next_hops().unwrap().expire();
        assert_eq!(node.run(Program::TcEndpoint, &case, &case.packet).mark, MARK);
    }
}

#[test]
fn a_reply_that_the_routes_forbid_is_dropped() {
    let mut services = services(false);
    for (protocol, v6) in PROTOCOLS {
        let request = from_router(&protocol.packet(client(v6), (node_ip(1, v6), FIRST_PORT)));
        services.node.run(Program::TcUnderlay, &case("request", request.clone(), Expect::Pass), &request);
        let reply =
            frame(mac(0), gateway_mac(VNI), &protocol.packet((address(0, v6), TARGET_PORT), client(v6)));
        for kind in ["blackhole", "unreachable", "prohibit", "throw"] {
            services.node.netns.ip(&format!("route replace {kind} {}", client(v6).0));
            let case = Case::new(kind, "ep0", reply.clone(), Expect::Drop(DropReason::NoRoute));
            services.node.check_once(Program::TcEndpoint, &case);
        }
    }
}
