//! Direct routing changes only the format between two nodes. So each packet runs in VXLAN and then directly, with the same result.

use overlay_abi::DropReason;
use overlay_core::datapath::reconcile::tables::{NodeEntry, Program, TableAction, VtepEntry};

use super::traffic::{ACK, FIN, LOCAL, Packet, REMOTE, SYN, Way, add_policies, services};
use crate::frames::{IpPacket, Mac, frame};
use crate::lab::{self, DATA_PORT, address};
use crate::netns::eventually;
use crate::node::{Case, DROP, Expect, MARK, PASS, REDIRECT, RunOutput, TestNode, vtep};

const OWN: Mac = [2, 0, 0, 0, 9, 1];
const PEER: Mac = [2, 0, 0, 0, 9, 2];
const ROUTER: Mac = [2, 0, 0, 0, 9, 254];
/// The length of VXLAN's headers over IPv4.
const OUTER: usize = 50;

/// Puts the peer on the node's link, and gives both the setting.
fn share_a_link(node: &mut TestNode) {
    node.netns.ip("link set under0 address 02:00:00:00:09:01");
    node.netns.ip(&format!("neighbour replace {} lladdr 02:00:00:00:09:02 dev under0", vtep(2, false)));
    let entry = node.data_path.observe().unwrap().node.unwrap();
    let peer = VtepEntry { mtu: 1450, vpn: None, may_route_directly: true };
    for action in [
        TableAction::PutNode(NodeEntry { direct_routing: true, ..entry }),
        TableAction::PutVtep(vtep(2, false), peer),
    ] {
        node.data_path.apply(&action).unwrap();
    }
}

fn probe(step: u16, v6: bool, vni: u32) -> IpPacket {
    let (from, to) = ((address(REMOTE, v6), 49_152 + step), (address(0, v6), DATA_PORT));
    IpPacket::segment(from, to, &[], |header| header.sequence_number = vni).with(|ip| ip.ttl = 255)
}

fn run(node: &mut TestNode, program: Program, packet: Vec<u8>) -> RunOutput {
    let case = Case::new("direct routing", "under0", packet, Expect::Pass);
    node.run(program, &case, &case.packet)
}

fn prove(node: &mut TestNode, v6: bool) {
    run(node, Program::TcUnderlay, frame(PEER, OWN, &probe(6, v6, lab::vni().get())));
}

fn with_macs(frame: &[u8], source: Mac, destination: Mac) -> Vec<u8> {
    [&destination, &source, &frame[12..]].concat()
}

#[test]
fn each_packet_has_the_same_result_as_in_vxlan() {
    for has_policies in [false, true] {
        let node = &mut services(false).node;
        if has_policies {
            add_policies(node);
        }
        let ways = [
            Way::Direct(LOCAL),
            Way::Direct(REMOTE),
            Way::Vip(REMOTE),
            Way::Reply(REMOTE),
            Way::Published(true),
            Way::PublishedReply,
        ];
        let kinds = [Some(SYN), Some(ACK), None, Some(ACK | FIN)];
        let packets = [false, true].into_iter().flat_map(|v6| {
            kinds.into_iter().flat_map(move |flags| ways.map(|way| Packet { v6, flags, ..Packet::new(way) }))
        });
        let entry = node.data_path.observe().unwrap().node.unwrap();
        for packet in packets {
            node.data_path.apply(&TableAction::PutNode(entry)).unwrap();
            let ((program, mut case), in_vxlan) = (packet.case(), packet.send(node).0);
            let mut expected = in_vxlan.packet.clone();
            match packet.way {
                _ if packet.flags.is_none() => {}
                Way::Direct(REMOTE) | Way::Vip(REMOTE) => expected = with_macs(&expected[OUTER..], OWN, PEER),
                Way::Reply(_) => case.packet = with_macs(&case.packet[OUTER..], PEER, OWN),
                _ => {}
            }
            share_a_link(node);
            // On a busy machine, the proof may expire before the packet runs.
            eventually(&format!("{packet:?} has the same result"), || {
                prove(node, packet.v6);
                let mut results = (0..8).map(|_| node.run_compared(program, &case).0);
                results.all(|output| (output.verdict, &output.packet) == (in_vxlan.verdict, &expected))
            });
        }
    }
}

#[test]
fn a_probe_is_answered_only_if_its_peer_has_sent_it_for_two_endpoints_of_one_network() {
    let (node, vni) = (&mut services(false).node, lab::vni().get());
    let valid = frame(PEER, OWN, &probe(0, false, vni));
    assert_eq!(run(node, Program::TcUnderlay, valid.clone()).verdict, PASS, "without the setting");
    share_a_link(node);
    let stranger = probe(0, false, vni).with(|ip| ip.source = address(9, false));
    for (invalid, verdict) in [
        (frame(ROUTER, OWN, &probe(0, false, vni)), DROP),
        (frame(PEER, OWN, &probe(0, false, vni + 1)), DROP),
        (frame(PEER, OWN, &stranger), DROP),
        (frame(PEER, OWN, &probe(0, false, vni).with(|ip| ip.ttl = 254)), PASS),
    ] {
        assert_eq!(run(node, Program::TcUnderlay, invalid).verdict, verdict);
    }
    let reply = with_macs(&Packet::new(Way::Reply(REMOTE)).case().1.packet[OUTER..], PEER, OWN);
    assert_eq!(run(node, Program::TcUnderlay, reply.clone()).verdict, PASS, "without a probe");

    let answer = run(node, Program::TcUnderlay, valid);
    assert_eq!(
        (answer.verdict, answer.mark, &answer.packet[..12]),
        (REDIRECT, !MARK, &[PEER, OWN].concat()[..])
    );
    assert_eq!(answer.packet[34..38], [49_153_u16.to_be_bytes(), DATA_PORT.to_be_bytes()].concat());
    assert_eq!(run(node, Program::TcUnderlay, with_macs(&reply, ROUTER, OWN)).verdict, PASS, "from a router");
    let request = Packet::new(Way::Direct(REMOTE));
    assert_eq!(request.send(node).0.packet.len(), request.case().1.packet.len() + OUTER, "before the proof");
}

#[test]
fn only_the_data_path_sends_probes_and_a_pairs_segments() {
    let node = &mut services(false).node;
    share_a_link(node);
    let request = Packet::new(Way::Direct(REMOTE));
    let segment = with_macs(&request.case().1.packet, OWN, PEER);
    assert_eq!(run(node, Program::TcGuard, segment.clone()).verdict, PASS, "without a route");
    for packet in [segment, frame(OWN, PEER, &probe(0, false, 1))] {
        eventually("the guard drops it", || {
            prove(node, false);
            run(node, Program::TcGuard, packet.clone()).dropped.contains_key(&DropReason::ForeignSender)
        });
    }
    let like_a_probe = Packet { ttl: 255, ..request };
    assert_eq!(like_a_probe.send(node).0.packet.len(), request.case().1.packet.len() + OUTER);
}

#[test]
fn a_proof_ends_by_itself() {
    let node = &mut services(false).node;
    share_a_link(node);
    let request = Packet::new(Way::Direct(REMOTE));
    let plain = request.case().1.packet.len();
    eventually("it is sent directly", || {
        prove(node, false);
        request.send(node).0.packet.len() == plain
    });
    eventually("it is back in VXLAN", || request.send(node).0.packet.len() == plain + OUTER);
}
