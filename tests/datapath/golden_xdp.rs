//! Golden packets for the routing mesh in XDP. `xdp_underlay` forwards clients' packets to remote backends, and passes
//! all other packets to tc unchanged. `tc_guard` learns the next hops from outgoing packets.

use std::net::IpAddr;

use overlay_abi::services::{Counter, state};
use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::TunnelStage;
use overlay_core::bans::{BanEntry, BanKey, Step};
use overlay_core::datapath::reconcile::tables::{NodeEntry, Program, ServiceAction, TableAction, VtepEntry};
use overlayd_kernel::clock;

use crate::frames::{self, IpPacket, Mac, frame, vxlan};
use crate::golden_mesh::{
    FIRST_PORT, L4Protocol, PORT_WITHOUT_BACKEND, PROTOCOLS, TARGET_PORT, UNPUBLISHED_PORT, VNI, case,
    client, from_router, node_ip, services,
};
use crate::golden_tunnel::set_stage;
use crate::lab::{DATA_PORT, ip};
use crate::netns::eventually;
use crate::node::{Case, DROP, Expect, MARK, PASS, REDIRECT, SENT_BACK, TestNode, mac, vtep};
use crate::services::{TestServices, backend_slot, service_slot};
use crate::truncation;

/// The MAC address of the underlay device.
pub(crate) const DEVICE_MAC: Mac = [2, 0xbb, 0, 0, 0, 1];
/// The MAC address of the next hop to VTEP 2.
pub(crate) const NEXT_HOP_MAC: Mac = [2, 0xbb, 0, 0, 0, 2];

/// The published port whose only backend is on VTEP 2.
const REMOTE_PORT: u16 = FIRST_PORT + 2;
const REMOTE_SERVICE: u8 = 3;

/// `inner` as the node sends it to VTEP 2.
pub(crate) fn encap_frame(inner: &[u8], ecn: u8, underlay6: bool, next_hop: Mac) -> Vec<u8> {
    let udp = frames::udp(0xc000, DATA_PORT, &vxlan(8, VNI, inner));
    let outer = IpPacket::new(vtep(1, underlay6), vtep(2, underlay6), 17, &udp);
    frame(DEVICE_MAC, next_hop, &outer.with(|ip| ip.ecn = ecn))
}

/// Sends a packet to VTEP 2 through the guard, which learns the next hop from it.
fn teach_next_hop(node: &mut TestNode, underlay6: bool, next_hop: Mac, mark: u32) {
    send_through_guard(node, encap_frame(&[0; 60], 0, underlay6, next_hop), mark);
}

/// Runs the guard on an outgoing packet with this mark.
pub(crate) fn send_through_guard(node: &mut TestNode, packet: Vec<u8>, mark: u32) {
    let case = case("outgoing", packet, Expect::Pass).mark(mark);
    node.run_without_counters(Program::TcGuard, &case, &case.packet);
}

/// Runs the XDP program until it redirects the packet, which needs a learned next hop. Returns the redirected packet.
pub(crate) fn run_until_redirected(node: &mut TestNode, case: &Case, underlay6: bool) -> Vec<u8> {
    let mut out = Vec::new();
    eventually(case.name, || {
        let output = node.run(Program::XdpUnderlay, case, &case.packet);
        teach_next_hop(node, underlay6, NEXT_HOP_MAC, MARK);
        out = output.packet;
        output.verdict == REDIRECT
    });
    out
}

/// Checks that XDP forwards the packet to VTEP 2. A truncated packet must pass to tc unchanged. If its headers state
/// the new length, it may be forwarded, and the result must be a valid packet.
fn check_forwarding(services: &mut TestServices, packet: &IpPacket, underlay6: bool) {
    let case = case("client packet", from_router(packet), Expect::Pass);
    let inner = frame(gateway_mac(VNI), mac(2), packet);
    let mut encapsulated = run_until_redirected(&mut services.node, &case, underlay6);
    let port = if underlay6 { 54 } else { 34 };
    assert!(encapsulated[port] >= 0xc0, "source port {:?}", &encapsulated[port..port + 2]);
    encapsulated[port..port + 2].copy_from_slice(&[0xc0, 0]);
    assert!(
        encapsulated == encap_frame(&inner, packet.ecn, underlay6, NEXT_HOP_MAC),
        "the program sends {encapsulated:02x?}"
    );
    for length in truncation::lengths(14, case.packet.len()) {
        let truncated = &case.packet[..length];
        let output = services.node.run_without_counters(Program::XdpUnderlay, &case, truncated);
        assert_eq!((output.verdict, &output.packet[..]), (PASS, truncated), "truncated to {length} bytes");
    }
    for packet in truncation::shortened_frames(&case.packet) {
        teach_next_hop(&mut services.node, underlay6, NEXT_HOP_MAC, MARK);
        let output = services.node.run_without_counters(Program::XdpUnderlay, &case, &packet);
        if output.verdict == REDIRECT {
            assert_eq!(truncation::find_fault(&packet, &output.packet), None, "{} bytes", packet.len());
        } else {
            assert_eq!((output.verdict, &output.packet), (PASS, &packet), "{} bytes", packet.len());
        }
    }
}

