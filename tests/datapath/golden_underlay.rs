//! Golden packets for `tc_underlay`, `tc_overlay` and `tc_guard`. `tc_underlay` handles packets from the underlay,
//! `tc_overlay` those that the VXLAN device decapsulated, and `tc_guard` what leaves by the underlay device.

use overlay_abi::DropReason;
use overlay_core::datapath::reconcile::tables::{Program, TableAction, VtepEntry};

use crate::frames::{self, IpPacket, Mac, ethernet, frame, vxlan};
use crate::lab::{DATA_PORT, address, ip};
use crate::node::{Case, Expect, MARK, TestNode, mac, vtep};

const VNI: u32 = 100;
const OUR_MAC: Mac = [2, 0xaa, 0, 0, 0, 1];
const PEER_MAC: Mac = [2, 0xaa, 0, 0, 0, 2];

/// A packet from endpoint 2, which is on VTEP 2, to endpoint 0 on this node.
fn inner_packet(v6: bool) -> IpPacket {
    IpPacket::udp(address(2, v6), address(0, v6), 53, &[0x5a; 60])
}

fn outer_packet(underlay6: bool, payload: &[u8]) -> IpPacket {
    IpPacket::udp(vtep(2, underlay6), vtep(1, underlay6), DATA_PORT, payload)
}

fn from_peer(packet: &IpPacket) -> Vec<u8> {
    frame(PEER_MAC, OUR_MAC, packet)
}

fn case(name: &'static str, packet: Vec<u8>, expect: Expect) -> Case {
    Case::new(name, "under0", packet, expect)
}

#[test]
fn vxlan_from_a_peer_is_decapsulated_and_delivered() {
    for underlay6 in [false, true] {
        let mut cases = Vec::new();
        for v6 in [false, true] {
            // RFC 6040, figure 4: outer CE changes inner ECT to CE. Otherwise, the inner field stays the same.
            for (outer_ecn, inner_ecn, result) in
                [(0, 0, 0), (1, 2, 2), (2, 2, 2), (3, 1, 3), (3, 2, 3), (3, 3, 3), (0, 3, 3)]
            {
                let frame_with_ecn = |ecn| frame(mac(2), mac(0), &inner_packet(v6).with(|ip| ip.ecn = ecn));
                let packet = outer_packet(underlay6, &vxlan(8, VNI, &frame_with_ecn(inner_ecn)))
                    .with(|ip| ip.ecn = outer_ecn);
                cases.push(
                    case("VXLAN packet", from_peer(&packet), Expect::Redirect(frame_with_ecn(result), 0))
                        .mark(0x77),
                );
            }
            let not_ect = outer_packet(underlay6, &vxlan(8, VNI, &frame(mac(2), mac(0), &inner_packet(v6))))
                .with(|ip| ip.ecn = 3);
            cases.push(case(
                "congestion mark on a packet that is not ECT",
                from_peer(&not_ect),
                Expect::Drop(DropReason::CongestionUnmarked),
            ));
        }
        TestNode::new(underlay6).check(Program::TcUnderlay, &cases);
    }
}

#[test]
fn a_peers_forwarder_may_use_any_source_ip() {
    for underlay6 in [false, true] {
        let mut cases = Vec::new();
        for (v6, source) in [(false, "198.51.100.9"), (true, "2001:db8:9::9"), (false, "10.1.0.4")] {
            let inner = frame(mac(5), mac(0), &IpPacket::udp(ip(source), address(0, v6), 53, b"x"));
            let from_vtep = |from| {
                from_peer(&IpPacket::udp(
                    vtep(from, underlay6),
                    vtep(1, underlay6),
                    DATA_PORT,
                    &vxlan(8, VNI, &inner),
                ))
            };
            cases.push(case("from the forwarder's node", from_vtep(2), Expect::Redirect(inner.clone(), 0)));
            cases.push(case("from another node", from_vtep(3), Expect::Drop(DropReason::NotOwner)));
        }
        TestNode::new(underlay6).check(Program::TcUnderlay, &cases);
    }
}

