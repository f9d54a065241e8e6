//! A full flow table: nobody ends the connections of others by opening many of their own.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use etherparse::TcpHeader;
use overlay_abi::gateway_mac;
use overlay_api::model::Affinity;
use overlay_core::datapath::flows::FlowUser;
use overlay_core::datapath::reconcile::tables::Program;

use crate::frames::{IpPacket, frame, vxlan};
use crate::golden_mesh::{FIRST_PORT, TARGET_PORT, VNI, client, from_router, node_ip, services};
use crate::lab::{self, DATA_PORT, address};
use crate::netns::FLOWS;
use crate::node::{Case, Expect, REDIRECT, mac, vtep};
use crate::services::{TestServices, vip};

/// A service with a virtual address. Its backends are on peers.
const SERVICE: u8 = 9;
const BACKENDS: [usize; 2] = [2, 5];
/// Far more connections than the table holds.
const MANY: u32 = 4 * FLOWS;

pub(crate) type SetFlags = fn(&mut TcpHeader);

pub(crate) const SYN: SetFlags = |header| header.syn = true;
pub(crate) const SYN_ACK: SetFlags = |header| (header.syn, header.ack) = (true, true);
pub(crate) const ACK: SetFlags = |header| header.ack = true;
pub(crate) const FIN: SetFlags = |header| (header.fin, header.ack) = (true, true);

/// Sends a packet into a device, and returns what the program sends on. `None` if it sends nothing.
pub(crate) fn send(
    services: &mut TestServices,
    program: Program,
    device: &'static str,
    frame: &[u8],
) -> Option<Vec<u8>> {
    let case = Case::new("packet", device, frame.to_vec(), Expect::Pass);
    let output = services.node.run(program, &case, frame);
    (output.verdict == REDIRECT).then_some(output.packet)
}

/// Sends a client's segment to the published port of endpoint 0.
pub(crate) fn from_client(services: &mut TestServices, client: (IpAddr, u16), flags: SetFlags) {
    let packet = IpPacket::segment(client, (node_ip(1, false), FIRST_PORT), b"", flags);
    send(services, Program::TcUnderlay, "under0", &from_router(&packet)).expect("the backend gets it");
}

/// Sends endpoint 0's segment to a client. Returns whether the client gets it.
pub(crate) fn reply(services: &mut TestServices, client: (IpAddr, u16), flags: SetFlags) -> bool {
    let packet = IpPacket::segment((address(0, false), TARGET_PORT), client, b"", flags);
    send(services, Program::TcEndpoint, "ep0", &frame(mac(0), gateway_mac(VNI), &packet)).is_some()
}

/// Sends an endpoint's segment to the virtual address, and returns the backend that gets it.
fn ask(services: &mut TestServices, endpoint: usize, port: u16, flags: SetFlags) -> usize {
    let device = ["ep0", "ep1"][endpoint];
    let packet =
        IpPacket::segment((address(endpoint, false), port), (vip(SERVICE, false), TARGET_PORT), b"", flags);
    let frame = frame(mac(endpoint), gateway_mac(VNI), &packet);
    let sent = send(services, Program::TcEndpoint, device, &frame).expect("a backend gets it");
    BACKENDS.into_iter().find(|backend| sent[50..56] == mac(*backend)).expect("one of the backends")
}

/// Sends a backend's packet to an endpoint, and returns whether the endpoint gets it from the virtual address.
fn answer(services: &mut TestServices, backend: usize, endpoint: usize, packet: &IpPacket) -> bool {
    let inner = vxlan(8, VNI, &frame(mac(backend), mac(endpoint), packet));
    let outer = IpPacket::udp(vtep(2, false), vtep(1, false), DATA_PORT, &inner);
    let sent = send(services, Program::TcUnderlay, "under0", &from_router(&outer)).expect("it is delivered");
    IpAddr::from(<[u8; 4]>::try_from(&sent[26..30]).unwrap()) == vip(SERVICE, false)
}

/// The same for a segment.
fn answer_with(services: &mut TestServices, backend: usize, to: (usize, u16), flags: SetFlags) -> bool {
    let ends = ((address(backend, false), TARGET_PORT), (address(to.0, false), to.1));
    answer(services, backend, to.0, &IpPacket::segment(ends.0, ends.1, b"", flags))
}

/// Makes a connection that both ends close.
fn connect_briefly(services: &mut TestServices, endpoint: usize, port: u16) {
    let [.., backend] = [SYN, ACK, FIN].map(|flags| ask(services, endpoint, port, flags));
    assert!(answer_with(services, backend, (endpoint, port), FIN));
}

/// Sends a datagram of the first backend to an endpoint's port, as [`answer`] does.
fn push(services: &mut TestServices, endpoint: usize, port: u16) -> bool {
    let (from, to) = ((address(BACKENDS[0], false), TARGET_PORT), (address(endpoint, false), port));
    answer(services, BACKENDS[0], endpoint, &IpPacket::datagram(from, to, b"!"))
}

/// Sends a datagram to the virtual address, which the first backend answers.
fn exchange(services: &mut TestServices, endpoint: usize, port: u16) {
    let packet =
        IpPacket::datagram((address(endpoint, false), port), (vip(SERVICE, false), TARGET_PORT), b"?");
    let frame = frame(mac(endpoint), gateway_mac(VNI), &packet);
    send(services, Program::TcEndpoint, ["ep0", "ep1"][endpoint], &frame).expect("a backend gets it");
    assert!(push(services, endpoint, port));
}

fn evicted(services: &TestServices) -> BTreeMap<FlowUser, u64> {
    services.node.data_path.observer().evicted_flows().unwrap()
}

