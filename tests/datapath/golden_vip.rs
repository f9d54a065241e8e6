//! Golden packets for services' virtual addresses. `tc_endpoint` sends packets for a virtual address to one of the
//! service's backends. Each program that delivers a reply to the client replaces the backend's address by the virtual
//! one.

mod collisions;
mod flows;
mod idle_timeouts;

use std::net::IpAddr;

use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::Affinity;
use overlay_core::datapath::reconcile::tables::{Lookups, Program, ServiceAction};

use crate::frames::{self, IpPacket, Mac, frame, icmp_echo, vxlan};
use crate::golden_endpoint::expect_encap;
use crate::lab::{self, DATA_PORT, address};
use crate::node::{Case, Expect, REDIRECT, mac, vtep};
use crate::services::{TestServices, vip};

const VNI: u32 = 100;
/// The port on which services and their backends serve.
const SERVICE_PORT: u16 = 80;

/// The service whose only backend is endpoint 0, which is also the client in these tests.
const SERVICE_ON_CLIENT: u8 = 1;
/// The service whose only backend is endpoint 1, which is local.
const LOCAL_SERVICE: u8 = 2;
/// The service whose only backend is endpoint 2, which is on a peer.
const REMOTE_SERVICE: u8 = 3;
/// The service whose only backend is endpoint 3, to which packets of at most 1280 bytes fit.
const SMALL_MTU_SERVICE: u8 = 4;
const SERVICE_WITHOUT_BACKEND: u8 = 5;
/// A virtual address without an entry in the tables.
const UNKNOWN_SERVICE: u8 = 6;

/// The protocol of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum VipProtocol {
    Tcp,
    Udp,
    /// UDP without a checksum, which IPv4 allows.
    UdpWithoutChecksum,
}

const PROTOCOLS: [(VipProtocol, bool); 5] = [
    (VipProtocol::Tcp, false),
    (VipProtocol::Tcp, true),
    (VipProtocol::Udp, false),
    (VipProtocol::Udp, true),
    (VipProtocol::UdpWithoutChecksum, false),
];

impl VipProtocol {
    fn packet(self, from: (IpAddr, u16), to: (IpAddr, u16), payload: &[u8]) -> IpPacket {
        match self {
            Self::Tcp => IpPacket::segment(from, to, payload, |header| header.ack = true),
            Self::Udp => IpPacket::datagram(from, to, payload),
            Self::UdpWithoutChecksum => IpPacket::new(from.0, to.0, 17, &frames::udp(from.1, to.1, payload)),
        }
    }

    /// Expects that endpoint 0 gets a TCP RST or an ICMP error for its packet, which counts as dropped for `reason`.
    fn expect_rejection(self, reason: DropReason, packet: &IpPacket) -> Expect {
        let rejection =
            if self == Self::Tcp { frames::tcp_reset(packet) } else { frames::port_unreachable(packet) };
        Expect::DropAndReply(reason, frame(gateway_mac(VNI), mac(0), &rejection))
    }
}

/// Sends a packet from endpoint 0, and returns the redirected packet.
fn send(services: &mut TestServices, packet: &IpPacket) -> Vec<u8> {
    let case = case("request", packet, Expect::Pass);
    let output = services.node.run(Program::TcEndpoint, &case, &case.packet);
    assert_eq!(output.verdict, REDIRECT, "dropped: {:?}", output.dropped);
    output.packet
}

fn services(underlay6: bool) -> TestServices {
    let mut services = TestServices::new(underlay6);
    for (service, endpoints) in [
        (SERVICE_ON_CLIENT, &[0][..]),
        (LOCAL_SERVICE, &[1]),
        (REMOTE_SERVICE, &[2]),
        (SMALL_MTU_SERVICE, &[3]),
        (SERVICE_WITHOUT_BACKEND, &[]),
    ] {
        services.add_service(service, endpoints, Affinity::None);
    }
    services
}

fn client(v6: bool, port: u16) -> (IpAddr, u16) {
    (address(0, v6), port)
}

/// A frame from endpoint 0 to its gateway.
fn to_gateway(packet: &IpPacket) -> Vec<u8> {
    frame(mac(0), gateway_mac(VNI), packet)
}

fn case(name: &'static str, packet: &IpPacket, expect: Expect) -> Case {
    Case::new(name, "ep0", to_gateway(packet), expect)
}

fn expect_delivery(source: Mac, destination: Mac, packet: &IpPacket) -> Expect {
    Expect::Redirect(frame(source, destination, packet), 0)
}

