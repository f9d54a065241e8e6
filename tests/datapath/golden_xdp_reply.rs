//! Golden packets for the reply direction in XDP. For clients behind SNAT, `xdp_underlay` decapsulates the replies of
//! remote backends, reverses the SNAT and sends them to the client. It passes all other packets to tc unchanged.

use std::net::IpAddr;

use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::TunnelStage;
use overlay_core::datapath::reconcile::tables::Program;

use crate::frames::{IpPacket, frame, udp, vxlan};
use crate::golden_mesh::{L4Protocol, PROTOCOLS, case, client, from_router, node_ip};
use crate::golden_snat::{FIRST_PORT, VNI, from_peer, services, snat_port, to_gateway};
use crate::golden_tunnel::set_stage;
use crate::golden_xdp::{DEVICE_MAC, NEXT_HOP_MAC, send_through_guard};
use crate::lab::DATA_PORT;
use crate::netns::eventually;
use crate::node::{Case, Expect, MARK, PASS, REDIRECT, TestNode, mac, vtep};
use crate::services::TestServices;
use crate::truncation;

/// A client's flow at the ingress node.
struct SnatFlow {
    protocol: L4Protocol,
    client: (IpAddr, u16),
    /// The node's address and published port.
    frontend: (IpAddr, u16),
    /// The address and port that replace the client's.
    snat_source: (IpAddr, u16),
}

/// Starts a flow of the client to the service whose backend is on VTEP 2.
fn start_flow(services: &mut TestServices, protocol: L4Protocol, client: (IpAddr, u16)) -> SnatFlow {
    let address = (node_ip(1, client.0.is_ipv6()), FIRST_PORT + 2);
    let port = snat_port(services, &protocol.packet(client, address), 2);
    SnatFlow { protocol, client, frontend: address, snat_source: (address.0, port) }
}

impl SnatFlow {
    /// The reply that the backend's node sends.
    fn reply(&self) -> IpPacket {
        self.protocol.packet(self.frontend, self.snat_source)
    }

    /// The reply as it goes to the client. The node acts as a router, so the TTL is one lower.
    fn to_client(&self) -> Vec<u8> {
        frame(
            DEVICE_MAC,
            NEXT_HOP_MAC,
            &self.protocol.packet(self.frontend, self.client).with(|ip| ip.ttl -= 1),
        )
    }

    /// The reply as it arrives from the backend's node, in VXLAN.
    fn sent_by_backend(&self, underlay6: bool) -> Vec<u8> {
        from_peer(2, VNI, &to_gateway(2, &self.reply()), underlay6)
    }

    /// Sends a reply to the client through the guard, which learns the next hop from it.
    fn teach_next_hop(&self, node: &mut TestNode, mark: u32) {
        send_through_guard(node, self.to_client(), mark);
    }
}

fn run_xdp(node: &mut TestNode, packet: &[u8]) -> (i32, Vec<u8>) {
    let case = Case::new("reply", "under0", Vec::new(), Expect::Pass);
    let output = node.run_without_counters(Program::XdpUnderlay, &case, packet);
    (output.verdict, output.packet)
}

/// Runs the XDP program until it redirects the packet, which needs a learned next hop. Returns the redirected packet.
fn run_until_redirected(node: &mut TestNode, flow: &SnatFlow, packet: &[u8]) -> Vec<u8> {
    let mut output = Vec::new();
    eventually("XDP redirects the reply", || {
        flow.teach_next_hop(node, MARK);
        let (verdict, packet) = run_xdp(node, packet);
        output = packet;
        verdict == REDIRECT
    });
    output
}

fn assert_passes(node: &mut TestNode, name: &str, packet: &[u8]) {
    let (verdict, after) = run_xdp(node, packet);
    assert_eq!((verdict, &after[..]), (PASS, packet), "{name}");
}