#[test]
fn invalid_vxlan_packets_are_dropped() {
    for underlay6 in [false, true] {
        let encap = |inner: &[u8]| from_peer(&outer_packet(underlay6, &vxlan(8, VNI, inner)));
        let valid = frame(mac(2), mac(0), &inner_packet(false));
        let from = |source: Mac, packet: &IpPacket| encap(&frame(source, mac(0), packet));
        let to = |destination: Mac| encap(&frame(mac(2), destination, &inner_packet(false)));
        let spoofed = |source| IpPacket::udp(ip(source), address(0, false), 53, b"x");
        let mut malformed = valid.clone();
        malformed[14] = 0x4f;
        malformed[16..18].copy_from_slice(&[0, 20]);
        let mut too_short = valid.clone();
        too_short[17] += 1;
        let unknown_vtep =
            IpPacket::udp(vtep(7, underlay6), vtep(1, underlay6), DATA_PORT, &vxlan(8, VNI, &valid));
        let wrong_vtep =
            IpPacket::udp(vtep(3, underlay6), vtep(1, underlay6), DATA_PORT, &vxlan(8, VNI, &valid));
        let drops = |name, packet, reason| case(name, packet, Expect::Drop(reason));
        let cases = [
            drops(
                "without the I flag",
                from_peer(&outer_packet(underlay6, &vxlan(0, VNI, &valid))),
                DropReason::NoVni,
            ),
            drops(
                "without a complete VXLAN header",
                from_peer(&outer_packet(underlay6, &[8, 0, 0])),
                DropReason::Truncated,
            ),
            drops(
                "without an inner frame",
                from_peer(&outer_packet(underlay6, &vxlan(8, VNI, &[]))),
                DropReason::Truncated,
            ),
            drops(
                "unknown network",
                from_peer(&outer_packet(underlay6, &vxlan(8, 101, &valid))),
                DropReason::UnknownNetwork,
            ),
            drops("unknown VTEP", from_peer(&unknown_vtep), DropReason::UnknownVtep),
            drops("from the endpoint of another peer", from_peer(&wrong_vtep), DropReason::NotOwner),
            drops(
                "from one of this node's endpoints",
                from(mac(1), &inner_packet(false)),
                DropReason::NotOwner,
            ),
            drops("from an unknown MAC address", from(mac(9), &inner_packet(false)), DropReason::NotOwner),
            drops(
                "with another endpoint's address",
                from(mac(2), &spoofed("10.1.0.5")),
                DropReason::SpoofedInner,
            ),
            drops("with an unknown address", from(mac(2), &spoofed("10.1.0.99")), DropReason::SpoofedInner),
            drops("with the gateway's address", from(mac(2), &spoofed("10.1.0.1")), DropReason::SpoofedInner),
            drops("to an unknown MAC address", to(mac(9)), DropReason::UnknownDestination),
            drops("to a peer's endpoint", to(mac(3)), DropReason::NotHere),
            drops("to the broadcast MAC address", to([0xff; 6]), DropReason::Multicast),
            drops("inner VLAN", encap(&ethernet(mac(2), mac(0), 0x8100, &[0; 40])), DropReason::Vlan),
            drops("inner ARP", encap(&ethernet(mac(2), mac(0), 0x0806, &[0; 28])), DropReason::NotIp),
            drops("inner header contradicts itself", encap(&malformed), DropReason::Malformed),
            drops("inner packet shorter than it says", encap(&too_short), DropReason::Truncated),
        ];
        TestNode::new(underlay6).check(Program::TcUnderlay, &cases);
    }
}

#[test]
fn other_packets_pass_tc_underlay_unchanged() {
    for underlay6 in [false, true] {
        let valid = outer_packet(underlay6, &vxlan(8, VNI, &frame(mac(2), mac(0), &inner_packet(false))));
        let mut other_port = valid.clone();
        other_port.payload[2..4].copy_from_slice(&53u16.to_be_bytes());
        let passes = |name, packet: Vec<u8>| case(name, packet, Expect::Pass).mark(5);
        let mut cases = vec![
            passes("another port", from_peer(&other_port)),
            passes("TCP", from_peer(&valid.clone().with(|ip| ip.protocol = 6))),
            passes(
                "to another VTEP",
                from_peer(&valid.clone().with(|ip| ip.destination = vtep(8, underlay6))),
            ),
            passes("merged by GRO", from_peer(&valid)).gso_size(40),
            passes("ARP", ethernet(PEER_MAC, [0xff; 6], 0x0806, &[0; 28])),
            passes(
                "with a VLAN tag",
                ethernet(PEER_MAC, OUR_MAC, 0x8100, &[&[0, 5, 8, 0][..], &valid.bytes()].concat()),
            ),
        ];
        if !underlay6 {
            let fragment = |more, offset| {
                from_peer(&valid.clone().with(|ip| {
                    ip.dont_fragment = false;
                    ip.more_fragments = more;
                    ip.fragment_offset = offset;
                }))
            };
            cases.push(passes("a first fragment", fragment(true, 0)));
            cases.push(passes("a last fragment", fragment(false, 10)));
            cases.push(passes(
                "with IPv4 options",
                from_peer(&valid.clone().with(|ip| ip.options = vec![1; 4])),
            ));
        }
        TestNode::new(underlay6).check(Program::TcUnderlay, &cases);
    }
    let packet =
        from_peer(&outer_packet(false, &vxlan(8, VNI, &frame(mac(2), mac(0), &inner_packet(false)))));
    TestNode::empty().check(Program::TcUnderlay, &[case("without a node entry", packet, Expect::Pass)]);
}

