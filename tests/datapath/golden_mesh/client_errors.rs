//! How the ingress node itself answers a client: if a service has no backend, if the connection's backend is gone, and
//! if a packet is too big.

use std::time::Instant;

use etherparse::{TcpHeader, TcpOptionElement};
use overlay_abi::{DropReason, gateway_mac};
use overlay_core::datapath::reconcile::tables::{Program, ServiceAction};

use super::{
    FIRST_PORT, L4Protocol, OUR_MAC, PORT_WITHOUT_BACKEND, PROTOCOLS, ROUTER_MAC, TARGET_PORT, VNI, case,
    client, from_router, node_ip, services,
};
use crate::frames::{self, IpPacket, frame};
use crate::golden_endpoint::{expect_encap, expect_encap_to};
use crate::node::{Expect, MARK, REDIRECT, mac};
use crate::services::backend_slot;

/// Expects that the packet counts as dropped and that `reply` goes back to the router that the packet came from.
fn expect_rejection(reason: DropReason, reply: &IpPacket) -> Expect {
    Expect::DropAndReply(reason, frame(OUR_MAC, ROUTER_MAC, reply))
}

#[test]
fn a_client_is_rejected_if_there_is_no_backend() {
    let mut cases = Vec::new();
    for (protocol, v6) in PROTOCOLS {
        let packet = protocol.packet(client(v6), (node_ip(1, v6), PORT_WITHOUT_BACKEND));
        let reply = protocol.rejection(&packet);
        cases.push(case("no backend", from_router(&packet), expect_rejection(DropReason::NoBackend, &reply)));
    }
    for v6 in [false, true] {
        let segment = |payload: &[u8], change: fn(&mut TcpHeader)| {
            IpPacket::segment(client(v6), (node_ip(1, v6), PORT_WITHOUT_BACKEND), payload, |header| {
                (header.sequence_number, header.acknowledgment_number) = (u32::MAX, 77);
                change(header);
            })
        };
        for (name, packet) in [
            ("SYN", segment(b"", |header| header.syn = true)),
            ("SYN with data", segment(b"early", |header| header.syn = true)),
            (
                "SYN with options",
                segment(b"", |header| {
                    header.syn = true;
                    header.set_options(&[TcpOptionElement::MaximumSegmentSize(1460)]).unwrap();
                }),
            ),
            ("neither SYN nor ACK", segment(b"data", |_| {})),
            ("FIN", segment(b"data", |header| (header.fin, header.ack) = (true, true))),
        ] {
            let reply = frames::tcp_reset(&packet);
            cases.push(case(name, from_router(&packet), expect_rejection(DropReason::NoBackend, &reply)));
        }
        let silent_drop = Expect::Drop(DropReason::NoBackend);
        let rst = segment(b"", |header| header.rst = true);
        cases.push(case("RST", from_router(&rst), silent_drop.clone()));
        let syn = segment(b"", |header| header.syn = true);
        cases.push(case("broadcast", frame(ROUTER_MAC, [0xff; 6], &syn), silent_drop));
    }
    let with_options = |packet: IpPacket| packet.with(|ip| ip.options = vec![1; 8]);
    let [tcp, udp] = [L4Protocol::Tcp, L4Protocol::Udp].map(|protocol| {
        with_options(protocol.packet(client(false), (node_ip(1, false), PORT_WITHOUT_BACKEND)))
    });
    cases.push(case("TCP with IPv4 options", from_router(&tcp), Expect::Drop(DropReason::NoBackend)));
    let reply = expect_rejection(DropReason::NoBackend, &frames::port_unreachable(&udp));
    cases.push(case("UDP with IPv4 options", from_router(&udp), reply));
    let mut services = services(false);
    services.node.check(Program::TcUnderlay, &cases);

    services.drop_without_backend(5);
    let silent_drop = |(protocol, v6): (L4Protocol, bool)| {
        let packet = protocol.packet(client(v6), (node_ip(1, v6), PORT_WITHOUT_BACKEND));
        case("silent service", from_router(&packet), Expect::Drop(DropReason::NoBackend))
    };
    services.node.check(Program::TcUnderlay, &PROTOCOLS.map(silent_drop));
}

#[test]
fn a_flow_is_reset_or_rebalanced_once_its_backend_is_gone() {
    for (protocol, v6) in PROTOCOLS {
        let mut services = services(false);
        let packet = protocol.packet(client(v6), (node_ip(1, v6), FIRST_PORT + 2));
        let to_backend = |backend| expect_encap(&frame(gateway_mac(VNI), mac(backend), &packet), 0, false);
        let forwarded = case("to its backend", from_router(&packet), to_backend(2));
        services.node.check(Program::TcUnderlay, &[forwarded]);
        services.set_backend(3, 5);
        services.publish(3, &[5], FIRST_PORT + 2, TARGET_PORT);
        services.apply(&ServiceAction::DeleteBackend(backend_slot(2)));
        let forwarded = case("to another backend", from_router(&packet), to_backend(5));
        if let L4Protocol::Tcp = protocol {
            let reset = expect_rejection(DropReason::BackendGone, &frames::tcp_reset(&packet));
            // The flow is reset once. A later packet of the client starts a new flow.
            services.node.check_once(Program::TcUnderlay, &case("reset", from_router(&packet), reset));
        }
        services.node.check(Program::TcUnderlay, &[forwarded]);
    }
}

