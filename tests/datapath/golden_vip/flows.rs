//! The choice of a backend for a flow to a virtual address, and how long the flow keeps it.

use std::net::IpAddr;
use std::ops::Range;

use etherparse::TcpHeader;
use overlay_abi::DropReason;
use overlay_api::model::Affinity;
use overlay_core::datapath::reconcile::tables::{Program, ServiceAction};

use super::{LOCAL_SERVICE, SERVICE_PORT, VipProtocol, case, client, expect_delivery, send};
use crate::frames::{IpPacket, frame};
use crate::lab::address;
use crate::node::{Case, mac};
use crate::services::{TestServices, backend_slot, vip};

/// The service under test.
const SERVICE: u8 = 1;
/// The service's backends: a local one and one on a peer.
const BACKENDS: [usize; 2] = [1, 2];
/// The source ports of the first flows.
const PORTS: Range<u16> = 40_000..40_032;
/// The source ports of flows that start later.
const LATER_PORTS: Range<u16> = 41_000..41_032;

/// Sets the flags of a TCP header.
type SetFlags = fn(&mut TcpHeader);

fn services(affinity: Affinity) -> TestServices {
    let mut services = TestServices::new(false);
    services.add_service(SERVICE, &BACKENDS, affinity);
    services
}

fn request(protocol: VipProtocol, v6: bool, port: u16) -> IpPacket {
    protocol.packet(client(v6, port), (vip(SERVICE, v6), SERVICE_PORT), b"question")
}

fn segment(v6: bool, set_flags: impl FnOnce(&mut TcpHeader)) -> IpPacket {
    IpPacket::segment(client(v6, 40_000), (vip(SERVICE, v6), SERVICE_PORT), b"", set_flags)
}

/// Sends a packet from endpoint 0 and returns the address of the backend that gets it.
fn backend_of(services: &mut TestServices, packet: &IpPacket) -> IpAddr {
    let output = send(services, packet);
    // A packet for a remote backend begins with 50 bytes of outer headers.
    let inner = if output[..6] == mac(1) { &output[..] } else { &output[50..] };
    match packet.source {
        IpAddr::V4(_) => IpAddr::from(<[u8; 4]>::try_from(&inner[30..34]).unwrap()),
        IpAddr::V6(_) => IpAddr::from(<[u8; 16]>::try_from(&inner[38..54]).unwrap()),
    }
}

fn backends_of(
    services: &mut TestServices,
    protocol: VipProtocol,
    v6: bool,
    ports: Range<u16>,
) -> Vec<IpAddr> {
    ports.map(|port| backend_of(services, &request(protocol, v6, port))).collect()
}

fn all_to(endpoint: usize, v6: bool) -> Vec<IpAddr> {
    vec![address(endpoint, v6); PORTS.len()]
}

#[test]
fn flows_are_balanced_and_keep_their_backend() {
    for (protocol, v6) in super::PROTOCOLS {
        let mut services = services(Affinity::None);
        let backends = backends_of(&mut services, protocol, v6, PORTS);
        for endpoint in BACKENDS {
            let share = backends.iter().filter(|address| **address == self::address(endpoint, v6)).count();
            assert!((6..=26).contains(&share), "{share} of {} to endpoint {endpoint}", PORTS.len());
        }
        services.set_vip_backends(SERVICE, &[1]);
        assert_eq!(backends_of(&mut services, protocol, v6, PORTS), backends, "{protocol:?}");
        assert_eq!(backends_of(&mut services, protocol, v6, LATER_PORTS), all_to(1, v6), "{protocol:?}");
        // No backend takes new flows any more.
        services.set_vip_backends(SERVICE, &[]);
        assert_eq!(backends_of(&mut services, protocol, v6, PORTS), backends, "{protocol:?}");
        let new_flow = request(protocol, v6, 42_000);
        let new_flow =
            case("new flow", &new_flow, protocol.expect_rejection(DropReason::NoBackend, &new_flow));
        services.node.check(Program::TcEndpoint, &[new_flow]);
    }
}

#[test]
fn a_client_keeps_its_backend_if_the_service_has_affinity() {
    let mut services = services("client-ip:60".parse().unwrap());
    for v6 in [false, true] {
        let mut backends: Vec<_> = super::PROTOCOLS
            .iter()
            .filter(|(_, family)| *family == v6)
            .flat_map(|(protocol, _)| backends_of(&mut services, *protocol, v6, PORTS))
            .collect();
        backends.dedup();
        assert_eq!(backends.len(), 1, "{backends:?}");
    }
}

/// Checks existing connections after the second backend is gone. Each connection to it is reset once. Then a new
/// connection with the same ports goes to the first backend.
fn assert_connections_are_reset(services: &mut TestServices, v6: bool, backends: &[IpAddr]) {
    for (port, backend) in PORTS.zip(backends) {
        let packet = request(VipProtocol::Tcp, v6, port);
        if *backend == address(2, v6) {
            let reset = VipProtocol::Tcp.expect_rejection(DropReason::BackendGone, &packet);
            services.node.check_once(Program::TcEndpoint, &case("continues", &packet, reset));
        }
        let syn = IpPacket::segment(client(v6, port), (vip(SERVICE, v6), SERVICE_PORT), b"", |header| {
            header.syn = true;
        });
        for packet in [syn, packet] {
            assert_eq!(backend_of(services, &packet), address(1, v6));
        }
    }
}

