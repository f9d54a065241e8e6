//! TCP connections that reuse the address and port of an earlier one. Once the earlier connection has ended, a new one
//! is balanced again from its SYN on, and uses SNAT or not as the service is configured by then.

use std::collections::BTreeMap;
use std::net::IpAddr;

use etherparse::TcpHeader;
use overlay_api::model::SourceIp;
use overlay_core::datapath::reconcile::tables::{Program, ServiceAction};

use super::{FIRST_PORT, TARGET_PORT, case, client, from_router, node_ip, services};
use crate::frames::IpPacket;
use crate::golden_xdp::{self, NEXT_HOP_MAC, send_through_guard};
use crate::node::{Expect, MARK, PASS, REDIRECT, mac};
use crate::services::{TestServices, backend_slot};

/// The service under test.
const SERVICE: u8 = 3;
const PORT: u16 = FIRST_PORT + 2;
/// The backend of the first connection.
const FIRST_BACKEND: usize = 2;
/// The backend of the second connection. Both backends are on VTEP 2.
const SECOND_BACKEND: usize = 5;
/// The length of the outer headers over IPv4.
const OUTER_LEN: usize = 50;

type SetFlags = fn(&mut TcpHeader);

const SYN: SetFlags = |header| header.syn = true;
const ACK: SetFlags = |header| header.ack = true;
const FIN: SetFlags = |header| (header.ack, header.fin) = (true, true);
const RST: SetFlags = |header| header.rst = true;

/// How the first connection ends.
#[derive(Clone, Copy, Debug, PartialEq)]
enum ConnectionEnd {
    /// The node sees no end of the connection.
    Unseen,
    Closed,
    Reset,
    /// The connection's backend is removed.
    BackendGone,
}

/// Where a packet was forwarded to, and whether with SNAT.
#[derive(Debug, PartialEq)]
struct ForwardedTo {
    backend: usize,
    source_ip: SourceIp,
}

/// The ingress node, with or without XDP.
struct IngressNode {
    services: TestServices,
    xdp: bool,
    /// The number of packets that XDP forwarded.
    xdp_count: u32,
}

impl IngressNode {
    fn new(xdp: bool) -> Self {
        let mut services = services(false);
        services.set_backend(SERVICE, SECOND_BACKEND);
        Self { services, xdp, xdp_count: 0 }
    }

    /// Makes `endpoint` the backend of new flows.
    fn publish(&mut self, endpoint: usize, source_ip: SourceIp) {
        self.services.source_ip = source_ip;
        self.services.set_backend(SERVICE, endpoint);
        self.services.publish(SERVICE, &[endpoint], PORT, TARGET_PORT);
    }

    /// Sends a segment of the client, and returns where it was forwarded to.
    fn send_segment(&mut self, client: (IpAddr, u16), set_flags: SetFlags) -> ForwardedTo {
        let packet = IpPacket::segment(client, (node_ip(1, client.0.is_ipv6()), PORT), b"", set_flags);
        let forwarded = self.forward(&from_router(&packet));
        let inner = &forwarded[OUTER_LEN..];
        let backend = [FIRST_BACKEND, SECOND_BACKEND]
            .into_iter()
            .find(|endpoint| inner[..6] == mac(*endpoint))
            .unwrap();
        let unchanged = inner[14..] == packet.bytes();
        ForwardedTo { backend, source_ip: if unchanged { SourceIp::Preserve } else { SourceIp::Snat } }
    }

    /// Runs the XDP program if the node has one, and the tc program if XDP passes the packet.
    fn forward(&mut self, packet: &[u8]) -> Vec<u8> {
        let node = &mut self.services.node;
        let case = case("client packet", packet.to_vec(), Expect::Pass);
        if self.xdp {
            // The guard learns the next hop, so that XDP can use it.
            send_through_guard(node, golden_xdp::encap_frame(&[0; 60], 0, false, NEXT_HOP_MAC), MARK);
            let output = node.run(Program::XdpUnderlay, &case, packet);
            if output.verdict != PASS {
                self.xdp_count += 1;
                return output.packet;
            }
        }
        let output = node.run(Program::TcUnderlay, &case, packet);
        assert_eq!((output.verdict, output.dropped), (REDIRECT, BTreeMap::new()));
        output.packet
    }

