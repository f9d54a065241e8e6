//! Golden packets for ICMP errors about flows to services. An error must reach the sender of the packet that it quotes,
//! and the quoted addresses and ports must be those that this sender used.

use std::net::IpAddr;

use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::{Affinity, SourceIp};
use overlay_core::datapath::reconcile::tables::Program;

use crate::frames::{self, IpPacket, Mac, frame, icmp_echo, time_exceeded, vxlan};
use crate::golden_endpoint::expect_encap;
use crate::golden_mesh::{L4Protocol, PROTOCOLS, case, client, from_router, node_ip};
use crate::lab::{DATA_PORT, address, ip};
use crate::node::{Case, Expect, MARK, mac, vtep};
use crate::services::{TestServices, vip};

const VNI: u32 = 100;
const TARGET_PORT: u16 = 80;
/// The first published port. The service on port `FIRST_PORT + n` has endpoint `n` as its only backend: 0 and 1 are
/// local, 2 is on a peer. The last one has no backend.
const FIRST_PORT: u16 = 8000;
const PORT_WITHOUT_BACKEND: u16 = 8003;

/// An IP address and a port.
type IpAndPort = (IpAddr, u16);

fn services(source_ip: SourceIp) -> TestServices {
    let mut services = TestServices::new(false);
    services.source_ip = source_ip;
    for (service, endpoints) in [(1, &[0][..]), (2, &[1]), (3, &[2]), (4, &[])] {
        services.add_service(service, endpoints, Affinity::None);
        services.publish(service, endpoints, FIRST_PORT + u16::from(service) - 1, TARGET_PORT);
    }
    for v6 in [false, true] {
        services.add_host_address(node_ip(1, v6));
    }
    services
}

/// The address of a router between the client and the node.
fn router_ip(v6: bool) -> IpAddr {
    ip(if v6 { "2001:db8:e::1" } else { "203.0.113.254" })
}

/// A packet of a flow, as an ICMP error quotes it. The quoted part has no checksum that would depend on the rest.
fn quotable_packet(protocol: L4Protocol, from: IpAndPort, to: IpAndPort) -> IpPacket {
    match protocol {
        L4Protocol::Tcp => protocol.packet(from, to),
        L4Protocol::Udp => IpPacket::new(from.0, to.0, 17, &frames::udp(from.1, to.1, b"lost")),
    }
}

fn from_peer(source: Mac, destination: Mac, packet: &IpPacket) -> Vec<u8> {
    let inner = frame(source, destination, packet);
    from_router(&IpPacket::udp(vtep(2, false), vtep(1, false), DATA_PORT, &vxlan(8, VNI, &inner)))
}

fn from_endpoint(endpoint: usize, packet: &IpPacket) -> Vec<u8> {
    frame(mac(endpoint), gateway_mac(VNI), packet)
}

fn expect_delivery(source: Mac, destination: usize, packet: &IpPacket) -> Expect {
    Expect::Redirect(frame(source, mac(destination), packet), 0)
}

/// Runs a program on a packet and returns the resulting packet.
fn run(services: &mut TestServices, program: Program, device: &'static str, packet: Vec<u8>) -> Vec<u8> {
    let case = Case::new("earlier packet", device, packet, Expect::Pass);
    services.node.run(program, &case, &case.packet).packet
}

#[test]
fn an_external_error_about_a_reply_reaches_the_backend() {
    let mut services = services(SourceIp::Preserve);
    let mut cases = Vec::new();
    for (protocol, v6) in PROTOCOLS {
        let frontend = |endpoint: u16| (node_ip(1, v6), FIRST_PORT + endpoint);
        for from in [router_ip(v6), client(v6).0] {
            let error =
                |endpoint| time_exceeded(from, &quotable_packet(protocol, frontend(endpoint), client(v6)));
            let to_remote = expect_encap(&frame(gateway_mac(VNI), mac(2), &error(2)), 0, false);
            cases.push(case("about a remote backend's reply", from_router(&error(2)), to_remote));
            let backend = (address(1, v6), TARGET_PORT);
            let to_local = time_exceeded(from, &quotable_packet(protocol, backend, client(v6)));
            cases.push(case(
                "about a local backend's reply",
                from_router(&error(1)),
                expect_delivery(gateway_mac(VNI), 1, &to_local),
            ));

            let unknown = Expect::Drop(DropReason::UnknownError);
            cases.push(case(
                "about a service without a backend",
                from_router(&error(PORT_WITHOUT_BACKEND - FIRST_PORT)),
                unknown.clone(),
            ));
            let about_unknown_flow =
                time_exceeded(from, &quotable_packet(protocol, frontend(1), (client(v6).0, 9)));
            cases.push(case("about an unknown flow", from_router(&about_unknown_flow), unknown));

            let passes = |name, packet: &IpPacket| case(name, from_router(packet), Expect::Pass);
            let unpublished = quotable_packet(protocol, (node_ip(1, v6), 9), client(v6));
            cases.push(passes("about a packet of the host itself", &time_exceeded(from, &unpublished)));
            let quoted = quotable_packet(protocol, (node_ip(3, v6), FIRST_PORT + 1), client(v6));
            let about_other_host = time_exceeded(from, &quoted).with(|ip| ip.destination = node_ip(1, v6));
            cases.push(passes("about a packet of another host", &about_other_host));
        }
        cases.push(case(
            "echo request",
            from_router(&icmp_echo(client(v6).0, node_ip(1, v6), false)),
            Expect::Pass,
        ));
        let request = protocol.packet(client(v6), frontend(1));
        run(&mut services, Program::TcUnderlay, "under0", from_router(&request));
    }
    let later_fragment = quotable_packet(L4Protocol::Udp, (node_ip(1, false), FIRST_PORT + 1), client(false))
        .with(|ip| ip.fragment_offset = 4);
    cases.push(case(
        "about a later fragment",
        from_router(&time_exceeded(router_ip(false), &later_fragment)),
        Expect::Pass,
    ));
    services.node.check(Program::TcUnderlay, &cases);
}

