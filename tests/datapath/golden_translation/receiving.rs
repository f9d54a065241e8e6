//! What a node makes of translated packets, and of forged ones.

use std::net::IpAddr;

use etherparse::{Ipv4Header, TcpOptionElement};
use overlay_abi::{DropReason, gateway_mac, ingress_mac};
use overlay_api::model::{Affinity, TunnelStage, Vni};
use overlay_core::datapath::reconcile::tables::{BackendEntry, Program, ServiceAction, Source, TableAction};
use overlay_core::datapath::tunnel::number;

use super::{segment, translated};
use crate::frames::{IpPacket, Mac, frame};
use crate::golden_mesh::{FIRST_PORT, TARGET_PORT, client, from_router, node_ip};
use crate::golden_tunnel::{TUNNEL, set_stage};
use crate::lab::{self, address};
use crate::node::{Case, DROP, Expect, PASS, REDIRECT, TestNode, mac, vtep};
use crate::services::{TestServices, vip};

/// A copy of network 100, and the numbers of the VTEPs 2 and 3.
const VNI: u32 = 0x6d_d064;
const NODE_2: u32 = 0x222_2228;
const NODE_3: u32 = 0x333_3338;

/// A node whose endpoint 0 is in the network [`VNI`]. Service 1 has that endpoint as its backend, and service 2 has endpoint 2.
fn node(underlay6: bool) -> TestNode {
    let (mut services, vni) = (TestServices::new(underlay6), Vni::new(VNI).unwrap());
    for (service, endpoint) in [(1, 0), (2, 2)] {
        services.add_service(service, &[endpoint], Affinity::None);
        services.publish(service, &[endpoint], FIRST_PORT + endpoint as u16, TARGET_PORT);
    }
    services.add_host_address(node_ip(1, false));
    let mut node = services.node;
    let (tables, services) = (node.data_path.observe().unwrap(), node.data_path.observe_services().unwrap());
    let ep0 = node.netns.ifindex("ep0");
    let fdb = tables.fdb.iter().map(|((_, mac), to)| TableAction::PutFdb(vni, *mac, *to));
    let neighbours = tables.neighbours.iter().map(|((_, ip), mac)| TableAction::PutNeighbour(vni, *ip, *mac));
    for action in fdb.chain(neighbours).chain([
        TableAction::PutNetwork(vni, tables.networks[&lab::vni()]),
        TableAction::PutSource(ep0, Source { vni, ..tables.sources[&ep0] }),
    ]) {
        node.data_path.apply(&action).unwrap();
    }
    let backends = services
        .backends
        .iter()
        .map(|(slot, it)| ServiceAction::PutBackend(*slot, BackendEntry { vni, ..*it }));
    let local =
        services.local_backends.iter().map(|((_, mac), it)| ServiceAction::PutLocalBackend(vni, *mac, *it));
    let vips = services.vips.iter().map(|((_, ip), it)| ServiceAction::PutVip(vni, *ip, *it));
    backends.chain(local).chain(vips).for_each(|action| node.data_path.apply_service(&action).unwrap());
    set_stage(&mut node, TunnelStage::Exclusive);
    node.data_path
        .set_translations(&[(NODE_2, vtep(2, underlay6)), (NODE_3, vtep(3, underlay6))].into())
        .unwrap();
    node
}

/// This node's end of a packet, if the underlay is IPv4.
fn here(mac: Mac) -> (u32, Mac) {
    (number(vtep(1, false)), mac)
}

fn from_tunnel(name: &'static str, packet: &IpPacket, expect: Expect) -> Case {
    Case::new(name, TUNNEL, packet.bytes(), expect)
}

fn between(from: usize, to: usize, v6: bool) -> IpPacket {
    segment((address(from, v6), 80), (address(to, v6), 40_000))
}