#[test]
fn packets_to_a_virtual_address_go_to_the_backend() {
    for underlay6 in [false, true] {
        let mut cases = Vec::new();
        for (protocol, v6) in PROTOCOLS {
            for payload in [&b""[..], b"odd", &[0x5a; 600]] {
                let request_to =
                    |address| protocol.packet(client(v6, 40_000), (address, SERVICE_PORT), payload);
                let to_remote = frame(mac(0), mac(2), &request_to(address(2, v6)));
                cases.push(case(
                    "to a remote backend",
                    &request_to(vip(REMOTE_SERVICE, v6)),
                    expect_encap(&to_remote, 0, underlay6),
                ));
                let to_local = expect_delivery(mac(0), mac(1), &request_to(address(1, v6)));
                cases.push(
                    case("to a local backend", &request_to(vip(LOCAL_SERVICE, v6)), to_local).mark(0x77),
                );
                let to_itself = protocol.packet(
                    (vip(SERVICE_ON_CLIENT, v6), 40_000),
                    (address(0, v6), SERVICE_PORT),
                    payload,
                );
                let to_itself = expect_delivery(gateway_mac(VNI), mac(0), &to_itself);
                cases.push(
                    case("to the client itself", &request_to(vip(SERVICE_ON_CLIENT, v6)), to_itself)
                        .mark(0x77),
                );
            }
            let request_to =
                |service| protocol.packet(client(v6, 40_000), (vip(service, v6), SERVICE_PORT), b"x");
            cases.push(case(
                "service without a backend",
                &request_to(SERVICE_WITHOUT_BACKEND),
                protocol.expect_rejection(DropReason::NoBackend, &request_to(SERVICE_WITHOUT_BACKEND)),
            ));
            cases.push(case(
                "unknown virtual address",
                &request_to(UNKNOWN_SERVICE),
                Expect::Drop(DropReason::Internal),
            ));
        }
        services(underlay6).node.check(Program::TcEndpoint, &cases);
    }
}

#[test]
fn a_backend_can_use_its_own_service() {
    let mut cases = Vec::new();
    for (protocol, v6) in PROTOCOLS {
        let (endpoint_ip, vip) = (address(0, v6), vip(SERVICE_ON_CLIENT, v6));
        let to_itself = |from: u16, to: u16| {
            let sent = protocol.packet((endpoint_ip, from), (vip, to), b"either way");
            let received = protocol.packet((vip, from), (endpoint_ip, to), b"either way");
            case("to the client itself", &sent, expect_delivery(gateway_mac(VNI), mac(0), &received))
        };
        cases.extend([
            to_itself(40_000, SERVICE_PORT),
            to_itself(SERVICE_PORT, 40_000),
            to_itself(40_000, SERVICE_PORT),
        ]);
    }
    let mut services = services(false);
    services.node.check(Program::TcEndpoint, &cases);
    // Both directions continue even after new flows go to another backend.
    services.set_vip_backends(SERVICE_ON_CLIENT, &[2]);
    services.set_backend(SERVICE_ON_CLIENT, 2);
    services.node.check(Program::TcEndpoint, &cases);
    let new_flow = |to| VipProtocol::Udp.packet(client(false, 40_001), (to, SERVICE_PORT), b"x");
    let to_remote = frame(mac(0), mac(2), &new_flow(address(2, false)));
    let new_flow =
        case("new flow", &new_flow(vip(SERVICE_ON_CLIENT, false)), expect_encap(&to_remote, 0, false));
    services.node.check(Program::TcEndpoint, &[new_flow]);
}

#[test]
fn a_virtual_address_answers_only_pings() {
    let mut cases = Vec::new();
    for v6 in [false, true] {
        for service in [REMOTE_SERVICE, SERVICE_WITHOUT_BACKEND] {
            let vip = vip(service, v6);
            let reply = expect_delivery(gateway_mac(VNI), mac(0), &icmp_echo(vip, address(0, v6), true));
            cases.push(case("echo request", &icmp_echo(address(0, v6), vip, false), reply));
            let drops = |name, packet: &IpPacket| case(name, packet, Expect::Drop(DropReason::NotServed));
            cases.push(drops("echo reply", &icmp_echo(address(0, v6), vip, true)));
            cases.push(drops("SCTP", &IpPacket::new(address(0, v6), vip, 132, &[0; 12])));
            let routing_header = [&[17, 0, 0, 0, 0, 0, 0, 0][..], &frames::udp(1, 2, b"x")].concat();
            if v6 {
                cases.push(drops(
                    "UDP behind a routing header",
                    &IpPacket::new(address(0, v6), vip, 43, &routing_header),
                ));
            }
        }
    }
    services(false).node.check(Program::TcEndpoint, &cases);
}