    /// Changes the flow table so that each flow's latest packet seems to have come `seconds` earlier.
    fn age_flows(&self, seconds: u64) {
        self.services.node.set_times_of_flows(|seen| seen.wrapping_sub(seconds * 1_000_000_000));
    }

    /// Opens a connection, ends it, and opens another one with the same addresses and ports.
    fn check(&mut self, client: (IpAddr, u16), end: ConnectionEnd, [before, after]: [SourceIp; 2]) {
        let message = format!("XDP: {}, {end:?}, {before:?}, then {after:?}", self.xdp);
        self.publish(FIRST_BACKEND, before);
        let to_first = ForwardedTo { backend: FIRST_BACKEND, source_ip: before };
        for set_flags in [SYN, ACK, ACK] {
            assert_eq!(self.send_segment(client, set_flags), to_first, "{message}");
        }
        self.publish(SECOND_BACKEND, after);
        match end {
            ConnectionEnd::Unseen => {}
            ConnectionEnd::Closed => assert_eq!(self.send_segment(client, FIN), to_first, "{message}"),
            ConnectionEnd::Reset => assert_eq!(self.send_segment(client, RST), to_first, "{message}"),
            ConnectionEnd::BackendGone => {
                self.services.apply(&ServiceAction::DeleteBackend(backend_slot(FIRST_BACKEND)));
            }
        }
        if end != ConnectionEnd::BackendGone {
            assert_eq!(self.send_segment(client, ACK), to_first, "{message}");
        }
        let to_second = ForwardedTo { backend: SECOND_BACKEND, source_ip: after };
        let expected = if end == ConnectionEnd::Unseen { to_first } else { to_second };
        for set_flags in [SYN, SYN, ACK, ACK] {
            assert_eq!(self.send_segment(client, set_flags), expected, "{message}");
        }
    }
}

/// Both ends of a connection drop a reset whose numbers are wrong, and go on.
#[test]
fn a_forged_reset_does_not_end_a_flow() {
    for xdp in [false, true] {
        let mut ingress = IngressNode::new(xdp);
        ingress.publish(FIRST_BACKEND, SourceIp::Preserve);
        let client = (client(false).0, 40_000);
        let to_first = ForwardedTo { backend: FIRST_BACKEND, source_ip: SourceIp::Preserve };
        for set_flags in [SYN, ACK, ACK, RST] {
            assert_eq!(ingress.send_segment(client, set_flags), to_first);
        }
        ingress.publish(SECOND_BACKEND, SourceIp::Preserve);
        // The second pause is longer than a flow stays after a reset.
        for pause in [2, 60] {
            ingress.age_flows(pause);
            assert_eq!(ingress.send_segment(client, ACK), to_first, "XDP: {xdp}, after {pause} s");
        }
    }
}

#[test]
fn a_connection_that_reuses_a_port_is_balanced_again() {
    use SourceIp::{Preserve, Snat};
    for xdp in [false, true] {
        let mut ingress = IngressNode::new(xdp);
        let mut port = 40_000;
        for end in
            [ConnectionEnd::Unseen, ConnectionEnd::Closed, ConnectionEnd::Reset, ConnectionEnd::BackendGone]
        {
            for source_ips in [[Preserve, Preserve], [Preserve, Snat], [Snat, Preserve], [Snat, Snat]] {
                for v6 in [false, true] {
                    port += 1;
                    ingress.check((client(v6).0, port), end, source_ips);
                }
            }
        }
        assert_eq!(ingress.xdp_count > 0, xdp);
    }
}