/// Runs a packet whose result other tests compare, and returns that.
fn redirect(node: &mut TestNode, program: Program, device: &'static str, packet: &[u8]) -> Vec<u8> {
    let output = node.run(program, &Case::new("any", device, Vec::new(), Expect::Pass), packet);
    assert_eq!(output.verdict, REDIRECT, "{:?}", output.dropped);
    output.packet
}

/// Checks a case, and that no part of its packet gets anywhere. The kernel's test wants an IPv6 header behind 14 bytes.
fn check(node: &mut TestNode, case: &Case) {
    for length in 54..case.packet.len() {
        let output = node.run_without_counters(Program::TcEthernet, case, &case.packet[..length]);
        assert_eq!(output.verdict, DROP, "{}, {length} bytes", case.name);
    }
    node.check_case(Program::TcEthernet, case);
}

#[test]
fn an_endpoint_gets_the_frame_that_was_sent() {
    for underlay6 in [false, true] {
        let mut node = node(underlay6);
        for v6 in [false, true] {
            let forwarded = segment((address(77, v6), 80), (address(0, v6), 40_000));
            let marked = between(2, 0, v6).with(|ip| (ip.ecn, ip.ttl) = (3, 1));
            for (from, packet) in [(2, between(2, 0, v6)), (2, marked), (5, forwarded)] {
                let sent =
                    translated(VNI, (NODE_2, mac(from)), (number(vtep(1, underlay6)), mac(0)), &packet);
                let case =
                    from_tunnel("segment", &sent, Expect::Redirect(frame(mac(from), mac(0), &packet), 0));
                check(&mut node, &case);
                check(&mut node, &case.gso_size(8));
            }
        }
    }
}

#[test]
fn a_syn_invites_no_segments_of_a_size_that_is_slow_in_wireguard_go() {
    let mut node = node(false);
    for v6 in [false, true] {
        let syn = |mss| {
            IpPacket::segment((address(2, v6), 40_000), (address(0, v6), 80), b"", |header| {
                header.syn = true;
                header.set_options(&[TcpOptionElement::MaximumSegmentSize(mss)]).unwrap();
            })
        };
        for (sent, received) in [(1316, 1316), (1317, 1316), (1332, 1316), (1333, 1333)] {
            let packet = translated(VNI, (NODE_2, mac(2)), here(mac(0)), &syn(sent));
            let expect = Expect::Redirect(frame(mac(2), mac(0), &syn(received)), 0);
            check(&mut node, &from_tunnel("SYN", &packet, expect));
        }
    }
}

#[test]
fn the_dscp_returns_to_the_ipv4_header() {
    let mut packet = translated(VNI, (NODE_2, mac(2)), here(mac(0)), &between(2, 0, false)).bytes();
    packet[..2].copy_from_slice(&[0x6b, 0x90]);
    let frame = redirect(&mut node(false), Program::TcEthernet, TUNNEL, &packet);
    let (header, _) = Ipv4Header::from_slice(&frame[14..]).unwrap();
    assert_eq!((frame[15], header.header_checksum), (0xb9, header.calc_header_checksum()));
}

#[test]
fn a_backends_reply_comes_from_the_virtual_address() {
    let mut node = node(false);
    for v6 in [false, true] {
        let own = (address(0, v6), 40_000);
        let request = frame(mac(0), gateway_mac(VNI), &segment(own, (vip(2, v6), 80)));
        redirect(&mut node, Program::TcEndpoint, "ep0", &request);
        let reply = translated(VNI, (NODE_2, mac(2)), here(mac(0)), &between(2, 0, v6));
        let expect = Expect::Redirect(frame(mac(2), mac(0), &segment((vip(2, v6), 80), own)), 0);
        check(&mut node, &from_tunnel("reply", &reply, expect));
    }
}

