//! Golden packets for an encrypted cluster: what no device but the tunnel's lets in or out. The labs try the tunnel itself.

use std::num::NonZeroU32;

use overlay_abi::{DropReason, mark_for_tunnel};
use overlay_api::model::TunnelStage;
use overlay_core::datapath::reconcile::tables::{NodeEntry, Program, TableAction, TunnelEntry};

use crate::frames::{IpPacket, frame, port_unreachable, vxlan};
use crate::lab::{DATA_PORT, address, ip};
use crate::node::{Case, Expect, MARK, PASS, TestNode, mac, vtep};

/// The device that stands for the tunnel's.
pub(crate) const TUNNEL: &str = "ep3";

/// Gives the node a tunnel at this stage.
pub(crate) fn set_stage(node: &mut TestNode, stage: TunnelStage) {
    let entry = node.data_path.observe().unwrap().node.unwrap();
    let ifindex = NonZeroU32::new(node.netns.ifindex(TUNNEL));
    let tunnel = Some(TunnelEntry { stage, ifindex, address: entry.vtep, gossip_port: 7946, api_port: 2377 });
    node.data_path.apply(&TableAction::PutNode(NodeEntry { tunnel, ..entry })).unwrap();
    assert_eq!(node.data_path.observe().unwrap().node.unwrap().tunnel, tunnel);
}

fn inner() -> Vec<u8> {
    frame(mac(2), mac(0), &IpPacket::udp(address(2, false), address(0, false), 53, &[0x5a; 60]))
}

fn from_peer(underlay6: bool) -> IpPacket {
    IpPacket::udp(vtep(2, underlay6), vtep(1, underlay6), DATA_PORT, &vxlan(8, 100, &inner()))
}

fn on_card(name: &'static str, packet: &IpPacket, expect: Expect) -> Case {
    Case::new(name, "under0", frame(mac(8), mac(9), packet), expect)
}

#[test]
fn only_the_last_stage_refuses_vxlan_in_clear() {
    for underlay6 in [false, true] {
        let (mut node, packet) = (TestNode::new(underlay6), from_peer(underlay6));
        let delivered = on_card("VXLAN", &packet, Expect::Redirect(inner(), 0));
        for stage in [TunnelStage::Receiving, TunnelStage::Sending] {
            set_stage(&mut node, stage);
            node.check_once(Program::TcUnderlay, &delivered);
        }
        set_stage(&mut node, TunnelStage::Exclusive);
        node.check_once(Program::TcUnderlay, &Case { device: TUNNEL, ..delivered });
        node.check_once(Program::TcUnderlay, &on_card("VXLAN", &packet, Expect::Drop(DropReason::InClear)));
        let other = IpPacket::udp(vtep(2, underlay6), vtep(1, underlay6), 7945, &[4; 64]);
        node.check_once(Program::TcUnderlay, &on_card("WireGuard", &other, Expect::Pass));
    }
}

#[test]
fn no_fragment_in_clear_has_the_identification_of_one_from_the_tunnel() {
    let mut node = TestNode::new(false);
    set_stage(&mut node, TunnelStage::Exclusive);
    let later = |packet: &IpPacket, identification| packet.fragments(identification, 4)[1].clone();
    let [first, _] = from_peer(false).fragments(1, 4);
    node.check_once(
        Program::TcUnderlay,
        &on_card("first fragment", &first, Expect::Drop(DropReason::InClear)),
    );
    // The kernel's test takes the start of the source address for an ethertype, and 8.0 is IPv4's.
    let from_tunnel = from_peer(false).with(|packet| packet.source = ip("8.0.0.2"));
    for identification in [0x0123, 0x8123] {
        let case = on_card("later fragment", &later(&from_peer(false), identification), Expect::Pass);
        let output = node.run(Program::TcUnderlay, &case, &case.packet);
        assert_eq!(
            (output.verdict, &output.packet[14..]),
            (PASS, &*later(&from_peer(false), 0x0123).bytes())
        );

        let case =
            Case::new("later fragment", TUNNEL, later(&from_tunnel, identification).bytes(), Expect::Pass);
        let output = node.run(Program::TcEthernet, &case, &case.packet);
        assert_eq!((output.verdict, &output.packet[14..]), (PASS, &*later(&from_tunnel, 0x8123).bytes()));
    }
}

#[test]
fn a_card_lets_out_neither_the_vxlan_devices_packets_nor_errors_about_vxlan() {
    for underlay6 in [false, true] {
        let mut node = TestNode::new(underlay6);
        let error = port_unreachable(&from_peer(underlay6));
        node.check_once(Program::TcGuard, &on_card("error", &error, Expect::Pass));
        set_stage(&mut node, TunnelStage::Sending);
        let to_peer =
            IpPacket::udp(vtep(1, underlay6), vtep(2, underlay6), DATA_PORT, &vxlan(8, 100, &inner()));
        let other = port_unreachable(&IpPacket::udp(vtep(2, underlay6), vtep(1, underlay6), 53, &[0; 8]));
        for case in [
            on_card("error", &error, Expect::Drop(DropReason::InClear)),
            on_card("error about something else", &other, Expect::Pass),
            on_card("fragment", &to_peer.fragments(1, 4)[1], Expect::Drop(DropReason::NoTunnel))
                .mark(mark_for_tunnel(MARK)),
        ] {
            node.check_once(Program::TcGuard, &case);
        }
    }
}
