//! A backend that refuses a connection while another one is healthy. Its client gets no reset, and tries again.

use std::net::IpAddr;

use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::SourceIp;
use overlay_core::datapath::reconcile::tables::{BackendEntry, Program, ServiceAction, ServiceEntry};

use super::{FIRST_PORT, TARGET_PORT, VNI, case, client, from_router, node_ip, services};
use crate::frames::{IpPacket, frame, tcp_reset};
use crate::lab::address;
use crate::node::{Case, Expect, mac};
use crate::services::{TestServices, backend_slot, service_slot, vip};

/// The service whose backend is endpoint 1, on this node.
const SERVICE: u8 = 2;
const PORT: u16 = FIRST_PORT + 1;

fn syn(from: (IpAddr, u16), to: (IpAddr, u16)) -> IpPacket {
    IpPacket::segment(from, to, b"", |header| header.syn = true)
}

/// Sends a client's SYN to the published port, or endpoint 0's to the virtual address. Returns what the node makes of it.
fn connect(services: &mut TestServices, to_vip: bool, v6: bool) -> Vec<u8> {
    let (program, case) = if to_vip {
        let request = syn((address(0, v6), 40_000), (vip(SERVICE, v6), TARGET_PORT));
        (
            Program::TcEndpoint,
            Case::new("SYN", "ep0", frame(mac(0), gateway_mac(VNI), &request), Expect::Pass),
        )
    } else {
        (
            Program::TcUnderlay,
            case("SYN", from_router(&syn(client(v6), (node_ip(1, v6), PORT))), Expect::Pass),
        )
    };
    services.node.run(program, &case, &case.packet).packet
}

/// How many of the backend's resets are dropped before the client gets one.
fn held_resets(services: &mut TestServices, to_vip: bool, v6: bool) -> usize {
    let (from, to) = if to_vip { ((address(0, v6), 40_000), mac(0)) } else { (client(v6), gateway_mac(VNI)) };
    let reset = frame(mac(1), to, &tcp_reset(&syn(from, (address(1, v6), TARGET_PORT))));
    let reset = Case::new("reset", "ep1", reset, Expect::Pass);
    if to_vip && v6 {
        connect(services, to_vip, v6);
        let accepted = IpPacket::segment((address(1, v6), TARGET_PORT), from, b"", |header| {
            (header.syn, header.ack) = (true, true);
        });
        let accepted =
            Case::new("the port has accepted IPv6", "ep1", frame(mac(1), to, &accepted), Expect::Pass);
        services.node.run(Program::TcEndpoint, &accepted, &accepted.packet);
    }
    let is_held = |_: &u8| {
        connect(services, to_vip, v6);
        services
            .node
            .run(Program::TcEndpoint, &reset, &reset.packet)
            .dropped
            .contains_key(&DropReason::ResetHeld)
    };
    (0..10).take_while(is_held).count()
}

/// Says how many containers accept new flows, and whether endpoint 1 is among them.
fn set_accepting(services: &mut TestServices, accepting: u8, accepts: bool) {
    let tables = services.node.data_path.observe_services().unwrap();
    let (service, backend) = (service_slot(SERVICE), backend_slot(1));
    services
        .apply(&ServiceAction::PutService(service, ServiceEntry { accepting, ..tables.services[&service] }));
    services
        .apply(&ServiceAction::PutBackend(backend, BackendEntry { accepts, ..tables.backends[&backend] }));
}

#[test]
fn a_few_resets_are_held_while_another_backend_is_healthy() {
    let mut services = services(false);
    for (accepting, accepts, expected) in
        [(1, true, [0, 0]), (2, true, [2, 1]), (1, false, [2, 1]), (0, false, [0, 0])]
    {
        set_accepting(&mut services, accepting, accepts);
        for v6 in [false, true] {
            let held = [false, true].map(|to_vip| held_resets(&mut services, to_vip, v6));
            assert_eq!(held, expected, "{accepting} accept, this one: {accepts}");
        }
    }
}

#[test]
fn a_repeated_syn_leaves_a_backend_that_accepts_no_more() {
    let mut services = services(false);
    services.source_ip = SourceIp::Snat;
    let is_local = |services: &mut TestServices| {
        [false, true].map(|to_vip| connect(services, to_vip, false)[..6] == mac(1))
    };
    services.publish(SERVICE, &[1], PORT, TARGET_PORT);
    assert_eq!(is_local(&mut services), [true; 2]);
    services.set_backend(SERVICE, 2);
    services.publish(SERVICE, &[2], PORT, TARGET_PORT);
    services.set_vip_backends(SERVICE, &[2]);
    assert_eq!(is_local(&mut services), [true; 2], "the flows have their backend");
    set_accepting(&mut services, 1, false);
    assert_eq!(is_local(&mut services), [false; 2]);
}

#[test]
fn a_handshake_ends_at_its_backend_although_the_table_has_changed() {
    let mut services = services(false);
    let is_local = |services: &mut TestServices, port, is_syn: bool| {
        let segment = IpPacket::segment((client(false).0, port), (node_ip(1, false), PORT), b"", |header| {
            (header.syn, header.ack) = (is_syn, !is_syn);
        });
        let case = case("segment", from_router(&segment), Expect::Pass);
        services.node.run(Program::TcUnderlay, &case, &case.packet).packet[..6] == mac(1)
    };
    services.publish(SERVICE, &[1], PORT, TARGET_PORT);
    assert!(is_local(&mut services, 50_000, true));
    services.set_backend(SERVICE, 2);
    services.publish(SERVICE, &[2], PORT, TARGET_PORT);
    assert!(is_local(&mut services, 50_000, false));
    assert!(!is_local(&mut services, 50_001, true));
}
