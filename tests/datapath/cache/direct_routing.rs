//! Direct routing changes only the format between two nodes. So each packet runs in VXLAN and then directly, with the same result.

use etherparse::Ipv4Header;
use overlay_abi::DropReason;
use overlay_abi::direct_routing::{BUSY, hop_limit};
use overlay_core::datapath::direct_routing::Outcome;
use overlay_core::datapath::reconcile::tables::{NodeEntry, Program, TableAction, VtepEntry};

use super::traffic::{Packet, REMOTE, SYN, Way, add_policies, services};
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

/// The frame as it crosses the link.
fn on_link(frame: &[u8], source: Mac, destination: Mac) -> Vec<u8> {
    let mut frame = [&destination, &source, &frame[12..]].concat();
    match Ipv4Header::from_slice(&frame[14..]) {
        Ok((mut header, _)) => {
            header.time_to_live = hop_limit::ON_LINK;
            header.header_checksum = header.calc_header_checksum();
            frame[14..34].copy_from_slice(&header.to_bytes());
        }
        Err(_) => frame[21] = hop_limit::ON_LINK,
    }
    frame
}

/// A connection of the client, with its latest segment.
struct Stream(Packet);

impl Stream {
    fn new(packet: Packet) -> Self {
        Self(Packet { payload: 1300, ..packet })
    }

    fn next(&mut self) -> Packet {
        self.0.sequence += self.0.payload as u32;
        self.0
    }

    /// Sends until a segment takes the direct way. On a busy machine, a proof may expire before the next packet runs.
    fn make_direct(&mut self, node: &mut TestNode) {
        eventually(&format!("{:?} goes directly", self.0), || {
            prove(node, self.0.v6);
            (0..200).filter(|_| goes_directly(node, self.next())).count() > 100
        });
    }
}

fn send(node: &mut TestNode, packet: Packet) -> RunOutput {
    let (program, case) = packet.case();
    node.run_without_counters(program, &case, &case.packet)
}

fn goes_directly(node: &mut TestNode, packet: Packet) -> bool {
    send(node, packet).packet.len() == packet.case().1.packet.len()
}

fn is_barred(node: &TestNode) -> bool {
    node.data_path.observer().probe_results().unwrap().iter().any(|it| it.outcome == Outcome::Barred)
}

#[test]
fn each_segment_has_the_same_result_as_in_vxlan() {
    for (has_policies, v6) in [(false, false), (false, true), (true, false), (true, true)] {
        let node = &mut services(false).node;
        if has_policies {
            add_policies(node);
        }
        let without_setting = TableAction::PutNode(node.data_path.observe().unwrap().node.unwrap());
        for (way, client_port) in [(Way::Direct(REMOTE), 40_000), (Way::Vip(REMOTE), 40_001)] {
            let mut stream = Stream::new(Packet { v6, client_port, ..Packet::new(way) });
            let reply = Packet { way: Way::Reply(REMOTE), ..stream.0 };
            let (program, mut direct_reply) = reply.case();
            direct_reply.packet = on_link(&direct_reply.packet[OUTER..], PEER, OWN);
            eventually(&format!("{:?} has the same result", stream.0), || {
                share_a_link(node);
                stream.make_direct(node);
                let segment = stream.next();
                let sent = send(node, segment);
                let received = Vec::from_iter((0..8).map(|_| node.run_compared(program, &direct_reply).0));
                node.data_path.apply(&without_setting).unwrap();
                let (in_vxlan, from_vxlan) = (send(node, segment), send(node, reply));
                (sent.verdict, sent.packet) == (REDIRECT, on_link(&in_vxlan.packet[OUTER..], OWN, PEER))
                    && received.iter().all(|output| *output == from_vxlan)
            });
        }
    }
}

#[test]
fn only_the_new_data_of_a_busy_connection_goes_directly() {
    let node = &mut services(false).node;
    share_a_link(node);
    let mut stream = Stream::new(Packet::new(Way::Direct(REMOTE)));
    prove(node, false);
    assert!((0..BUSY / 1300).all(|_| !goes_directly(node, stream.next())));
    stream.make_direct(node);
    let latest = stream.0;
    for other in [
        Packet { payload: 0, ..stream.next() },
        Packet { flags: None, ..latest },
        Packet { ttl: 255, ..stream.next() },
        Packet { client_port: 40_001, ..latest },
        latest,
        Packet { flags: Some(SYN), payload: 0, ..latest },
        stream.next(),
    ] {
        assert!(!goes_directly(node, other), "{other:?}");
    }
}