#[test]
fn client_packets_are_forwarded_to_peers() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        for (protocol, v6) in PROTOCOLS {
            for ecn in 0..4 {
                let packet =
                    protocol.packet(client(v6), (node_ip(1, v6), REMOTE_PORT)).with(|ip| ip.ecn = ecn);
                check_forwarding(&mut services, &packet, underlay6);
            }
        }
    }
}

#[test]
fn a_packet_without_headroom_passes_to_tc() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        let packet = L4Protocol::Udp.packet(client(false), (node_ip(1, false), REMOTE_PORT));
        let case = case("client packet", from_router(&packet), Expect::Pass);
        run_until_redirected(&mut services.node, &case, underlay6);
        assert_eq!(services.node.run_without_headroom(&case.packet), (PASS, case.packet.clone()));
    }
}

#[test]
fn physical_devices_get_packets_back_without_a_redirect() {
    let mut services = services(false);
    let node = &mut services.node;
    let entry = node.data_path.observe().unwrap().node.unwrap();
    node.data_path.apply(&TableAction::PutNode(NodeEntry { xdp_tx: true, ..entry })).unwrap();
    let packet = L4Protocol::Udp.packet(client(false), (node_ip(1, false), REMOTE_PORT));
    let case = case("client packet", from_router(&packet), Expect::Pass);
    eventually("the next hop is known", || {
        teach_next_hop(node, false, NEXT_HOP_MAC, MARK);
        node.run(Program::XdpUnderlay, &case, &case.packet).verdict == SENT_BACK
    });
}

#[test]
fn below_a_vlan_only_its_frames_are_served_and_all_keep_their_tags() {
    let node = &mut services(false).node;
    let entry = NodeEntry {
        xdp_tx: true,
        xdp_vlan: 7.try_into().ok(),
        ..node.data_path.observe().unwrap().node.unwrap()
    };
    node.data_path.apply(&TableAction::PutNode(entry)).unwrap();
    assert_eq!(node.data_path.observe().unwrap().node, Some(entry));
    let tagged = |frame: &[u8], id: u8| [&frame[..12], &[0x81, 0, 0xa0, id], &frame[12..]].concat();
    for (protocol, v6) in PROTOCOLS {
        let [packet, of_host] =
            [REMOTE_PORT, UNPUBLISHED_PORT].map(|port| protocol.packet(client(v6), (node_ip(1, v6), port)));
        let case = case("client packet", tagged(&from_router(&packet), 7), Expect::Pass);
        let expected =
            tagged(&encap_frame(&frame(gateway_mac(VNI), mac(2), &packet), 0, false, NEXT_HOP_MAC), 7);
        eventually("the packet is sent back with its tag", || {
            teach_next_hop(node, false, NEXT_HOP_MAC, MARK);
            let mut output = node.run(Program::XdpUnderlay, &case, &case.packet);
            output.packet[38..40].copy_from_slice(&[0xc0, 0]);
            output.verdict == SENT_BACK && output.packet == expected
        });
        for other in
            [from_router(&packet), tagged(&from_router(&packet), 8), tagged(&from_router(&of_host), 7)]
        {
            let output = node.run_without_counters(Program::XdpUnderlay, &case, &other);
            assert_eq!((output.verdict, output.packet), (PASS, other));
        }
    }
}

#[test]
fn flows_continue_at_a_node_that_has_not_seen_their_start() {
    let mut services = services(false);
    for flags in [0x02, 0x10, 0x18, 0x11, 0x04] {
        let packet = IpPacket::segment(client(false), (node_ip(1, false), REMOTE_PORT), b"", |header| {
            (header.syn, header.ack) = (flags & 2 != 0, flags & 16 != 0);
            (header.psh, header.fin, header.rst) = (flags & 8 != 0, flags & 1 != 0, flags & 4 != 0);
        });
        check_forwarding(&mut services, &packet, false);
    }
}