#[test]
fn a_packet_too_big_for_the_path_to_the_backend_gets_an_icmp_error() {
    let mut cases = Vec::new();
    for (protocol, v6) in PROTOCOLS {
        let headers = if v6 { 40 } else { 20 } + if protocol == VipProtocol::Tcp { 20 } else { 8 };
        let packet = protocol.packet(
            client(v6, 40_000),
            (vip(SMALL_MTU_SERVICE, v6), SERVICE_PORT),
            &vec![0; 1281 - headers],
        );
        let head = if v6 { [2, 0, 0, 0, 0, 0, 5, 0] } else { [3, 4, 0, 0, 0, 0, 5, 0] };
        let gateway = lab::ip(if v6 { "fd00:1::1" } else { "10.1.0.1" });
        let icmp_error = frames::icmp(gateway, address(0, v6), &[&head[..], &packet.bytes()[..512]].concat());
        cases.push(case("one byte too big", &packet, expect_delivery(gateway_mac(VNI), mac(0), &icmp_error)));
    }
    services(false).node.check(Program::TcEndpoint, &cases);
}

/// A frame of network 100 that VTEP 2 sends to this node, in VXLAN.
pub(crate) fn from_peer(underlay6: bool, inner: &[u8]) -> Vec<u8> {
    let outer = IpPacket::udp(vtep(2, underlay6), vtep(1, underlay6), DATA_PORT, &vxlan(8, VNI, inner));
    frame([2, 0xaa, 0, 0, 0, 2], [2, 0xaa, 0, 0, 0, 1], &outer)
}

#[test]
fn replies_come_from_the_virtual_address() {
    for underlay6 in [false, true] {
        let mut services = services(underlay6);
        for (protocol, v6) in PROTOCOLS {
            let destination = client(v6, 40_000 + protocol as u16);
            let reply_from = |address| protocol.packet((address, SERVICE_PORT), destination, b"answer");
            let (from_local, from_remote) = (reply_from(address(1, v6)), reply_from(address(2, v6)));
            let outer = from_peer(underlay6, &frame(mac(2), mac(0), &from_remote));
            let remote_case = |name, packet: &IpPacket| {
                Case::new(name, "under0", outer.clone(), expect_delivery(mac(2), mac(0), packet))
            };
            let local_case = |name, packet: &IpPacket| {
                Case::new(
                    name,
                    "ep1",
                    frame(mac(1), mac(0), &from_local),
                    expect_delivery(mac(1), mac(0), packet),
                )
            };
            services.node.check(Program::TcUnderlay, &[remote_case("without a flow", &from_remote)]);
            services.node.check(Program::TcEndpoint, &[local_case("without a flow", &from_local)]);
            for service in [LOCAL_SERVICE, REMOTE_SERVICE] {
                let request = protocol.packet(destination, (vip(service, v6), SERVICE_PORT), b"question");
                send(&mut services, &request);
            }
            let translated = remote_case("from a remote backend", &reply_from(vip(REMOTE_SERVICE, v6)));
            services.node.check(Program::TcUnderlay, &[translated]);
            services.node.check(
                Program::TcEndpoint,
                &[local_case("from a local backend", &reply_from(vip(LOCAL_SERVICE, v6)))],
            );
            // A reply from another port of the same backend belongs to no flow.
            let other_port = protocol.packet((address(1, v6), SERVICE_PORT + 1), destination, b"answer");
            let other_port = Case::new(
                "from another port",
                "ep1",
                frame(mac(1), mac(0), &other_port),
                expect_delivery(mac(1), mac(0), &other_port),
            );
            services.node.check(Program::TcEndpoint, &[other_port]);
        }
        services.apply(&ServiceAction::SetLookups(Lookups::default()));
        let reply_from =
            |address| VipProtocol::Udp.packet((address, SERVICE_PORT), client(false, 40_000), b"answer");
        let sent = frame(mac(1), mac(0), &reply_from(address(1, false)));
        let unchanged =
            Case::new("lookups of virtual addresses are off", "ep1", sent.clone(), Expect::Redirect(sent, 0));
        services.node.check(Program::TcEndpoint, &[unchanged]);
        let request =
            VipProtocol::Udp.packet(client(false, 40_000), (vip(LOCAL_SERVICE, false), SERVICE_PORT), b"x");
        let unchanged =
            case("lookups of virtual addresses are off", &request, Expect::Drop(DropReason::Internal));
        services.node.check(Program::TcEndpoint, &[unchanged]);
    }
}