#[test]
fn a_syn_starts_a_new_flow_once_the_backend_is_gone() {
    for v6 in [false, true] {
        let mut services = services(false);
        let segment = |change: fn(&mut TcpHeader)| {
            IpPacket::segment(client(v6), (node_ip(1, v6), FIRST_PORT + 2), b"", change)
        };
        let to_backend = |packet: &IpPacket, backend| {
            expect_encap(&frame(gateway_mac(VNI), mac(backend), packet), 0, false)
        };
        let ack = segment(|header| header.ack = true);
        let forwarded = case("to its backend", from_router(&ack), to_backend(&ack, 2));
        services.node.check(Program::TcUnderlay, &[forwarded]);
        services.set_backend(3, 5);
        services.publish(3, &[5], FIRST_PORT + 2, TARGET_PORT);
        services.apply(&ServiceAction::DeleteBackend(backend_slot(2)));
        let syn = segment(|header| header.syn = true);
        let forwarded = case("to another backend", from_router(&syn), to_backend(&syn, 5));
        services.node.check(Program::TcUnderlay, &[forwarded]);
    }
}

#[test]
fn icmp_errors_are_rate_limited() {
    const PACKETS: usize = 5000;
    let packet = L4Protocol::Udp.packet(client(false), (node_ip(1, false), PORT_WITHOUT_BACKEND));
    let request = case("no backend", from_router(&packet), Expect::Pass);
    let mut services = services(false);
    let started = Instant::now();
    let errors = (0..PACKETS)
        .filter(|_| services.node.run(Program::TcUnderlay, &request, &request.packet).verdict == REDIRECT)
        .count() as u128;
    // Each CPU may send a burst of 100 errors, and then one per millisecond. The clock has a resolution of up to 10 ms.
    let cpus = std::thread::available_parallelism().unwrap().get() as u128;
    let max_errors = cpus * (110 + started.elapsed().as_millis());
    assert!((100..=max_errors).contains(&errors), "{errors} errors, at most {max_errors} allowed");
}

/// A request of `total` bytes, IP header included, to the service whose backend is on the node that packets of at most
/// 1280 bytes reach.
fn request_of_size(protocol: L4Protocol, v6: bool, total: usize) -> IpPacket {
    let to = (node_ip(1, v6), FIRST_PORT + 3);
    let ip = if v6 { 40 } else { 20 };
    match protocol {
        L4Protocol::Tcp => {
            IpPacket::segment(client(v6), to, &vec![7; total - ip - 20], |header| header.ack = true)
        }
        L4Protocol::Udp => IpPacket::datagram(client(v6), to, &vec![7; total - ip - 8]),
    }
}

#[test]
fn a_client_gets_an_icmp_error_if_a_packet_is_too_big_for_the_path_to_the_backend() {
    for underlay6 in [false, true] {
        let mut cases = Vec::new();
        for (protocol, v6) in PROTOCOLS {
            let fits = request_of_size(protocol, v6, 1280);
            let inner = frame(gateway_mac(VNI), mac(3), &fits);
            cases.push(case("fits", from_router(&fits), expect_encap_to(3, &inner, 0, underlay6)));
            for packet in [request_of_size(protocol, v6, 1281), request_of_size(protocol, v6, 1500)] {
                let icmp_error = frames::packet_too_big(&packet, node_ip(1, v6), 1280);
                let too_big = Expect::Redirect(frame(OUR_MAC, ROUTER_MAC, &icmp_error), 0);
                cases.push(case("too big", from_router(&packet), too_big));
            }
            let gso_packet = request_of_size(protocol, v6, 1500);
            let icmp_error = frames::packet_too_big(&gso_packet, node_ip(1, v6), 1280);
            let too_big = Expect::Redirect(frame(OUR_MAC, ROUTER_MAC, &icmp_error), 0);
            cases.push(
                case("GSO packet with segments too big", from_router(&gso_packet), too_big).gso_size(1300),
            );
        }
        services(underlay6).node.check(Program::TcUnderlay, &cases);
    }
}

#[test]
fn a_packet_without_df_is_fragmented_by_the_kernel_or_rejected() {
    let packet = request_of_size(L4Protocol::Udp, false, 1400).with(|ip| ip.dont_fragment = false);
    let inner = frame(gateway_mac(VNI), mac(3), &packet);
    let fragmented = case("fragmented", from_router(&packet), Expect::Redirect(inner, MARK));
    services(false).node.check(Program::TcUnderlay, &[fragmented]);
    let icmp_error = frames::packet_too_big(&packet, node_ip(1, false), 1280);
    let too_big = Expect::Redirect(frame(OUR_MAC, ROUTER_MAC, &icmp_error), 0);
    services(true).node.check(Program::TcUnderlay, &[case("rejected", from_router(&packet), too_big)]);
}
