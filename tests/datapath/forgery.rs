//! Forged VXLAN packets on a real underlay. Packets that the VXLAN device decapsulates are checked like the others, and
//! local processes can't send to the data port at all.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use overlay_abi::DropReason;
use overlay_api::model::UnderlayFamily;
use overlay_core::datapath::reconcile::tables::Program;
use overlay_harness::socket::retry_on_eintr;

use crate::frames::{IpPacket, frame, vxlan};
use crate::lab::{DATA_PORT, LabNode, TwoNodeLab, address, ip, mac};
use crate::netns::eventually;

const VNI: u32 = 100;

fn send(from: &LabNode, source: IpAddr, to: IpAddr, payload: &[u8]) -> std::io::Result<usize> {
    from.host.enter(|| UdpSocket::bind((source, 0)).unwrap().send_to(payload, (to, DATA_PORT)))
}

/// Sends the payload twice in one GSO packet. tc leaves such packets to the VXLAN device.
fn send_gso_pair(from: &LabNode, source: IpAddr, to: IpAddr, payload: &[u8]) {
    let socket = from.host.enter(|| UdpSocket::bind((source, 0)).unwrap());
    setsockopt(&socket, sockopt::UdpGsoSegment, &i32::try_from(payload.len()).unwrap()).unwrap();
    socket.send_to(&payload.repeat(2), (to, DATA_PORT)).unwrap();
}

#[test]
fn forged_packets_are_dropped_after_the_vxlan_device() {
    for family in [UnderlayFamily::V4, UnderlayFamily::V6] {
        let mut lab = TwoNodeLab::new(family);
        // Without the guard, a process on the peer can send forged packets.
        lab.nodes[1].detach(Program::TcGuard, "under0");
        let [node, peer] = &lab.nodes;
        // The first address is no peer's VTEP. The second one belongs to the node, but is not its VTEP.
        let (unknown_vtep, other_ip) = match family {
            UnderlayFamily::V4 => ("192.0.2.77", "192.0.2.88"),
            UnderlayFamily::V6 => ("2001:db8::77", "2001:db8::88"),
        };
        for (host, address) in [(&peer.host, unknown_vtep), (&node.host, other_ip)] {
            let length = if ip(address).is_ipv4() { "/24" } else { "/64 nodad" };
            host.ip(&format!("addr add {address}{length} dev under0"));
        }
        let (node_mac, peer_mac) = (mac(0).bytes(), mac(1).bytes());
        let packet = IpPacket::udp(address(1, false), address(0, false), 5353, b"hello");
        let valid = frame(peer_mac, node_mac, &packet);
        let spoofed =
            frame(peer_mac, node_mac, &IpPacket::udp(ip("10.1.0.9"), address(0, false), 5353, b"hello"));
        for (vni, source, to, inner, reason) in [
            (101, peer.vtep, node.vtep, &valid, DropReason::UnknownNetwork),
            (VNI, ip(unknown_vtep), node.vtep, &valid, DropReason::UnknownVtep),
            (VNI, peer.vtep, ip(other_ip), &valid, DropReason::NotOurVtep),
            (VNI, peer.vtep, node.vtep, &frame(node_mac, node_mac, &packet), DropReason::NotOwner),
            (VNI, peer.vtep, node.vtep, &spoofed, DropReason::SpoofedInner),
            (VNI, peer.vtep, node.vtep, &frame(peer_mac, [2; 6], &packet), DropReason::UnknownDestination),
            (VNI, peer.vtep, node.vtep, &frame(peer_mac, peer_mac, &packet), DropReason::NotHere),
        ] {
            let before = node.data_path.drops().unwrap();
            send_gso_pair(peer, source, to, &vxlan(8, vni, inner));
            eventually(&format!("{family:?}: {reason:?}; {before:?}"), || {
                let count =
                    |drops: &std::collections::BTreeMap<_, u64>| drops.get(&reason).copied().unwrap_or(0);
                count(&node.data_path.drops().unwrap()) == count(&before) + 2
            });
        }
        let receiver = node.endpoint.enter(|| UdpSocket::bind((address(0, false), 5353)).unwrap());
        receiver.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        send_gso_pair(peer, peer.vtep, node.vtep, &vxlan(8, VNI, &valid));
        let mut buffer = [0; 16];
        let (length, from) = retry_on_eintr(&receiver, || receiver.recv_from(&mut buffer)).unwrap();
        assert_eq!((&buffer[..length], from.ip()), (&b"hello"[..], address(1, false)));
    }
}

#[test]
fn a_local_process_can_not_send_to_the_data_port() {
    for family in [UnderlayFamily::V4, UnderlayFamily::V6] {
        let lab = TwoNodeLab::new(family);
        let [node, peer] = &lab.nodes;
        // The kernel may or may not report the drop to the sender.
        let _ = send(peer, peer.vtep, node.vtep, &vxlan(8, VNI, b"forged"));
        assert_eq!(peer.data_path.drops().unwrap().get(&DropReason::ForeignSender), Some(&1), "{family:?}");
        // A packet to the process's own node does not leave by the underlay device, so it does not pass the guard.
        send(node, node.vtep, node.vtep, &vxlan(8, VNI, b"forged from here")).unwrap();
        eventually(&format!("{family:?}: dropped on arrival"), || {
            node.data_path.drops().unwrap().get(&DropReason::NotFromUnderlay) == Some(&1)
        });
    }
}