#[test]
fn a_client_reaches_its_backend_and_names_the_way_back() {
    let (mut node, asked) = (node(false), (node_ip(2, false), FIRST_PORT));
    let backend = (address(0, false), TARGET_PORT);
    for (port, source, returns) in [(40_000, gateway_mac(VNI), false), (40_001, ingress_mac(VNI), true)] {
        let client = (client(false).0, port);
        let request = translated(VNI, (NODE_3, source), here(mac(0)), &segment(client, asked));
        let expect = Expect::Redirect(frame(gateway_mac(VNI), mac(0), &segment(client, backend)), 0);
        check(&mut node, &from_tunnel("request", &request, expect));
        let reply = frame(mac(0), gateway_mac(VNI), &segment(backend, client));
        let sent = redirect(&mut node, Program::TcEndpoint, "ep0", &reply);
        let destination = IpAddr::from(*sent[30..].first_chunk::<4>().unwrap());
        assert_eq!(destination, if returns { vtep(3, false) } else { client.0 });
    }
}

#[test]
fn the_ingress_node_forwards_a_reply_only_from_the_backends_node() {
    let (mut node, asked) = (node(false), (node_ip(1, false), FIRST_PORT + 2));
    redirect(&mut node, Program::TcUnderlay, "under0", &from_router(&segment(client(false), asked)));
    let reply = segment(asked, client(false));
    let from = |number| translated(VNI, (number, mac(2)), here(gateway_mac(VNI)), &reply).bytes();
    let sent = redirect(&mut node, Program::TcEthernet, TUNNEL, &from(NODE_2));
    assert_eq!(sent[14..], reply.clone().with(|ip| ip.ttl -= 1).bytes());
    let case = Case::new("from another node", TUNNEL, from(NODE_3), Expect::Pass);
    assert_eq!(node.run(Program::TcEthernet, &case, &case.packet).verdict, DROP);
}

#[test]
fn forged_packets_are_dropped() {
    use DropReason::{NotForTunnel, NotHere, NotOwner, SpoofedInner, UnknownNetwork, UnknownVtep};

    let mut node = node(false);
    for v6 in [false, true] {
        let (packet, from, to) = (between(2, 0, v6), (NODE_2, mac(2)), here(mac(0)));
        let valid = translated(VNI, from, to, &packet);
        for (name, forged, reason) in [
            ("another node's endpoint", translated(VNI, (NODE_3, mac(2)), to, &packet), NotOwner),
            ("this node's endpoint", translated(VNI, (NODE_2, mac(1)), to, &between(1, 0, v6)), NotOwner),
            ("another endpoint's address", translated(VNI, from, to, &between(3, 0, v6)), SpoofedInner),
            ("another network", translated(VNI + 1, from, to, &packet), UnknownNetwork),
            ("an unknown number", translated(VNI, (0x999_9998, mac(2)), to, &packet), UnknownVtep),
            ("for another node", translated(VNI, from, (NODE_3, mac(0)), &packet), NotForTunnel),
            ("for another node's endpoint", translated(VNI, from, here(mac(3)), &packet), NotHere),
            ("for a group", translated(VNI, from, here([0xff; 6]), &packet), NotForTunnel),
            ("for the host", valid.clone().with(|ip| ip.destination = vtep(1, true)), NotForTunnel),
            ("UDP", valid.clone().with(|ip| ip.protocol = 17), NotForTunnel),
            ("without a whole TCP header", valid.clone().with(|ip| ip.payload.truncate(19)), NotForTunnel),
        ] {
            check(&mut node, &from_tunnel(name, &forged, Expect::Drop(reason)));
        }
    }
}

#[test]
fn no_other_device_takes_a_translated_packet() {
    let (mut node, packet) =
        (node(false), translated(VNI, (NODE_2, mac(2)), here(mac(0)), &between(2, 0, false)));
    node.check_once(Program::TcUnderlay, &Case::new("card", "under0", from_router(&packet), Expect::Pass));
    let case = Case::new("another VPN", "ep2", packet.bytes(), Expect::Pass);
    let output = node.run(Program::TcEthernet, &case, &case.packet);
    assert_eq!((output.verdict, &output.packet[14..]), (PASS, &*case.packet));
}