#[test]
fn replies_go_to_their_clients() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        for (protocol, v6) in PROTOCOLS {
            let flow = start_flow(&mut services, protocol, client(v6));
            let (sent_by_backend, node) = (flow.sent_by_backend(underlay6), &mut services.node);
            assert_eq!(run_until_redirected(node, &flow, &sent_by_backend), flow.to_client());
            for length in 14..sent_by_backend.len() {
                assert_passes(node, &format!("truncated to {length} bytes"), &sent_by_backend[..length]);
            }
            // Ethernet padding follows the packet.
            let padded = run_until_redirected(node, &flow, &[&sent_by_backend[..], &[0; 9]].concat());
            assert_eq!(padded, [&flow.to_client()[..], &[0; 9]].concat());
            let mut sent = 0;
            for packet in truncation::shortened_frames(&sent_by_backend) {
                flow.teach_next_hop(node, MARK);
                let (verdict, after) = run_xdp(node, &packet);
                if verdict == REDIRECT {
                    assert_eq!(truncation::find_fault(&packet, &after), None, "{} bytes", packet.len());
                    sent += 1;
                } else {
                    assert_eq!((verdict, &after), (PASS, &packet), "{} bytes", packet.len());
                }
            }
            assert!(sent > 0, "no shortened reply was redirected");
        }
    }
}

#[test]
fn a_datagram_without_a_checksum_stays_without_one() {
    let mut services = services(false);
    let flow = start_flow(&mut services, L4Protocol::Udp, client(false));
    let without_checksum = |to: (IpAddr, u16), ttl| {
        let bytes = udp(flow.frontend.1, to.1, b"bare");
        IpPacket::new(flow.frontend.0, to.0, 17, &bytes).with(|ip| ip.ttl = ttl)
    };
    let sent_by_backend = from_peer(2, VNI, &to_gateway(2, &without_checksum(flow.snat_source, 64)), false);
    let output = run_until_redirected(&mut services.node, &flow, &sent_by_backend);
    assert_eq!(output, frame(DEVICE_MAC, NEXT_HOP_MAC, &without_checksum(flow.client, 63)));
}

/// A large packet fills several of the driver's buffers.
#[test]
fn replies_in_several_xdp_buffers_go_to_their_clients() {
    let mut services = services(false);
    let flow = start_flow(&mut services, L4Protocol::Udp, client(false));
    let large_reply = |to| IpPacket::datagram(flow.frontend, to, &[7; 8800]);
    let sent_by_backend = from_peer(2, VNI, &to_gateway(2, &large_reply(flow.snat_source)), false);
    let output = run_until_redirected(&mut services.node, &flow, &sent_by_backend);
    assert_eq!(output, frame(DEVICE_MAC, NEXT_HOP_MAC, &large_reply(flow.client).with(|ip| ip.ttl -= 1)));
}

/// tc either drops these packets or handles them in another way.
#[test]
fn packets_other_than_plain_replies_pass_to_tc() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        for (protocol, v6) in PROTOCOLS {
            let flow = start_flow(&mut services, protocol, client(v6));
            let reply = flow.reply();
            let inner = to_gateway(2, &reply);
            let sent_by_backend = |ip: &IpPacket| to_gateway(2, ip);
            let other_port = protocol.packet(flow.frontend, (flow.snat_source.0, flow.snat_source.1 ^ 1));
            let ttl_expired = reply.clone().with(|ip| ip.ttl = 1);
            let other_protocol = IpPacket::new(flow.frontend.0, flow.snat_source.0, 132, &[0; 20]);
            let outer =
                IpPacket::udp(vtep(2, underlay6), vtep(1, underlay6), DATA_PORT, &vxlan(8, VNI, &inner));
            let mut packets = vec![
                ("another port", from_peer(2, VNI, &sent_by_backend(&other_port), underlay6)),
                ("from another endpoint", from_peer(2, VNI, &to_gateway(3, &reply), underlay6)),
                (
                    "to another network's gateway",
                    from_peer(2, VNI, &frame(mac(2), gateway_mac(VNI + 1), &reply), underlay6),
                ),
                (
                    "in another network",
                    from_peer(2, VNI + 1, &frame(mac(2), gateway_mac(VNI + 1), &reply), underlay6),
                ),
                ("from another peer", from_peer(3, VNI, &inner, underlay6)),
                ("from an unknown VTEP", from_peer(9, VNI, &inner, underlay6)),
                ("with an expired TTL", from_peer(2, VNI, &sent_by_backend(&ttl_expired), underlay6)),
                ("neither TCP nor UDP", from_peer(2, VNI, &sent_by_backend(&other_protocol), underlay6)),
                ("marked as congested by the underlay", from_router(&outer.clone().with(|ip| ip.ecn = 3))),
                (
                    "to another VTEP",
                    from_router(&IpPacket { destination: vtep(7, underlay6), ..outer.clone() }),
                ),
                (
                    "without a VNI",
                    from_router(&IpPacket::udp(
                        vtep(2, underlay6),
                        vtep(1, underlay6),
                        DATA_PORT,
                        &vxlan(0, VNI, &inner),
                    )),
                ),
            ];
            if !v6 {
                let with_options = reply.clone().with(|ip| ip.options = vec![1; 4]);
                packets.push((
                    "with IPv4 options",
                    from_peer(2, VNI, &sent_by_backend(&with_options), underlay6),
                ));
                let fragment = reply.clone().with(|ip| (ip.more_fragments, ip.dont_fragment) = (true, false));
                packets.push(("fragment", from_peer(2, VNI, &sent_by_backend(&fragment), underlay6)));
            }
            if !underlay6 {
                packets.push((
                    "outer IPv4 options",
                    from_router(&outer.clone().with(|ip| ip.options = vec![1; 4])),
                ));
                let outer_fragment = outer.with(|ip| (ip.more_fragments, ip.dont_fragment) = (true, false));
                packets.push(("outer fragment", from_router(&outer_fragment)));
            }
            // The next hop is known, so only the packets themselves are a reason to pass them.
            run_until_redirected(&mut services.node, &flow, &flow.sent_by_backend(underlay6));
            flow.teach_next_hop(&mut services.node, MARK);
            for (name, packet) in packets {
                assert_passes(&mut services.node, name, &packet);
            }
        }
    }
}