#[test]
fn a_forwarded_error_reaches_the_backend_and_a_backends_own_error_comes_from_the_published_address() {
    let mut services = services(SourceIp::Preserve);
    for (protocol, v6) in PROTOCOLS {
        let (frontend, backend) = ((node_ip(2, v6), FIRST_PORT), (address(0, v6), TARGET_PORT));
        let forwarded_error = |from: IpAndPort| {
            from_peer(
                gateway_mac(VNI),
                mac(0),
                &time_exceeded(router_ip(v6), &quotable_packet(protocol, from, client(v6))),
            )
        };
        let unknown_flow =
            case("about an unknown flow", forwarded_error(frontend), Expect::Drop(DropReason::UnknownError));
        services.node.check(Program::TcUnderlay, &[unknown_flow]);

        let request = from_peer(gateway_mac(VNI), mac(0), &protocol.packet(client(v6), frontend));
        run(&mut services, Program::TcUnderlay, "under0", request);
        let delivered = time_exceeded(router_ip(v6), &quotable_packet(protocol, backend, client(v6)));
        let unpublished = (frontend.0, 9);
        let cases = [
            case(
                "forwarded by the ingress node",
                forwarded_error(frontend),
                expect_delivery(gateway_mac(VNI), 0, &delivered),
            ),
            case(
                "about an unpublished port",
                forwarded_error(unpublished),
                Expect::Drop(DropReason::NotPublished),
            ),
        ];
        services.node.check(Program::TcUnderlay, &cases);

        let error_from_backend = time_exceeded(backend.0, &quotable_packet(protocol, client(v6), backend));
        let to_client = time_exceeded(frontend.0, &quotable_packet(protocol, client(v6), frontend))
            .with(|ip| ip.ttl -= 1);
        let to_client = Expect::Redirect(from_endpoint(0, &to_client), MARK);
        let about_unknown_flow =
            time_exceeded(backend.0, &quotable_packet(protocol, (client(v6).0, 9), backend));
        let cases = [
            Case::new("backend's error", "ep0", from_endpoint(0, &error_from_backend), to_client),
            Case::new(
                "about an unknown flow",
                "ep0",
                from_endpoint(0, &about_unknown_flow),
                Expect::Drop(DropReason::Internal),
            ),
        ];
        services.node.check(Program::TcEndpoint, &cases);
    }
}

