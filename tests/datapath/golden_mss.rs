//! Golden packets for TCP's maximum segment size (MSS). The data path lowers the MSS option of SYN packets wherever the
//! peer's segments will be encapsulated, so that they fit.

use std::net::IpAddr;

use etherparse::TcpHeader;
use overlay_abi::gateway_mac;
use overlay_api::model::Affinity;
use overlay_core::datapath::reconcile::tables::Program;

use crate::frames::{IpPacket, frame};
use crate::golden_endpoint::expect_encap_to;
use crate::golden_mesh::{client, from_router, node_ip};
use crate::lab::address;
use crate::node::{Case, Expect, MARK, mac};
use crate::services::{TestServices, vip};

const VNI: u32 = 100;
const SERVICE: u8 = 1;
const PORT: u16 = 8000;
const TARGET_PORT: u16 = 80;

/// The largest inner packet that fits to the remote backend, in bytes.
const PATH_MTU: u16 = 1280;
/// The network's MTU in bytes.
const NETWORK_MTU: u16 = 1450;

/// TCP options with an MSS option at each possible position.
fn options_with_mss(mss: u16) -> [Vec<u8>; 4] {
    let [high, low] = mss.to_be_bytes();
    [
        vec![2, 4, high, low],
        vec![1, 2, 4, high, low, 1, 1, 0],
        vec![8, 10, 1, 2, 3, 4, 5, 6, 7, 8, 1, 2, 4, high, low, 0],
        vec![4, 2, 3, 3, 7, 2, 4, high, low, 0, 0, 0],
    ]
}

/// TCP options without an MSS option, or with an invalid one.
fn options_without_mss() -> [Vec<u8>; 5] {
    let behind_many_nops = [&[1; 8][..], &[2, 4, 0xff, 0xff]].concat();
    [
        vec![],
        vec![0, 2, 4, 0xff, 0xff, 0, 0, 0],
        vec![2, 3, 0xff, 0],
        vec![3, 0, 2, 4, 0xff, 0xff, 0, 0],
        behind_many_nops,
    ]
}

fn syn(header: &mut TcpHeader) {
    header.syn = true;
}

fn syn_ack(header: &mut TcpHeader) {
    (header.syn, header.ack) = (true, true);
}

fn ack(header: &mut TcpHeader) {
    header.ack = true;
}

fn segment(from: (IpAddr, u16), to: (IpAddr, u16), options: &[u8], flags: fn(&mut TcpHeader)) -> IpPacket {
    IpPacket::segment(from, to, b"", |header| {
        flags(header);
        header.set_options_raw(options).unwrap();
    })
}

/// The largest segment that fits into a packet of `mtu` bytes.
fn max_mss(mtu: u16, v6: bool) -> u16 {
    mtu - if v6 { 60 } else { 40 }
}

/// A service whose backend is on the node that packets of [`PATH_MTU`] bytes reach, and one with a local backend.
fn services() -> TestServices {
    let mut services = TestServices::new(false);
    services.add_service(SERVICE, &[3], Affinity::None);
    services.add_service(SERVICE + 1, &[0], Affinity::None);
    services.publish(SERVICE + 1, &[0], PORT, TARGET_PORT);
    for v6 in [false, true] {
        services.add_host_address(node_ip(1, v6));
    }
    services
}

#[test]
fn a_syn_to_a_peer_gets_the_mss_of_the_path() {
    let mut cases = Vec::new();
    for v6 in [false, true] {
        let (source, destination) = ((address(0, v6), 40_000), (address(3, v6), TARGET_PORT));
        let mut case = |name, sent: IpPacket, expected: IpPacket| {
            let expect = expect_encap_to(3, &frame(mac(0), mac(3), &expected), 0, false);
            cases.push(Case::new(name, "ep0", frame(mac(0), mac(3), &sent), expect));
        };
        let lowered = options_with_mss(max_mss(PATH_MTU, v6));
        for flags in [syn, syn_ack] {
            for high in [max_mss(PATH_MTU, v6) + 1, 1460, u16::MAX] {
                for (sent, expected) in options_with_mss(high).iter().zip(&lowered) {
                    case(
                        "MSS too large",
                        segment(source, destination, sent, flags),
                        segment(source, destination, expected, flags),
                    );
                }
            }
            for low in options_with_mss(max_mss(PATH_MTU, v6)).iter().chain(&options_with_mss(536)) {
                case(
                    "MSS fits",
                    segment(source, destination, low, flags),
                    segment(source, destination, low, flags),
                );
            }
            for none in options_without_mss() {
                case(
                    "no MSS",
                    segment(source, destination, &none, flags),
                    segment(source, destination, &none, flags),
                );
            }
        }
        for high in options_with_mss(1460) {
            case(
                "not a SYN",
                segment(source, destination, &high, ack),
                segment(source, destination, &high, ack),
            );
        }
    }
    let mut services = services();
    services.node.check(Program::TcEndpoint, &cases);
}

#[test]
fn a_syn_to_a_virtual_address_gets_the_mss_of_the_path() {
    let mut cases = Vec::new();
    for v6 in [false, true] {
        let (client, backend) = ((address(0, v6), 40_000), (address(3, v6), TARGET_PORT));
        for (high, low) in options_with_mss(1460).iter().zip(&options_with_mss(max_mss(PATH_MTU, v6))) {
            let sent = segment(client, (vip(SERVICE, v6), TARGET_PORT), high, syn);
            let expected = frame(mac(0), mac(3), &segment(client, backend, low, syn));
            let expect = expect_encap_to(3, &expected, 0, false);
            cases.push(Case::new("SYN", "ep0", frame(mac(0), gateway_mac(VNI), &sent), expect));
        }
    }
    let mut services = services();
    services.node.check(Program::TcEndpoint, &cases);
}

#[test]
fn a_syn_ack_to_a_client_gets_the_mss_of_the_network() {
    let mut services = services();
    for v6 in [false, true] {
        let (frontend, backend) = ((node_ip(1, v6), PORT), (address(0, v6), TARGET_PORT));
        let request = segment(client(v6), frontend, &[], syn);
        let delivered = frame(gateway_mac(VNI), mac(0), &segment(client(v6), backend, &[], syn));
        let request = Case::new("SYN", "under0", from_router(&request), Expect::Redirect(delivered, 0));
        services.node.check(Program::TcUnderlay, &[request]);
        let mut cases = Vec::new();
        for (high, low) in options_with_mss(1460).iter().zip(&options_with_mss(max_mss(NETWORK_MTU, v6))) {
            let sent = frame(mac(0), gateway_mac(VNI), &segment(backend, client(v6), high, syn_ack));
            let to_client = segment(frontend, client(v6), low, syn_ack).with(|ip| ip.ttl -= 1);
            let to_client = Expect::Redirect(frame(mac(0), gateway_mac(VNI), &to_client), MARK);
            cases.push(Case::new("SYN-ACK", "ep0", sent, to_client));
        }
        services.node.check(Program::TcEndpoint, &cases);
    }
}
