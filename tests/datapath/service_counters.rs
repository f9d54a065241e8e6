//! What the programs count for services: clients' packets for each backend, and drops for each service and reason.

use std::net::IpAddr;

use overlay_abi::DropReason;
use overlay_abi::services::Counter;
use overlay_api::model::Affinity;
use overlay_core::datapath::reconcile::tables::{Program, ServiceAction};

use crate::frames::{IpPacket, frame};
use crate::lab::{address, ip};
use crate::node::{Case, Expect, mac};
use crate::services::{self, TestServices, backend_slot, vip};

/// A published service whose only backend is [`BACKEND`].
const SERVICE: u8 = 1;
/// An endpoint on a peer.
const BACKEND: usize = 3;
/// The published port of a service is this number plus the service's number.
const BASE_PORT: u16 = 8000;
const SERVICE_WITHOUT_BACKEND: u8 = 2;
/// The length of the IPv4 header and the UDP header together.
const HEADERS: usize = 28;

fn services() -> TestServices {
    let mut services = TestServices::new(false);
    for (service, endpoints) in [(SERVICE, &[BACKEND][..]), (SERVICE_WITHOUT_BACKEND, &[])] {
        services.add_service(service, endpoints, Affinity::None);
        services.publish(service, endpoints, BASE_PORT + u16::from(service), 80);
    }
    services.add_host_address(host_ip());
    services
}

fn host_ip() -> IpAddr {
    ip("198.51.100.1")
}

/// A client's packet to a service's published port. Its length includes the IP header.
fn request(from: u16, service: u8, length: usize) -> IpPacket {
    let to = (host_ip(), BASE_PORT + u16::from(service));
    IpPacket::datagram((ip("203.0.113.9"), from), to, &vec![0; length - HEADERS])
}

fn send(services: &mut TestServices, packet: &IpPacket, gso_segments: u32) {
    let mut case = Case::new("request", "under0", frame(mac(8), mac(9), packet), Expect::Pass);
    case = case.gso_segs(gso_segments);
    services.node.run(Program::TcUnderlay, &case, &case.packet);
}

fn backend_counter(services: &TestServices) -> Counter {
    let slot = backend_slot(BACKEND);
    services.node.data_path.observer().counters([slot]).unwrap()[&slot]
}

fn service_drops(services: &TestServices) -> Vec<(u8, DropReason, u64)> {
    let drops = services.node.data_path.observer().service_drops().unwrap();
    let slots = [SERVICE, SERVICE_WITHOUT_BACKEND].map(|service| (services::service_slot(service), service));
    let service_number = |slot| slots.iter().find(|(known, _)| *known == slot).unwrap().1;
    drops.into_iter().map(|((slot, reason), count)| (service_number(slot), reason, count)).collect()
}

#[test]
fn client_packets_are_counted_for_their_backend() {
    let mut services = services();
    send(&mut services, &request(40_000, SERVICE, 100), 0);
    send(&mut services, &request(40_000, SERVICE, 200), 0);
    assert_eq!(backend_counter(&services), Counter { flows: 1, packets: 2, bytes: 300 });
    send(&mut services, &request(40_001, SERVICE, 300), 3);
    assert_eq!(backend_counter(&services), Counter { flows: 2, packets: 5, bytes: 600 });

    let packet = IpPacket::datagram((address(0, false), 40_000), (vip(SERVICE, false), 80), b"12");
    let gateway = overlay_abi::gateway_mac(100);
    let case = Case::new("request", "ep0", frame(mac(0), gateway, &packet), Expect::Pass);
    services.node.run(Program::TcEndpoint, &case, &case.packet);
    assert_eq!(backend_counter(&services), Counter { flows: 3, packets: 6, bytes: 630 });
    assert!(service_drops(&services).is_empty());
}

#[test]
fn drops_are_counted_for_their_service() {
    let mut services = services();
    for _ in 0..2 {
        send(&mut services, &request(40_000, SERVICE_WITHOUT_BACKEND, 100), 0);
    }
    assert_eq!(service_drops(&services), [(SERVICE_WITHOUT_BACKEND, DropReason::NoBackend, 2)]);
    let packet = IpPacket::new(address(0, false), vip(SERVICE, false), 132, &[0; 20]);
    let packet = frame(mac(0), overlay_abi::gateway_mac(100), &packet);
    let case = Case::new("neither TCP nor UDP", "ep0", packet, Expect::Pass);
    services.node.run(Program::TcEndpoint, &case, &case.packet);
    let expected = [(SERVICE, DropReason::NotServed, 1), (SERVICE_WITHOUT_BACKEND, DropReason::NoBackend, 2)];
    assert_eq!(service_drops(&services), expected);
}

#[test]
fn counters_start_at_zero_when_a_slot_is_reused() {
    let mut services = services();
    send(&mut services, &request(40_000, SERVICE, 100), 0);
    send(&mut services, &request(40_000, SERVICE_WITHOUT_BACKEND, 100), 0);
    services.set_backend(SERVICE, BACKEND);
    services.add_service(SERVICE_WITHOUT_BACKEND, &[], Affinity::None);
    assert_eq!(backend_counter(&services).packets, 1, "the slot has the same backend, so its counter stays");
    assert_eq!(service_drops(&services).len(), 1, "the slot has the same service, so its counter stays");

    services.set_backend(SERVICE_WITHOUT_BACKEND, BACKEND);
    assert_eq!(backend_counter(&services), Counter::default());
    services.apply(&ServiceAction::DeleteService(services::service_slot(SERVICE_WITHOUT_BACKEND)));
    services.add_service(SERVICE_WITHOUT_BACKEND, &[], Affinity::None);
    assert!(service_drops(&services).is_empty());
}
