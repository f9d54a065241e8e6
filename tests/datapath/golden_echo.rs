//! Golden packets for the echo on the data port, with which nodes check that VXLAN packets reach their peers. They
//! cover requests, replies, and senders that get no reply.

use aya::maps::{HashMap, MapData};
use overlay_abi::map::ECHOES;
use overlay_abi::{DropReason, Echoes, VtepKey, mark_to_route};
use overlay_core::datapath::reconcile::tables::Program;
use overlay_packet::Address;
use overlay_packet::echo::IN_CLEAR;

use crate::frames::{IpPacket, Mac, ethernet, frame, vxlan};
use crate::lab::DATA_PORT;
use crate::node::{Case, DROP, Expect, MARK, REDIRECT, TestNode, vtep};

const OUR_MAC: Mac = [2, 0xaa, 0, 0, 0, 1];
const PEER_MAC: Mac = [2, 0xaa, 0, 0, 0, 2];
const ZERO_MAC: Mac = [0; 6];

const REQUEST: u16 = 1;
const REPLY: u16 = 2;
const DIRECT_REQUEST: u16 = 3;
const DIRECT_REPLY: u16 = 4;

/// The id of a request that is no probe: its size and its time.
const ID: u64 = 120 << 48 | 78;
/// The id of a probe is only its time.
const PROBE_ID: u64 = 78;

/// An echo packet in VNI 0 with this id and this many bytes of padding. A reply contains the VTEP that sends it.
fn echo_payload(packet_type: u16, id: u64, padding: usize) -> Vec<u8> {
    echo_from(Address::NONE, packet_type, id, padding)
}

fn echo_from(Address(from): Address, packet_type: u16, id: u64, padding: usize) -> Vec<u8> {
    let body = [&packet_type.to_be_bytes()[..], &id.to_be_bytes(), &from, &vec![0; padding]].concat();
    vxlan(8, 0, &ethernet(ZERO_MAC, ZERO_MAC, 0x88b5, &body))
}

fn from_vtep(from: u8, v6: bool, payload: &[u8]) -> Vec<u8> {
    frame(PEER_MAC, OUR_MAC, &IpPacket::udp(vtep(from, v6), vtep(1, v6), DATA_PORT, payload))
}

fn case(name: &'static str, packet: Vec<u8>, expect: Expect) -> Case {
    Case::new(name, "under0", packet, expect)
}

fn key(from: u8, v6: bool) -> VtepKey {
    let address = match vtep(from, v6) {
        std::net::IpAddr::V4(address) => Address::v4(address.octets()),
        std::net::IpAddr::V6(address) => Address(address.octets()),
    };
    VtepKey { address }
}

#[test]
fn a_peers_request_gets_a_reply_of_the_same_size() {
    for v6 in [false, true] {
        let mut node = TestNode::new(v6);
        for padding in [0, 1300] {
            // The reply to a direct request comes from the other node's own address, as replies to clients do.
            for (request, reply, from) in [(REQUEST, REPLY, 1), (DIRECT_REQUEST, DIRECT_REPLY, 2)] {
                let reply = echo_from(key(1, v6).address, reply, 77, padding);
                let reply = IpPacket::udp(vtep(from, v6), vtep(2, v6), DATA_PORT, &reply).with(|ip| {
                    // VXLAN has no UDP checksum. The source port differs between requests, so the test ignores it.
                    ip.payload[6..8].copy_from_slice(&[0, 0]);
                    ip.payload[..2].copy_from_slice(&[0xc0, 0]);
                });
                let expect = Expect::Redirect(frame(ZERO_MAC, ZERO_MAC, &reply), MARK);
                let case = case("request", from_vtep(2, v6, &echo_payload(request, 77, padding)), expect);
                node.check(Program::TcUnderlay, &[case]);
            }
        }
    }
}