#[test]
fn replies_to_processes_of_the_host_pass_to_tc() {
    let mut services = services(false);
    let flow = start_flow(&mut services, L4Protocol::Udp, client(false));
    let sent_by_backend = flow.sent_by_backend(false);
    services.add_host_address(flow.client.0);
    assert_passes(&mut services.node, "to the host itself", &sent_by_backend);
    let to_host = frame([0; 6], [0; 6], &flow.protocol.packet(flow.frontend, flow.client));
    let reply = case("handled by tc", sent_by_backend, Expect::Redirect(to_host, 0));
    services.node.check(Program::TcUnderlay, &[reply]);
}

/// Otherwise, a backend could send VXLAN packets as a VTEP to any address that seems to be a client's.
#[test]
fn replies_to_the_data_port_are_dropped() {
    let mut services = services(false);
    let flow = start_flow(&mut services, L4Protocol::Udp, (client(false).0, DATA_PORT));
    let sent_by_backend = flow.sent_by_backend(false);
    // Another client has the same next hop, so the next hop is known.
    let other = start_flow(&mut services, L4Protocol::Udp, client(false));
    run_until_redirected(&mut services.node, &other, &other.sent_by_backend(false));
    assert_passes(&mut services.node, "to the data port", &sent_by_backend);
    let dropped = case("handled by tc", sent_by_backend, Expect::Drop(DropReason::ForeignSender));
    services.node.check(Program::TcUnderlay, &[dropped]);
}

#[test]
fn next_hops_to_clients_are_learned_only_from_the_data_paths_packets_between_the_same_addresses() {
    let mut services = services(false);
    let flow = start_flow(&mut services, L4Protocol::Tcp, client(false));
    let (sent_by_backend, node) = (flow.sent_by_backend(false), &mut services.node);
    assert_passes(node, "no next hop is known yet", &sent_by_backend);
    flow.teach_next_hop(node, 0);
    flow.teach_next_hop(node, MARK + 1);
    assert_passes(node, "the packets had another mark", &sent_by_backend);
    let other_addresses = [(flow.frontend.0, node_ip(3, false)), (node_ip(3, false), flow.client.0)];
    for (from, to) in other_addresses {
        send_through_guard(
            node,
            frame(
                DEVICE_MAC,
                NEXT_HOP_MAC,
                &flow.protocol.packet((from, flow.frontend.1), (to, flow.client.1)),
            ),
            MARK,
        );
    }
    assert_passes(node, "the packets had another source or destination", &sent_by_backend);
    flow.teach_next_hop(node, MARK);
    assert_eq!(run_xdp(node, &sent_by_backend), (REDIRECT, flow.to_client()));
}

#[test]
fn no_reply_in_clear_is_taken_in_an_encrypted_cluster() {
    let mut services = services(false);
    let (protocol, v6) = PROTOCOLS[0];
    let flow = start_flow(&mut services, protocol, client(v6));
    let (in_clear, node) = (flow.sent_by_backend(false), &mut services.node);
    run_until_redirected(node, &flow, &in_clear);
    set_stage(node, TunnelStage::Exclusive);
    flow.teach_next_hop(node, MARK);
    assert_passes(node, "a reply in clear", &in_clear);
}
