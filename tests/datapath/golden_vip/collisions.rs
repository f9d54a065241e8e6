//! Connections of an endpoint that would reach one backend from the same port. The later one gets another port.

use std::net::{IpAddr, UdpSocket};

use etherparse::{SlicedPacket, TcpHeader, TransportSlice};
use overlay_abi::gateway_mac;
use overlay_api::model::Affinity;
use overlay_core::datapath::reconcile::tables::{Lookups, Program, ServiceAction};

use super::{SERVICE_PORT, VNI, VipProtocol, client, expect_delivery, from_peer};
use crate::frames::{self, IpPacket, frame};
use crate::golden_endpoint::expect_encap;
use crate::lab::address;
use crate::node::{Case, Expect, REDIRECT, mac};
use crate::services::{TestServices, vip};

const SERVICE: u8 = 1;
const OTHER_SERVICE: u8 = 2;
const LOCAL: usize = 1;
const REMOTE: usize = 2;
const OWN_PORT: u16 = 40_000;

/// Endpoint 0 as a client of one backend.
struct Client {
    services: TestServices,
    backend: usize,
    protocol: VipProtocol,
    v6: bool,
}

/// Runs a test for each protocol and address family, with a backend on this node and with one on a peer.
fn for_each_client(test: impl Fn(&mut Client)) {
    for (protocol, v6) in super::PROTOCOLS {
        for backend in [LOCAL, REMOTE] {
            test(&mut Client::new(backend, protocol, v6));
        }
    }
}

impl Client {
    fn new(backend: usize, protocol: VipProtocol, v6: bool) -> Self {
        let mut services = TestServices::new(false);
        services.add_service(SERVICE, &[backend], Affinity::None);
        Self { services, backend, protocol, v6 }
    }

    fn vip(&self, service: u8) -> (IpAddr, u16) {
        (vip(service, self.v6), SERVICE_PORT)
    }

    fn direct(&self) -> (IpAddr, u16) {
        (address(self.backend, self.v6), SERVICE_PORT)
    }

    fn case(&self, packet: &IpPacket, expect: Expect) -> Case {
        let to = if packet.destination == self.direct().0 { mac(self.backend) } else { gateway_mac(VNI) };
        Case::new("from the client", "ep0", frame(mac(0), to, packet), expect)
    }

    /// Sends a packet, and returns the source port that the backend sees.
    fn send(&mut self, packet: &IpPacket) -> u16 {
        let case = self.case(packet, Expect::Pass);
        let output = self.services.node.run(Program::TcEndpoint, &case, &case.packet);
        assert_eq!(output.verdict, REDIRECT, "dropped: {:?}", output.dropped);
        let inner = &output.packet[if self.backend == LOCAL { 0 } else { 50 }..];
        match SlicedPacket::from_ethernet(inner).unwrap().transport {
            Some(TransportSlice::Tcp(segment)) => segment.source_port(),
            Some(TransportSlice::Udp(datagram)) => datagram.source_port(),
            other => panic!("{other:?}"),
        }
    }

    fn segment(&mut self, to: (IpAddr, u16), set_flags: fn(&mut TcpHeader)) -> u16 {
        self.send(&IpPacket::segment(client(self.v6, OWN_PORT), to, b"", set_flags))
    }

    /// Opens a connection from the same port as all others.
    fn open(&mut self, to: (IpAddr, u16)) -> u16 {
        match self.protocol {
            VipProtocol::Tcp => self.segment(to, |header| header.syn = true),
            udp => self.send(&udp.packet(client(self.v6, OWN_PORT), to, b"first")),
        }
    }

    fn expect_request(&mut self, sent: &IpPacket, received: &IpPacket) {
        let received = frame(mac(0), mac(self.backend), received);
        let expect = if self.backend == LOCAL {
            Expect::Redirect(received, 0)
        } else {
            expect_encap(&received, 0, false)
        };
        let case = self.case(sent, expect);
        self.services.node.check_once(Program::TcEndpoint, &case);
    }

    fn expect_reply(&mut self, sent: &IpPacket, received: &IpPacket) {
        let sent = frame(mac(self.backend), mac(0), sent);
        let expect = expect_delivery(mac(self.backend), mac(0), received);
        let (program, case) = match self.backend {
            LOCAL => (Program::TcEndpoint, Case::new("from the backend", "ep1", sent, expect)),
            _ => (
                Program::TcUnderlay,
                Case::new("from the backend", "under0", from_peer(false, &sent), expect),
            ),
        };
        self.services.node.check_once(program, &case);
    }