#[test]
fn tc_overlay_drops_packets_without_a_tunnel_key() {
    let packet = frame(mac(2), mac(0), &inner_packet(false));
    for underlay6 in [false, true] {
        let expect = Expect::Drop(DropReason::NoTunnelKey);
        TestNode::new(underlay6)
            .check(Program::TcOverlay, &[case("without a tunnel key", packet.clone(), expect)]);
    }
    let expect = Expect::Drop(DropReason::NoNode);
    TestNode::empty().check(Program::TcOverlay, &[case("without a node entry", packet, expect)]);
}

/// UDP to the data port behind these IPv6 extension headers. They are empty, except for the offset in a fragment
/// header.
fn behind_headers(extensions: &[u8], offset: u16) -> Vec<u8> {
    let mut payload = Vec::new();
    for next in extensions.iter().skip(1).chain(&[17]) {
        let [high, low] = (offset << 3).to_be_bytes();
        payload.extend([*next, 0, high, low, 0, 0, 0, 0]);
    }
    payload.extend(frames::udp(40000, DATA_PORT, b"forged"));
    frame(OUR_MAC, PEER_MAC, &IpPacket::new(vtep(1, true), vtep(2, true), extensions[0], &payload))
}

#[test]
fn tc_guard_lets_only_the_data_path_send_to_the_data_port() {
    let mut cases = vec![
        case(
            "behind every kind of extension header",
            behind_headers(&[0, 60, 43, 44, 60], 0),
            Expect::Drop(DropReason::ForeignSender),
        ),
        case(
            "behind six extension headers",
            behind_headers(&[60; 6], 0),
            Expect::Drop(DropReason::ForeignSender),
        ),
        case(
            "behind seven extension headers",
            behind_headers(&[60; 7], 0),
            Expect::Drop(DropReason::Unreadable),
        ),
        case("a later IPv6 fragment", behind_headers(&[44], 9), Expect::Pass),
        case("behind \"no next header\"", behind_headers(&[59], 0), Expect::Pass),
        case("ARP", ethernet(OUR_MAC, [0xff; 6], 0x0806, &[0; 28]), Expect::Pass),
    ];
    for v6 in [false, true] {
        let forged = IpPacket::udp(vtep(1, v6), vtep(2, v6), DATA_PORT, b"forged");
        let outgoing = |packet: &IpPacket| frame(OUR_MAC, PEER_MAC, packet);
        let to_other_port = IpPacket::udp(vtep(1, v6), vtep(2, v6), 53, b"query");
        let dropped = Expect::Drop(DropReason::ForeignSender);
        cases.extend([
            case("from a local process", outgoing(&forged), dropped.clone()),
            case("from a local process, with another mark", outgoing(&forged), dropped).mark(MARK + 1),
            case("from the data path", outgoing(&forged), Expect::Pass).mark(MARK),
            case("another port", outgoing(&to_other_port), Expect::Pass).mark(9),
            case("TCP to the data port", outgoing(&forged.clone().with(|ip| ip.protocol = 6)), Expect::Pass),
        ]);
    }
    let forged = IpPacket::udp(vtep(1, false), vtep(2, false), DATA_PORT, b"forged");
    let forged_with = |name, change: fn(&mut IpPacket), expect| {
        case(name, frame(OUR_MAC, PEER_MAC, &forged.clone().with(change)), expect)
    };
    cases.extend([
        forged_with(
            "with IPv4 options",
            |ip| ip.options = vec![1; 40],
            Expect::Drop(DropReason::ForeignSender),
        ),
        forged_with(
            "a first fragment",
            |ip| ip.more_fragments = true,
            Expect::Drop(DropReason::ForeignSender),
        ),
        forged_with("a later fragment", |ip| ip.fragment_offset = 9, Expect::Pass),
    ]);
    let to_other_host = IpPacket::udp(vtep(1, false), ip("203.0.113.1"), DATA_PORT, b"not VXLAN of ours");
    cases.push(case("to a host that is no peer", frame(OUR_MAC, PEER_MAC, &to_other_host), Expect::Pass));
    let mut node = TestNode::new(false);
    node.data_path
        .apply(&TableAction::PutVtep(
            vtep(2, true),
            VtepEntry { mtu: 1450, vpn: None, may_route_directly: false },
        ))
        .unwrap();
    node.check(Program::TcGuard, &cases);
    for (mark, mark_after) in [(MARK, 0), (9, 9)] {
        let case = case(
            "to another port",
            frame(OUR_MAC, PEER_MAC, &IpPacket::udp(vtep(1, false), vtep(2, false), 53, b"x")),
            Expect::Pass,
        )
        .mark(mark);
        assert_eq!(node.run(Program::TcGuard, &case, &case.packet).mark, mark_after, "{mark}");
    }
}
