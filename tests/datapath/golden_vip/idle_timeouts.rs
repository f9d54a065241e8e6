//! Flows expire after their idle timeout, which the node's entry sets for each state of a flow.

use std::net::IpAddr;

use etherparse::TcpHeader;
use overlay_api::model::Affinity;
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::reconcile::tables::{NodeEntry, TableAction};

use super::{SERVICE_PORT, client, send};
use crate::frames::IpPacket;
use crate::node::mac;
use crate::services::{TestServices, vip};

const SERVICE: u8 = 1;
/// Timeouts in seconds. They differ from each other and from the defaults.
const TIMEOUTS: FlowTimeouts = FlowTimeouts {
    tcp_syn: 1_000,
    tcp_established: 2_000,
    tcp_fin: 3_000,
    tcp_rst: 4_000,
    udp: 5_000,
    udp_stream: 6_000,
};
/// More time than a run of this test takes, in seconds.
const SLACK: u32 = 500;

type SetFlags = fn(&mut TcpHeader);

const SYN: SetFlags = |header| header.syn = true;
const ACK: SetFlags = |header| header.ack = true;
const FIN: SetFlags = |header| (header.ack, header.fin) = (true, true);
const RST: SetFlags = |header| header.rst = true;

/// The packets that a flow had, and the idle timeout that follows from them, in seconds.
enum History {
    Segments(&'static [SetFlags], u32),
    Datagrams(usize, u32),
}

const CASES: [(&str, History); 7] = [
    ("SYN", History::Segments(&[SYN], TIMEOUTS.tcp_syn)),
    ("established", History::Segments(&[SYN, ACK], TIMEOUTS.tcp_established)),
    ("half-closed", History::Segments(&[SYN, ACK, FIN, ACK], TIMEOUTS.tcp_established)),
    ("FIN of a forgotten connection", History::Segments(&[FIN, ACK], TIMEOUTS.tcp_fin)),
    ("RST", History::Segments(&[SYN, ACK, RST], TIMEOUTS.tcp_rst)),
    ("one datagram", History::Datagrams(1, TIMEOUTS.udp)),
    ("two datagrams", History::Datagrams(2, TIMEOUTS.udp_stream)),
];

#[test]
fn a_flow_expires_after_its_idle_timeout() {
    for v6 in [false, true] {
        let mut services = TestServices::new(false);
        services.add_service(SERVICE, &[1, 2], Affinity::None);
        let node = services.node.data_path.observe().unwrap().node.unwrap();
        let entry = NodeEntry { idle: TIMEOUTS, ..node };
        services.node.data_path.apply(&TableAction::PutNode(entry)).unwrap();
        let mut port = 40_000;
        for (name, history) in &CASES {
            let timeout = match history {
                History::Segments(_, timeout) | History::Datagrams(_, timeout) => *timeout,
            };
            // The age can be negative, because another CPU may have stored a later time than this packet's.
            for (age, is_alive) in [(-1, true), (i64::from(timeout - SLACK), true), (timeout.into(), false)] {
                port += 1;
                services.set_vip_backends(SERVICE, &[2]);
                packets(history, v6, port).iter().for_each(|packet| drop(send(&mut services, packet)));
                services.set_vip_backends(SERVICE, &[1]);
                services.node.age_flows(age);
                let next_packet = packets(history, v6, port).pop().unwrap();
                let keeps_backend = send(&mut services, &next_packet)[..6] != mac(1);
                assert_eq!(keeps_backend, is_alive, "{name}, after {age} s");
            }
        }
    }
}

fn packets(history: &History, v6: bool, port: u16) -> Vec<IpPacket> {
    let (from, to): (_, (IpAddr, u16)) = (client(v6, port), (vip(SERVICE, v6), SERVICE_PORT));
    match history {
        History::Segments(segments, _) => {
            segments.iter().map(|set_flags| IpPacket::segment(from, to, b"", *set_flags)).collect()
        }
        History::Datagrams(count, _) => (0..*count).map(|_| IpPacket::datagram(from, to, b"x")).collect(),
    }
}