/// The smallest Ethernet frame has padding behind a small packet.
#[test]
fn ethernet_padding_is_not_counted_in_the_lengths() {
    for (underlay6, outer_length) in [(false, 50), (true, 70)] {
        let mut services = services(underlay6);
        let packet = L4Protocol::Udp.packet(client(false), (node_ip(1, false), REMOTE_PORT));
        let inner = frame(gateway_mac(VNI), mac(2), &packet);
        let padded = case("padded frame", [from_router(&packet), vec![0; 15]].concat(), Expect::Pass);
        let output = run_until_redirected(&mut services.node, &padded, underlay6);
        assert_eq!(output[outer_length..], [&inner[..], &[0; 15]].concat());
        let expected = encap_frame(&inner, 0, underlay6, NEXT_HOP_MAC);
        let udp = outer_length - 16;
        assert_eq!(
            (&output[14..udp], &output[udp + 2..outer_length]),
            (&expected[14..udp], &expected[udp + 2..outer_length])
        );
    }
}

/// A large packet fills several of the driver's buffers.
#[test]
fn packets_in_several_xdp_buffers_are_forwarded() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        let action = TableAction::PutVtep(
            vtep(2, underlay6),
            VtepEntry { mtu: 8930, vpn: None, may_route_directly: false },
        );
        services.node.data_path.apply(&action).unwrap();
        services.set_backend(3, 2);
        for v6 in [false, true] {
            let to = (node_ip(1, v6), REMOTE_PORT);
            check_forwarding(&mut services, &IpPacket::datagram(client(v6), to, &[7; 8800]), underlay6);
        }
    }
}

#[test]
fn packets_for_other_destinations_pass_to_tc() {
    let mut services = services(false);
    let mut packets = Vec::new();
    for (protocol, v6) in PROTOCOLS {
        for port in [FIRST_PORT, FIRST_PORT + 1, PORT_WITHOUT_BACKEND, UNPUBLISHED_PORT] {
            packets.push(protocol.packet(client(v6), (node_ip(1, v6), port)));
        }
        packets.push(protocol.packet(client(v6), (node_ip(3, v6), REMOTE_PORT)));
        packets.push(IpPacket::new(client(v6).0, node_ip(1, v6), 132, &[0; 20]));
    }
    let valid = L4Protocol::Udp.packet(client(false), (node_ip(1, false), REMOTE_PORT));
    packets.push(valid.clone().with(|ip| ip.options = vec![1; 4]));
    packets.push(valid.clone().with(|ip| (ip.more_fragments, ip.dont_fragment) = (true, false)));
    packets.push(valid.with(|ip| (ip.fragment_offset, ip.dont_fragment) = (9, false)));
    // One byte more than fits to the peer.
    packets.push(IpPacket::udp(client(false).0, node_ip(1, false), REMOTE_PORT, &[0; 1451 - 28]));
    let mut frames: Vec<_> = packets.iter().map(from_router).collect();
    frames.push(frames::arp(mac(8), 1, (mac(8), ip("198.51.100.9")), (mac(0), node_ip(1, false))));
    let cases = frames.into_iter().map(|frame| case("not for a remote backend", frame, Expect::Pass));
    let cases: Vec<_> = cases.collect();
    // The next hop is known, so only the packets themselves are a reason to pass them.
    run_until_redirected(&mut services.node, &request(), false);
    teach_next_hop(&mut services.node, false, NEXT_HOP_MAC, MARK);
    for case in cases {
        let output = services.node.run(Program::XdpUnderlay, &case, &case.packet);
        assert_eq!((output.verdict, output.packet), (PASS, case.packet), "{}", case.name);
    }
}

fn request() -> Case {
    let packet = L4Protocol::Udp.packet(client(false), (node_ip(1, false), REMOTE_PORT));
    case("request", from_router(&packet), Expect::Pass)
}

fn uses_next_hop(node: &mut TestNode, next_hop: Mac) -> bool {
    let (case, mut is_used) = (request(), false);
    eventually("a verdict", || {
        let output = node.run(Program::XdpUnderlay, &case, &case.packet);
        is_used = output.packet[..6] == next_hop;
        is_used || output.verdict == PASS
    });
    is_used
}

