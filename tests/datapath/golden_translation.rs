//! Golden packets for TCP that goes through the tunnel without VXLAN.
//!
//! The kernel's test takes the bytes 12 and 13 of any packet for its ethertype. On the tunnel, these belong to the source address.
//! So the tests that run there choose addresses, numbers and a VNI that spell the right ethertype.

mod agreement;
mod receiving;
mod sending;

use std::net::{IpAddr, Ipv6Addr};

use etherparse::TcpHeader;
use overlay_api::model::TunnelStage;
use overlay_core::datapath::reconcile::tables::Program;
use overlay_core::datapath::tunnel::number;

use crate::frames::{IpPacket, Mac, ethernet, vxlan};
use crate::golden_tunnel::{TUNNEL, set_stage};
use crate::lab::{DATA_PORT, ip};
use crate::node::{Case, Expect, MARK, PASS, TestNode, vtep};

const REQUEST: u8 = 1;
const REPLY: u8 = 2;

/// What an echo says about translated packets.
const NO_OFFER: u8 = 0;
const WANTED: u8 = 1;
const OFFER: u8 = 2;

/// The VTEP of a peer whose packets the kernel's test understands.
fn peer(underlay6: bool) -> IpAddr {
    ip(if underlay6 { "2001:db8:86dd::2" } else { "8.0.0.2" })
}

fn segment(from: (IpAddr, u16), to: (IpAddr, u16)) -> IpPacket {
    IpPacket::segment(from, to, b"an odd question", |header| header.ack = true)
}

/// The packet that stands for a segment in a frame. Each end has the number of its node, and its MAC address.
fn translated(vni: u32, from: (u32, Mac), to: (u32, Mac), packet: &IpPacket) -> IpPacket {
    let end = |(number, mac): (u32, Mac), vni_half: u32, address: IpAddr| {
        let mac = mac.into_iter().fold(0, |bits, byte| bits << 8 | u128::from(byte));
        let last = match address {
            IpAddr::V4(address) => address.to_bits(),
            IpAddr::V6(address) => address.to_bits() as u32,
        };
        0xff << 120 | u128::from(number) << 92 | u128::from(vni_half) << 80 | mac << 32 | u128::from(last)
    };
    let source = end(from, vni >> 12, packet.source) | u128::from(packet.source.is_ipv6()) << 72;
    let [source, destination] =
        [source, end(to, vni & 0xfff, packet.destination)].map(|bits| Ipv6Addr::from_bits(bits).into());
    let (header, payload) = TcpHeader::from_slice(&packet.payload).unwrap();
    let ports = (header.source_port, header.destination_port);
    let payload =
        IpPacket::segment((source, ports.0), (destination, ports.1), payload, |it| *it = header).payload;
    IpPacket { source, destination, payload, ..packet.clone() }
}

fn echo(from: IpAddr, to: IpAddr, kind: u8, offer: u8) -> IpPacket {
    let body = [&[0, kind][..], &[0; 24]].concat();
    IpPacket::udp(from, to, DATA_PORT, &vxlan(8, 0, &ethernet([0; 6], [0, 0, 0, 0, 0, offer], 0x88b5, &body)))
}

/// Lets an echo for the peer enter the tunnel, and returns what it says there.
fn send_echo(node: &mut TestNode, underlay6: bool, kind: u8, offer: u8) -> u8 {
    // The program does not look at the source.
    let bytes = |offer| echo(peer(underlay6), peer(underlay6), kind, offer).bytes();
    let case = Case::new("echo", TUNNEL, bytes(offer), Expect::Pass).mark(MARK);
    let output = node.run(Program::TcVpnGuard, &case, &case.packet);
    assert_eq!(output.verdict, PASS);
    [NO_OFFER, WANTED, OFFER].into_iter().find(|said| bytes(*said) == output.packet).unwrap()
}

/// Lets an echo of the peer come out of the tunnel.
fn receive_echo(node: &mut TestNode, underlay6: bool, offer: u8) {
    let packet = echo(peer(underlay6), vtep(1, underlay6), REPLY, offer);
    let case = Case::new("echo", TUNNEL, packet.bytes(), Expect::Pass);
    assert_eq!(node.run(Program::TcEthernet, &case, &case.packet).verdict, PASS);
}

/// Gives the node a tunnel, and lets it agree with the peer on translated packets.
fn agree(node: &mut TestNode, underlay6: bool) {
    set_stage(node, TunnelStage::Exclusive);
    node.data_path.set_translations(&[(number(peer(underlay6)), peer(underlay6))].into()).unwrap();
    send_echo(node, underlay6, REQUEST, WANTED);
    receive_echo(node, underlay6, OFFER);
}