#[test]
fn flows_of_a_removed_backend_are_reset_or_go_to_another() {
    // The backend is deleted, or it moves to another service.
    let removals: [fn(&mut TestServices); 2] = [
        |services| services.apply(&ServiceAction::DeleteBackend(backend_slot(2))),
        |services| services.set_backend(LOCAL_SERVICE, 2),
    ];
    for (protocol, v6) in super::PROTOCOLS {
        for remove in removals {
            let mut services = services(Affinity::None);
            let backends = backends_of(&mut services, protocol, v6, PORTS);
            services.set_vip_backends(SERVICE, &[1]);
            remove(&mut services);
            if protocol == VipProtocol::Tcp {
                assert_connections_are_reset(&mut services, v6, &backends);
                continue;
            }
            assert_eq!(backends_of(&mut services, protocol, v6, PORTS), all_to(1, v6), "{protocol:?}");
        }
    }
}

#[test]
fn a_wrong_slot_in_a_maglev_table_leads_to_no_backend() {
    let mut services = services(Affinity::None);
    services.set_vip_backends(SERVICE, &[2]);
    let rejected = |name, port| {
        let packet = request(VipProtocol::Udp, false, port);
        case(name, &packet, VipProtocol::Udp.expect_rejection(DropReason::NoBackend, &packet))
    };
    services.set_backend(LOCAL_SERVICE, 2);
    services.node.check(Program::TcEndpoint, &[rejected("backend of another service", 40_000)]);
    services.apply(&ServiceAction::DeleteBackend(backend_slot(2)));
    services.node.check(Program::TcEndpoint, &[rejected("empty slot", 40_000)]);
}

#[test]
fn a_connection_that_reuses_a_port_is_balanced_again() {
    let cases: [(_, SetFlags, _); 3] = [
        ("continues", |header| header.ack = true, 2),
        ("closed with FIN", |header| (header.ack, header.fin) = (true, true), 1),
        ("closed with RST", |header| header.rst = true, 1),
    ];
    for (name, last_segment, next_backend) in cases {
        for v6 in [false, true] {
            let mut services = services(Affinity::None);
            services.set_vip_backends(SERVICE, &[2]);
            let ack = |header: &mut TcpHeader| header.ack = true;
            for step in [|header: &mut TcpHeader| header.syn = true, ack, last_segment] {
                assert_eq!(backend_of(&mut services, &segment(v6, step)), address(2, v6));
                services.set_vip_backends(SERVICE, &[1]);
            }
            assert_eq!(backend_of(&mut services, &segment(v6, ack)), address(2, v6), "{name}");
            let syn = segment(v6, |header| header.syn = true);
            for packet in [&syn, &syn, &segment(v6, ack)] {
                assert_eq!(backend_of(&mut services, packet), address(next_backend, v6), "{name}");
            }
        }
    }
}

#[test]
fn an_endpoint_can_connect_to_the_backend_directly_once_the_connection_has_ended() {
    for v6 in [false, true] {
        let mut services = services(Affinity::None);
        services.set_vip_backends(SERVICE, &[1]);
        let reply = |from, set_flags: SetFlags| {
            IpPacket::segment((from, SERVICE_PORT), client(v6, 40_000), b"", set_flags)
        };
        let check_reply = |services: &mut TestServices, name, from, set_flags: SetFlags| {
            let sent = frame(mac(1), mac(0), &reply(address(1, v6), set_flags));
            let expect = expect_delivery(mac(1), mac(0), &reply(from, set_flags));
            services.node.check(Program::TcEndpoint, &[Case::new(name, "ep1", sent, expect)]);
        };
        let syn_ack: SetFlags = |header| (header.syn, header.ack) = (true, true);
        let ack: SetFlags = |header| header.ack = true;
        let (vip, backend) = (vip(SERVICE, v6), address(1, v6));
        let last_segments: [SetFlags; 2] = [|header| header.fin = true, |header| header.rst = true];
        for last_segment in last_segments {
            send(&mut services, &segment(v6, |header| header.syn = true));
            check_reply(&mut services, "SYN-ACK", vip, syn_ack);
            check_reply(&mut services, "repeated SYN-ACK", vip, syn_ack);
            send(&mut services, &segment(v6, ack));
            check_reply(&mut services, "continues", vip, ack);
            send(&mut services, &segment(v6, last_segment));
            check_reply(&mut services, "the backend's end", vip, last_segment);
            check_reply(&mut services, "reply after the end", vip, ack);
            check_reply(&mut services, "SYN-ACK of the direct connection", backend, syn_ack);
            check_reply(&mut services, "reply of the direct connection", backend, ack);
        }
        send(&mut services, &segment(v6, |header| header.syn = true));
        send(&mut services, &segment(v6, |header| (header.ack, header.fin) = (true, true)));
        check_reply(&mut services, "repeated SYN-ACK of a half-closed connection", vip, syn_ack);
    }
}