/// Many clients have connected at the same time, as after a failure.
#[test]
fn a_flood_ends_no_connection() {
    let mut services = services(false);
    let clients = (0..FLOWS as u16 / 2).map(|n| (client(false).0, 40_000 + n));
    for client in clients.clone() {
        from_client(&mut services, client, SYN);
        assert!(reply(&mut services, client, SYN_ACK));
        from_client(&mut services, client, ACK);
    }
    for n in 0..MANY {
        from_client(&mut services, (Ipv4Addr::from_bits(0xc612_0000 + n).into(), 1024), SYN);
    }
    let lost: Vec<_> = clients.filter(|client| !reply(&mut services, *client, ACK)).collect();
    assert_eq!(lost, []);
    assert_eq!(evicted(&services), BTreeMap::new());
}

#[test]
fn an_endpoint_with_many_connections_ends_only_its_own() {
    let mut services = services(false);
    services.add_service(SERVICE, &BACKENDS, Affinity::None);
    services.set_vip_backends(SERVICE, &BACKENDS[..1]);
    for flags in [SYN, ACK] {
        assert_eq!(ask(&mut services, 0, 40_000, flags), BACKENDS[0]);
    }
    services.set_vip_backends(SERVICE, &BACKENDS[1..]);
    for port in 1024..1024 + MANY as u16 {
        for flags in [SYN, ACK] {
            assert_eq!(ask(&mut services, 1, port, flags), BACKENDS[1]);
        }
    }
    assert_eq!(ask(&mut services, 0, 40_000, ACK), BACKENDS[0]);
    let evicted = evicted(&services);
    assert!(evicted.keys().eq([&FlowUser::Endpoint(lab::vni(), lab::mac(1))]), "{evicted:?}");
}

#[test]
fn short_connections_end_none_of_a_pool() {
    let mut services = services(false);
    services.add_service(SERVICE, &BACKENDS, Affinity::None);
    for port in 40_000..40_000 + FLOWS as u16 / 8 {
        for flags in [SYN, ACK] {
            ask(&mut services, 0, port, flags);
        }
    }
    (1024..1024 + MANY as u16).for_each(|port| connect_briefly(&mut services, 0, port));
    assert_eq!(evicted(&services), BTreeMap::new());
}

/// The connections that both ends have closed are the control: they lose their slots.
#[test]
fn short_connections_end_none_that_is_half_closed() {
    let mut services = services(false);
    services.add_service(SERVICE, &BACKENDS[..1], Affinity::None);
    let (half_closed, closed) = (40_000..40_080, 41_000..41_080);
    for port in half_closed.clone() {
        for flags in [SYN, ACK, FIN] {
            ask(&mut services, 0, port, flags);
        }
    }
    closed.clone().for_each(|port| connect_briefly(&mut services, 0, port));
    (1024..1024 + MANY as u16).for_each(|port| connect_briefly(&mut services, 1, port));
    let mut is_answered = |port: &u16| answer_with(&mut services, BACKENDS[0], (0, *port), ACK);
    assert_eq!(half_closed.filter(&mut is_answered).count(), 80);
    assert!(closed.filter(is_answered).count() < 8);
    assert_eq!(evicted(&services), BTreeMap::new());
}

#[test]
fn exchanges_end_no_idle_connection_and_no_flow_of_another_endpoint() {
    let mut services = services(false);
    services.add_service(SERVICE, &BACKENDS[..1], Affinity::None);
    let mut ports = 40_000..40_100;
    for port in ports.clone() {
        for flags in [SYN, ACK] {
            ask(&mut services, 0, port, flags);
        }
        exchange(&mut services, 1, port);
    }
    services.node.age_flows(20);
    // Half of these become streams.
    assert!(ports.clone().step_by(2).all(|port| push(&mut services, 1, port)));
    (1024..1024 + MANY as u16).for_each(|port| exchange(&mut services, 0, port));
    assert!(ports.clone().all(|port| answer_with(&mut services, BACKENDS[0], (0, port), ACK)));
    assert!(ports.all(|port| push(&mut services, 1, port)));
    assert!(!(1024..1034).all(|port| push(&mut services, 0, port)), "the table was not full");
    assert_eq!(evicted(&services), BTreeMap::new());
}

/// A SYN's flow is the first to go in such a table, but not for the flow of its own replies.
#[test]
fn the_flows_of_one_syn_do_not_evict_each_other() {
    let mut services = services(false);
    services.add_service(SERVICE, &BACKENDS, Affinity::None);
    for port in 1024..1024 + FLOWS as u16 {
        ask(&mut services, 0, port, ACK);
    }
    for port in 40_000..40_100 {
        ask(&mut services, 0, port, SYN);
        let flows = services.node.data_path.flows().unwrap();
        let own = flows.iter().filter(|(key, _)| key.source_port == port || key.destination_port == port);
        assert_eq!(own.count(), 2, "port {port}");
        ask(&mut services, 0, port, ACK);
    }
}

#[test]
fn new_clients_of_a_table_full_of_connections_are_counted() {
    let mut services = services(false);
    let observer = services.node.data_path.observer();
    let clients = |first: u16| (first..first + FLOWS as u16).map(|port| (client(false).0, port));
    // A packet in the middle of a connection stores its flows, too.
    clients(20_000).take(FLOWS as usize / 2).for_each(|client| from_client(&mut services, client, ACK));
    assert_eq!(observer.refused_flows().unwrap(), 0);
    // These take the spare slots.
    clients(25_000).chain(clients(30_000)).for_each(|client| from_client(&mut services, client, ACK));
    let before = observer.refused_flows().unwrap();
    clients(40_000).for_each(|client| from_client(&mut services, client, SYN));
    assert_eq!(observer.refused_flows().unwrap() - before, u64::from(FLOWS));
}