#[test]
fn a_reply_is_stored_only_for_peers_that_the_agent_probes() {
    for v6 in [false, true] {
        let mut node = TestNode::new(v6);
        let reply = case("reply", from_vtep(2, v6, &echo_payload(REPLY, ID, 0)), Expect::Pass);
        let direct = from_vtep(1, v6, &echo_from(key(2, v6).address, DIRECT_REPLY, ID, 0));
        let direct = case("direct reply", direct, Expect::Pass);
        let mut echoes = node.open_map(ECHOES);
        for (reply, expected) in [(reply, [ID, 0]), (direct, [0, ID])] {
            check_replies(&mut node, &mut echoes, &reply, key(2, v6), expected);
        }
    }
}

fn check_replies(
    node: &mut TestNode,
    replies: &mut HashMap<MapData, VtepKey, Echoes>,
    reply: &Case,
    peer: VtepKey,
    expected: [u64; 2],
) {
    for is_probed in [false, true] {
        if is_probed {
            replies.insert(peer, Echoes::default(), 0).unwrap();
        }
        let output = node.run(Program::TcUnderlay, reply, &reply.packet);
        assert!(
            output.verdict == DROP && output.dropped.is_empty(),
            "the program consumes a reply without counting a drop: {:?}",
            output.dropped
        );
        let stored = replies.get(&peer, 0).ok().map(|it| [it.answered, it.answered_directly]);
        assert_eq!(stored, is_probed.then_some(expected));
    }
    replies.remove(&peer).unwrap();
}

/// Encryption goes off only after a reply to a probe in clear, so no other reply may pass for one.
#[test]
fn replies_to_probes_in_clear_are_counted_apart() {
    for v6 in [false, true] {
        let mut node = TestNode::new(v6);
        let mut probes = node.open_map(ECHOES);
        let peer = key(2, v6);
        for (id, expected) in [(IN_CLEAR, (1, 0)), (PROBE_ID, (0, 1)), (ID, (0, 0))] {
            probes.insert(peer, Echoes::default(), 0).unwrap();
            let reply = case("reply", from_vtep(2, v6, &echo_payload(REPLY, id, 0)), Expect::Pass);
            node.run(Program::TcUnderlay, &reply, &reply.packet);
            let counted: Echoes = probes.get(&peer, 0).unwrap();
            assert_eq!((counted.replies_in_clear, counted.replies), expected, "the reply with the id {id}");
        }
    }
}

#[test]
fn unknown_vteps_get_no_reply_and_other_packet_types_are_dropped() {
    for v6 in [false, true] {
        let mut node = TestNode::new(v6);
        let request = case(
            "request from an unknown VTEP",
            from_vtep(7, v6, &echo_payload(REQUEST, 79, 0)),
            Expect::Pass,
        );
        let output = node.run(Program::TcUnderlay, &request, &request.packet);
        assert!(
            output.verdict == DROP && output.dropped.is_empty(),
            "{} {:?}",
            output.verdict,
            output.dropped
        );
        let unknown_type = from_vtep(2, v6, &echo_payload(5, 79, 0));
        node.check(
            Program::TcUnderlay,
            &[case("unknown packet type", unknown_type, Expect::Drop(DropReason::UnknownNetwork))],
        );
    }
}

#[test]
fn the_kernel_routes_the_agents_requests() {
    for v6 in [false, true] {
        let request = IpPacket::udp(vtep(1, v6), vtep(2, v6), DATA_PORT, &echo_payload(REQUEST, 80, 0));
        let packet = frame(ZERO_MAC, OUR_MAC, &request);
        let case = case("request", packet.clone(), Expect::Pass).mark(mark_to_route(MARK));
        let output = TestNode::new(v6).run(Program::TcGuard, &case, &packet);
        assert_eq!((output.verdict, output.mark, output.packet), (REDIRECT, MARK, packet));
    }
}

#[test]
fn a_starting_agent_forgets_the_replies_of_former_peers() {
    let node = TestNode::growing(false);
    let mut replies = node.open_map::<VtepKey, Echoes>(ECHOES);
    let keys = [2, 9].map(|number| VtepKey { address: vtep(number, false).into() });
    for key in keys {
        replies.insert(key, Echoes::default(), 0).unwrap();
    }
    node.bpffs.data_path();
    assert_eq!(keys.map(|key| replies.get(&key, 0).is_ok()), [true, false]);
}