#[test]
fn next_hops_are_learned_only_from_the_data_paths_own_packets() {
    let mut node = services(false).node;
    assert!(!uses_next_hop(&mut node, NEXT_HOP_MAC), "no next hop is known yet");
    teach_next_hop(&mut node, false, NEXT_HOP_MAC, 0);
    teach_next_hop(&mut node, false, NEXT_HOP_MAC, MARK + 1);
    assert!(!uses_next_hop(&mut node, NEXT_HOP_MAC), "the packets had another mark");
    teach_next_hop(&mut node, false, NEXT_HOP_MAC, MARK);
    assert!(uses_next_hop(&mut node, NEXT_HOP_MAC));
}

#[test]
fn a_changed_next_hop_is_learned_and_an_old_one_expires() {
    let mut node = services(false).node;
    let other_mac = [2, 0xbb, 0, 0, 0, 3];
    for next_hop in [NEXT_HOP_MAC, other_mac] {
        let learns_next_hop = |node: &mut TestNode| {
            teach_next_hop(node, false, next_hop, MARK);
            uses_next_hop(node, next_hop)
        };
        uses_next_hop(&mut node, next_hop);
        eventually("the new next hop is used", || learns_next_hop(&mut node));
    }
    eventually("the next hop expires", || !uses_next_hop(&mut node, other_mac));
}

#[test]
fn forwarded_packets_are_counted_for_their_backend() {
    let mut services = services(false);
    run_until_redirected(&mut services.node, &request(), false);
    let counted = services.node.data_path.observer().counters([backend_slot(2)]).unwrap()[&backend_slot(2)];
    let bytes = request().packet.len() as u64 - 14;
    assert_eq!(counted, Counter { flows: 1, packets: 1, bytes });
}

#[test]
fn nothing_is_sent_to_a_known_next_hop_past_the_tunnel() {
    let mut services = services(false);
    let (protocol, v6) = PROTOCOLS[0];
    let packet = protocol.packet(client(v6), (node_ip(1, v6), REMOTE_PORT));
    let case = case("client packet", from_router(&packet), Expect::Pass);
    run_until_redirected(&mut services.node, &case, false);
    set_stage(&mut services.node, TunnelStage::Sending);
    teach_next_hop(&mut services.node, false, NEXT_HOP_MAC, MARK);
    let output = services.node.run(Program::XdpUnderlay, &case, &case.packet);
    assert_eq!((output.verdict, output.packet), (PASS, case.packet));
}

#[test]
fn banned_clients_are_dropped_and_counted_as_in_tc_until_the_ban_ends() {
    let mut services = services(false);
    let ban = |node: &mut TestNode, is_list, until| {
        let steps = [false, true].map(|v6| {
            Step::Put(BanKey { service: [0; 8], prefix: client(v6).0.into() }, BanEntry { id: 7, until })
        });
        node.data_path.write_bans(steps.iter().map(|step| (is_list, step))).unwrap();
        node.data_path.enforce_bans(true, |_| true).unwrap();
    };
    for is_list in [false, true] {
        ban(&mut services.node, is_list, u32::MAX);
        for (protocol, v6) in PROTOCOLS {
            let [own, routed] = [1, 3].map(|node| {
                let packet = protocol.packet(client(v6), (node_ip(node, v6), REMOTE_PORT));
                case("banned client", from_router(&packet), Expect::Pass)
            });
            for program in [Program::TcUnderlay, Program::XdpUnderlay] {
                let output = services.node.run(program, &own, &own.packet);
                assert_eq!((output.verdict, output.dropped), (DROP, [(DropReason::Banned, 1)].into()));
                services.node.check_case(program, &routed);
            }
        }
        ban(&mut services.node, is_list, 1);
        run_until_redirected(&mut services.node, &request(), false);
    }
}

/// The slots change when a node that was locked out serves again.
#[test]
fn a_banned_client_gets_no_verdict_of_the_slots_former_service() {
    let (mut services, successor, request) = (services(false), 99, request());
    let key = BanKey { service: [successor; 8], prefix: client(false).0.into() };
    let step = Step::Put(key, BanEntry { id: 7, until: u32::MAX });
    services.node.data_path.write_bans([(false, &step)].into_iter()).unwrap();
    services.node.data_path.enforce_bans(true, |_| true).unwrap();
    run_until_redirected(&mut services.node, &request, false);
    services.pass_slot(REMOTE_SERVICE, successor);
    let output = services.node.run(Program::XdpUnderlay, &request, &request.packet);
    assert_eq!((output.verdict, output.dropped), (DROP, [(DropReason::Banned, 1)].into()));
}