#[test]
fn a_connection_that_repeats_all_its_data_keeps_its_pair_in_vxlan() {
    let node = &mut services(false).node;
    share_a_link(node);
    let request = Packet::new(Way::Direct(REMOTE));
    let [mut filtered, mut other] =
        [40_000, 40_001].map(|client_port| Stream::new(Packet { client_port, ..request }));
    other.make_direct(node);
    filtered.make_direct(node);
    assert!(!is_barred(node));
    eventually("the pair is barred", || {
        prove(node, false);
        let segment = filtered.next();
        send(node, segment);
        assert!(!goes_directly(node, segment));
        is_barred(node)
    });
    prove(node, false);
    assert!((0..200).all(|_| !goes_directly(node, other.next())));
}

/// Slow start ends so on any link with small buffers.
#[test]
fn a_connection_that_loses_a_part_of_one_window_stays_direct() {
    // A pause of this test looks like a timeout, and bars the pair.
    eventually("the pair is not barred", || {
        let node = &mut services(false).node;
        share_a_link(node);
        let mut stream = Stream::new(Packet::new(Way::Direct(REMOTE)));
        stream.make_direct(node);
        let window = Vec::from_iter((0..1000).map(|_| stream.next()));
        for segment in window.iter().chain(&window[800..]) {
            send(node, *segment);
        }
        !is_barred(node)
    });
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
    let reply = on_link(&Packet::new(Way::Reply(REMOTE)).case().1.packet[OUTER..], PEER, OWN);
    assert_eq!(run(node, Program::TcUnderlay, reply.clone()).verdict, PASS, "without a probe");

    let answer = run(node, Program::TcUnderlay, valid);
    assert_eq!(
        (answer.verdict, answer.mark, &answer.packet[..12]),
        (REDIRECT, !MARK, &[PEER, OWN].concat()[..])
    );
    assert_eq!(answer.packet[34..38], [49_153_u16.to_be_bytes(), DATA_PORT.to_be_bytes()].concat());
    assert_eq!(run(node, Program::TcUnderlay, on_link(&reply, ROUTER, OWN)).verdict, PASS, "from a router");
    let of_host = [&OWN, &PEER, &Packet::new(Way::Reply(REMOTE)).case().1.packet[OUTER + 12..]].concat();
    assert_eq!(
        run(node, Program::TcUnderlay, of_host).verdict,
        PASS,
        "the host's own, with the same addresses"
    );
    let mut stream = Stream::new(Packet::new(Way::Direct(REMOTE)));
    assert!((0..200).all(|_| !goes_directly(node, stream.next())), "before the proof");
}

#[test]
fn only_the_data_path_sends_probes_and_a_pairs_segments() {
    let node = &mut services(false).node;
    share_a_link(node);
    let request = Packet::new(Way::Direct(REMOTE));
    let segment = on_link(&request.case().1.packet, OWN, PEER);
    assert_eq!(run(node, Program::TcGuard, segment.clone()).verdict, PASS, "without a route");
    for packet in [segment, frame(OWN, PEER, &probe(0, false, 1))] {
        eventually("the guard drops it", || {
            prove(node, false);
            run(node, Program::TcGuard, packet.clone()).dropped.contains_key(&DropReason::ForeignSender)
        });
    }
    let of_host = request.case().1.packet;
    assert_eq!(run(node, Program::TcGuard, of_host).verdict, PASS, "the host's own, with the same addresses");
}

#[test]
fn a_proof_ends_by_itself() {
    let node = &mut services(false).node;
    share_a_link(node);
    let mut stream = Stream::new(Packet::new(Way::Direct(REMOTE)));
    stream.make_direct(node);
    eventually("it is back in VXLAN", || (0..200).all(|_| !goes_directly(node, stream.next())));
}