#[test]
fn errors_about_a_virtual_address_reach_the_client_and_the_backend() {
    let mut services = services(SourceIp::Preserve);
    for (protocol, v6) in PROTOCOLS {
        let client = (address(0, v6), 40_000);
        let [remote, local] = [2, 1].map(|endpoint| (address(endpoint, v6), TARGET_PORT));
        let [vip_remote, vip_local, vip_itself] = [3, 2, 1].map(|service| (vip(service, v6), TARGET_PORT));
        let error = |from: IpAddr, to| time_exceeded(from, &quotable_packet(protocol, client, to));
        let unchanged = error(remote.0, remote);
        let unknown_flow = case(
            "without a flow",
            from_peer(mac(2), mac(0), &unchanged),
            expect_delivery(mac(2), 0, &unchanged),
        );
        services.node.check(Program::TcUnderlay, &[unknown_flow]);
        let error_from_client =
            |to: IpAndPort| time_exceeded(client.0, &quotable_packet(protocol, to, client));
        let dropped = Expect::Drop(DropReason::UnknownError);
        let unknown_flow =
            Case::new("without a flow", "ep0", from_endpoint(0, &error_from_client(vip_remote)), dropped);
        services.node.check(Program::TcEndpoint, &[unknown_flow]);

        for vip in [vip_remote, vip_local, vip_itself] {
            run(&mut services, Program::TcEndpoint, "ep0", from_endpoint(0, &protocol.packet(client, vip)));
        }
        let from_remote = from_peer(mac(2), mac(0), &error(remote.0, remote));
        let delivered = expect_delivery(mac(2), 0, &error(vip_remote.0, vip_remote));
        services.node.check(Program::TcUnderlay, &[case("remote backend's error", from_remote, delivered)]);
        let from_local = frame(mac(1), mac(0), &error(local.0, local));
        let delivered = expect_delivery(mac(1), 0, &error(vip_local.0, vip_local));
        let to_remote = expect_encap(&frame(mac(0), mac(2), &error_from_client(remote)), 0, false);
        // A client that is its own backend received a packet from the virtual address.
        let reversed = (vip_itself.0, client.1);
        let from_itself =
            time_exceeded(client.0, &quotable_packet(protocol, reversed, (client.0, TARGET_PORT)));
        let reversed = time_exceeded(vip_itself.0, &quotable_packet(protocol, client, vip_itself));
        let cases = [
            Case::new("local backend's error", "ep1", from_local, delivered),
            Case::new(
                "client's error about a reply",
                "ep0",
                from_endpoint(0, &error_from_client(vip_remote)),
                to_remote,
            ),
            Case::new(
                "error about a flow to itself",
                "ep0",
                from_endpoint(0, &from_itself),
                expect_delivery(gateway_mac(VNI), 0, &reversed),
            ),
        ];
        services.node.check(Program::TcEndpoint, &cases);
    }
}

#[test]
fn errors_about_snat_flows_reach_both_ends() {
    let mut services = services(SourceIp::Snat);
    for (protocol, v6) in PROTOCOLS {
        let port_of = |frame: &[u8]| {
            let at = if v6 { 54 } else { 34 };
            u16::from_be_bytes([frame[at], frame[at + 1]])
        };
        let (frontend, backend) = ((node_ip(1, v6), FIRST_PORT + 1), (address(1, v6), TARGET_PORT));
        let error = time_exceeded(router_ip(v6), &quotable_packet(protocol, frontend, client(v6)));
        let unknown_flow =
            case("about an unknown flow", from_router(&error), Expect::Drop(DropReason::UnknownError));
        services.node.check(Program::TcUnderlay, &[unknown_flow]);
        let output = run(
            &mut services,
            Program::TcUnderlay,
            "under0",
            from_router(&protocol.packet(client(v6), frontend)),
        );
        let snat_source = (frontend.0, port_of(&output));
        let to_backend = time_exceeded(router_ip(v6), &quotable_packet(protocol, backend, snat_source));
        let to_backend = case(
            "about a local backend's reply",
            from_router(&error),
            expect_delivery(gateway_mac(VNI), 1, &to_backend),
        );
        services.node.check(Program::TcUnderlay, &[to_backend]);
        let error_from_backend = time_exceeded(backend.0, &quotable_packet(protocol, snat_source, backend));
        let to_client = time_exceeded(frontend.0, &quotable_packet(protocol, client(v6), frontend))
            .with(|ip| ip.ttl -= 1);
        let to_client = Expect::Redirect(from_endpoint(1, &to_client), MARK);
        services.node.check(
            Program::TcEndpoint,
            &[Case::new("backend's error", "ep1", from_endpoint(1, &error_from_backend), to_client)],
        );

        // The same with a remote backend. Its node has already rewritten the backend's error, as this node did above.
        let frontend = (node_ip(1, v6), FIRST_PORT + 2);
        let output = run(
            &mut services,
            Program::TcUnderlay,
            "under0",
            from_router(&protocol.packet(client(v6), frontend)),
        );
        let snat_source = (frontend.0, port_of(&output[50..]));
        let error = |to| time_exceeded(router_ip(v6), &quotable_packet(protocol, frontend, to));
        let to_remote = expect_encap(&frame(gateway_mac(VNI), mac(2), &error(snat_source)), 0, false);
        let error_from_backend = time_exceeded(frontend.0, &quotable_packet(protocol, snat_source, frontend));
        let to_client = time_exceeded(frontend.0, &quotable_packet(protocol, client(v6), frontend))
            .with(|ip| ip.ttl -= 1);
        let to_client = Expect::Redirect(frame(mac(2), gateway_mac(VNI), &to_client), MARK);
        let cases = [
            case("about a remote backend's reply", from_router(&error(client(v6))), to_remote),
            case(
                "remote backend's error",
                from_peer(mac(2), gateway_mac(VNI), &error_from_backend),
                to_client,
            ),
        ];
        services.node.check(Program::TcUnderlay, &cases);
    }
}