    /// Checks packets, fragments and ICMP errors in both directions of the connection that the backend sees with this port.
    fn expect_connection(&mut self, to: (IpAddr, u16), port: u16) {
        let ends = [(client(self.v6, OWN_PORT), to), (client(self.v6, port), self.direct())];
        let [request, received_request] = ends.map(|(from, to)| self.protocol.packet(from, to, &[1; 64]));
        let [received_reply, reply] = ends.map(|(to, from)| self.protocol.packet(from, to, &[2; 64]));
        self.expect_request(&request, &received_request);
        self.expect_reply(&reply, &received_reply);
        for (sent, received) in request.fragments(port, 4).iter().zip(&received_request.fragments(port, 4)) {
            self.expect_request(sent, received);
        }
        for (sent, received) in reply.fragments(port, 4).iter().zip(&received_reply.fragments(port, 4)) {
            self.expect_reply(sent, received);
        }
        // NAT leaves the checksum in a quoted UDP header as it is, and a quote ends before TCP's.
        if self.protocol != VipProtocol::Udp {
            self.expect_request(
                &frames::port_unreachable(&received_reply),
                &frames::port_unreachable(&reply),
            );
            self.expect_reply(
                &frames::port_unreachable(&received_request),
                &frames::port_unreachable(&request),
            );
        }
    }

    /// Opens a connection to the virtual address, and then a direct one. Returns the second one's port.
    fn open_both(&mut self) -> u16 {
        assert_eq!(self.open(self.vip(SERVICE)), OWN_PORT);
        let port = self.open(self.direct());
        assert!((1024..32_768).contains(&port), "{port}");
        port
    }
}

#[test]
fn a_direct_connection_gets_another_port_and_keeps_it_without_the_service() {
    for_each_client(|client| {
        let port = client.open_both();
        assert_eq!(client.open(client.direct()), port, "the first packet again");
        client.expect_connection(client.vip(SERVICE), OWN_PORT);
        client.expect_connection(client.direct(), port);
        client.services.apply(&ServiceAction::SetLookups(Lookups::default()));
        client.expect_connection(client.direct(), port);
    });
}

#[test]
fn a_connection_to_a_second_virtual_address_of_the_backend_gets_a_third_port() {
    for_each_client(|client| {
        let direct = client.open_both();
        client.services.add_service(OTHER_SERVICE, &[client.backend], Affinity::None);
        let port = client.open(client.vip(OTHER_SERVICE));
        assert!(![OWN_PORT, direct].contains(&port), "{port}");
        client.expect_connection(client.vip(OTHER_SERVICE), port);
        client.expect_connection(client.direct(), direct);
    });
}

#[test]
fn a_connection_keeps_its_port_until_it_has_ended() {
    let mut client = Client::new(LOCAL, VipProtocol::Tcp, false);
    let (vip, direct) = (client.vip(SERVICE), client.direct());
    let ack: fn(&mut TcpHeader) = |header| header.ack = true;
    let reset: fn(&mut TcpHeader) = |header| header.rst = true;
    client.open(vip);
    client.segment(vip, ack);
    client.segment(vip, |header| (header.ack, header.fin) = (true, true));
    client.services.node.age_flows(5);
    let port = client.open(direct);
    assert_ne!(port, OWN_PORT, "a half-closed connection has lost its port");
    client.segment(vip, reset);
    assert_eq!(client.open(direct), port, "a repeated SYN");
    assert_eq!(client.segment(direct, ack), port);
    assert_eq!(client.segment(direct, reset), port);
    assert_eq!(client.open(direct), OWN_PORT);
    client.expect_connection(direct, OWN_PORT);
}

#[test]
fn a_connected_socket_keeps_its_port() {
    let mut client = Client::new(LOCAL, VipProtocol::Udp, false);
    let (own, netns) = (super::client(false, OWN_PORT), &client.services.node.netns);
    // An endpoint without a namespace of its own has its sockets in the host's.
    netns.ip(&format!("address add {} dev under0", own.0));
    let socket = netns.enter(|| UdpSocket::bind(own)).unwrap();
    socket.connect(client.direct()).unwrap();
    let port = client.open(client.vip(SERVICE));
    assert_ne!(port, OWN_PORT);
    client.expect_connection(client.vip(SERVICE), port);
    client.expect_connection(client.direct(), OWN_PORT);
}