#[test]
fn excluded_clients_are_dropped_and_counted_as_in_tc() {
    let mut services = services(false);
    services.restricted = true;
    services.publish(REMOTE_SERVICE, &[2], REMOTE_PORT, TARGET_PORT);
    for (protocol, v6) in PROTOCOLS {
        let [own, routed] = [1, 3].map(|node| {
            let packet = protocol.packet(client(v6), (node_ip(node, v6), REMOTE_PORT));
            case("excluded client", from_router(&packet), Expect::Pass)
        });
        for program in [Program::TcUnderlay, Program::XdpUnderlay] {
            let output = services.node.run(program, &own, &own.packet);
            assert_eq!((output.verdict, output.dropped), (DROP, [(DropReason::NotAllowed, 1)].into()));
            services.node.check_case(program, &routed);
        }
    }
    let slot = service_slot(REMOTE_SERVICE);
    let drops = services.node.data_path.observer().service_drops().unwrap();
    assert_eq!(Vec::from_iter(drops), [((slot, DropReason::NotAllowed), 2 * PROTOCOLS.len() as u64)]);

    services.apply(&ServiceAction::PutClients(slot, "203.0.113.8/30".parse().unwrap()));
    run_until_redirected(&mut services.node, &request(), false);
}

/// A node with one established connection to endpoint 2, which new clients no longer get, and an ACK of that connection.
fn outdated_connection(v6: bool) -> (TestServices, Case) {
    let mut services = services(false);
    let ack = segment(v6, |header| (header.syn, header.ack) = (false, true));
    run_until_redirected(&mut services.node, &ack, false);
    services.publish(REMOTE_SERVICE, &[], REMOTE_PORT, TARGET_PORT);
    (services, ack)
}

fn segment(v6: bool, flags: fn(&mut etherparse::TcpHeader)) -> Case {
    let packet = IpPacket::segment(client(v6), (node_ip(1, v6), REMOTE_PORT), b"", flags);
    case("segment", from_router(&packet), Expect::Pass)
}

#[test]
fn a_ban_ends_a_busy_connection_at_its_next_packet() {
    let (TestServices { node, .. }, ack) = &mut outdated_connection(false);
    let ban = |node: &mut TestNode, client: IpAddr| {
        let step =
            Step::Put(BanKey { service: [0; 8], prefix: client.into() }, BanEntry { id: 7, until: u32::MAX });
        node.data_path.write_bans([(false, &step)].into_iter()).unwrap();
        node.data_path.enforce_bans(true, |_| true).unwrap();
    };
    ban(node, ip("203.0.113.99"));
    let judged = clock::since_boot().as_nanos() as u64;
    eventually("the flow is younger than the bans", || {
        run_until_redirected(node, ack, false);
        node.data_path.flows().unwrap()[0].1.seen > judged
    });
    ban(node, client(false).0);
    let seen = node.data_path.flows().unwrap()[0].1.seen;
    eventually("the flow would have been renewed", || {
        assert_eq!(node.run(Program::XdpUnderlay, ack, &ack.packet).verdict, DROP);
        clock::since_boot().as_nanos() as u64 > seen + 400_000_000
    });
    assert_eq!(node.data_path.flows().unwrap()[0].1.seen, seen);
}

#[test]
fn a_busy_connection_keeps_its_backend_and_its_flow_stays_current() {
    for v6 in [false, true] {
        let (mut services, ack) = outdated_connection(v6);
        let node = &mut services.node;
        let flow = |node: &TestNode| node.data_path.flows().unwrap()[0].1;
        node.set_times_of_flows(|seen| seen - 400_000_000);
        let before = flow(node).seen;
        node.run(Program::XdpUnderlay, &ack, &ack.packet);
        assert!(flow(node).seen > before);

        for (case, state) in [
            (segment(v6, |header| (header.syn, header.ack) = (true, false)), state::SYN),
            (ack, state::ESTABLISHED),
            (segment(v6, |header| (header.syn, header.ack, header.fin) = (false, true, true)), state::FIN),
        ] {
            run_until_redirected(node, &case, false);
            assert_eq!(flow(node).state, state);
        }
    }
}

#[test]
fn a_flow_that_has_expired_or_lost_its_backend_forwards_nothing() {
    let endings: [fn(&mut TestServices); 2] =
        [|services| services.node.age_flows(30 * 24 * 3600), |services| services.set_backend(1, 2)];
    for end in endings {
        let (mut services, ack) = outdated_connection(false);
        run_until_redirected(&mut services.node, &ack, false);
        end(&mut services);
        teach_next_hop(&mut services.node, false, NEXT_HOP_MAC, MARK);
        services.node.check_case(Program::XdpUnderlay, &ack);
    }
}
