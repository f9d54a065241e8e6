//! Real traffic between endpoints of two nodes. The kernel's own network stack sends and receives it.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::process::Command;
use std::thread;
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use overlay_api::model::UnderlayFamily;
use overlay_core::datapath::reconcile::groups::{EVERYBODY, Receivers};
use overlay_core::datapath::reconcile::tables::{TableAction, VtepEntry};

use crate::lab::{TwoNodeLab, address, ip, vni};
use crate::netns::{Netns, eventually};

#[test]
fn full_size_pings_and_streams_cross_an_ipv4_underlay() {
    check_traffic(UnderlayFamily::V4);
}

#[test]
fn full_size_pings_and_streams_cross_an_ipv6_underlay() {
    check_traffic(UnderlayFamily::V6);
}

fn check_traffic(family: UnderlayFamily) {
    let lab = TwoNodeLab::new(family);
    for from in 0..2 {
        for v6 in [false, true] {
            let (sender, receiver) = (&lab.nodes[from], &lab.nodes[1 - from]);
            let to = address(1 - from, v6);
            ping(&lab, &sender.endpoint, to);
            let before =
                (sender.host.counter("under0", "tx_bytes"), sender.host.counter("under0", "tx_packets"));
            stream(&lab, &sender.endpoint, &receiver.endpoint, to);
            let bytes = sender.host.counter("under0", "tx_bytes") - before.0;
            let packets = sender.host.counter("under0", "tx_packets") - before.1;
            let large = bytes / packets > u64::from(lab.mtu) * 2;
            assert!(
                large,
                "{bytes} bytes in {packets} packets: they were segmented before the underlay device"
            );
        }
    }
}

/// The receiver's node has more hits than it sends ACKs.
#[test]
fn the_cache_serves_the_merged_packets_of_a_stream() {
    let lab = TwoNodeLab::new(UnderlayFamily::V4);
    let [sender, receiver] = &lab.nodes;
    let counts = || (receiver.data_path.cache_hits().unwrap(), receiver.host.counter("under0", "tx_packets"));
    eventually("hits of merged packets", || {
        let (hits, acks) = counts();
        stream(&lab, &sender.endpoint, &receiver.endpoint, address(1, false));
        let (later_hits, later_acks) = counts();
        later_hits - hits > later_acks - acks + 5
    });
}

/// QUIC sends such bursts. The receiver's kernel must be able to cut them, for a socket that takes single datagrams.
#[test]
fn the_cache_serves_bursts_of_datagrams() {
    [UnderlayFamily::V4, UnderlayFamily::V6].into_iter().for_each(check_bursts);
}

fn check_bursts(family: UnderlayFamily) {
    let lab = TwoNodeLab::new(family);
    let [sender, receiver] = &lab.nodes;
    for v6 in [false, true] {
        let server = receiver.endpoint.enter(|| UdpSocket::bind((address(1, v6), 443)).unwrap());
        server.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        let client = sender.endpoint.enter(|| UdpSocket::bind((address(0, v6), 0)).unwrap());
        setsockopt(&client, sockopt::UdpGsoSegment, &1200).unwrap();
        let hits = receiver.data_path.cache_hits().unwrap();
        for _ in 0..20 {
            client.send_to(&[0x5a; 10 * 1200], server.local_addr().unwrap()).unwrap();
            assert!((0..10).all(|_| server.recv(&mut [0; 2000]).unwrap() == 1200));
        }
        assert!(receiver.data_path.cache_hits().unwrap() >= hits + 10);
    }
    let types = std::fs::read("/sys/kernel/btf/vmlinux").unwrap();
    let can_remove_marks = types.split(|byte| *byte == 0).any(|name| name == b"BPF_F_ADJ_ROOM_DECAP_L4_UDP");
    assert_eq!(receiver.host.counter("vx0", "rx_packets") == 0, can_remove_marks);
}

#[test]
fn endpoints_of_one_node_reach_each_other_and_the_gateway() {
    let mut lab = TwoNodeLab::new(UnderlayFamily::V4);
    let mtu = lab.mtu;
    let second = lab.nodes[0].add_endpoint("ep1", 2, mtu);
    let first = &lab.nodes[0].endpoint;
    for v6 in [false, true] {
        for (from, to, index) in [(first, &second, 2), (&second, first, 0)] {
            ping(&lab, from, address(index, v6));
            stream(&lab, from, to, address(index, v6));
        }
        ping(&lab, first, if v6 { ip("fd00:1::1") } else { ip("10.1.0.1") });
    }
}

/// On each node, another receiver follows the one that is checked. So that gets a copy, and not the packet itself.
#[test]
fn copies_of_a_broadcast_reach_endpoints_on_both_nodes() {
    let (mut lab, nobody) = (TwoNodeLab::new(UnderlayFamily::V4), ip("192.0.2.200"));
    let (mtu, peer) = (lab.mtu, lab.nodes[1].vtep);
    let [near, last] = [0, 1].map(|node| lab.nodes[node].add_endpoint("ep1", 2 + node, mtu));
    lab.nodes[0].apply(TableAction::PutVtep(nobody, VtepEntry { mtu, vpn: None, may_route_directly: false }));
    for node in &mut lab.nodes {
        let devices = ["ep0", "ep1"].map(|device| node.host.ifindex(device)).into();
        let receivers = Receivers { devices, peers: [peer, nobody].into(), ..Receivers::default() };
        node.data_path.set_group((vni(), EVERYBODY), Some(&receivers)).unwrap();
    }
    let bind = |endpoint: &Netns| endpoint.enter(|| UdpSocket::bind("0.0.0.0:4000").unwrap());
    let receivers = [&near, &lab.nodes[1].endpoint, &last].map(bind);
    let sender = lab.nodes[0].endpoint.enter(|| UdpSocket::bind((address(0, false), 0)).unwrap());
    sender.set_broadcast(true).unwrap();
    for message in [vec![1; 100], vec![2; 4000]] {
        sender.send_to(&message, (EVERYBODY, 4000)).unwrap();
        for (number, receiver) in receivers.iter().enumerate() {
            let mut buffer = [0; 5000];
            receiver.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            let length = receiver
                .recv(&mut buffer)
                .unwrap_or_else(|error| panic!("{number}: {error}; {}", lab.drops()));
            assert!(buffer[..length] == message, "receiver {number} has got {length} bytes");
        }
    }
}

/// The path MTU to the peer becomes smaller than the endpoints' MTU while a connection is open. The ICMP errors must
/// make the sender use smaller packets.
#[test]
fn streams_adapt_to_a_smaller_path_mtu() {
    let mut lab = TwoNodeLab::new(UnderlayFamily::V4);
    let mtu = lab.mtu;
    let [first, second] = &mut lab.nodes;
    for v6 in [false, true] {
        let mut set_path_mtu = |mtu| {
            first
                .data_path
                .apply(&TableAction::PutVtep(
                    second.vtep,
                    VtepEntry { mtu, vpn: None, may_route_directly: false },
                ))
                .unwrap();
        };
        set_path_mtu(mtu);
        // A connection that starts after the change would already have a smaller MSS.
        assert!(transfers_intact(&first.endpoint, &second.endpoint, address(1, v6), || set_path_mtu(1300)));
        let route = first.endpoint.run(&format!("ip route get {}", address(1, v6)));
        assert!(route.contains("mtu 1300"), "{route}");
    }
}

/// Sends pings that fill the MTU exactly and may not be fragmented.
fn ping(lab: &TwoNodeLab, from: &Netns, to: IpAddr) {
    let size = lab.mtu - if to.is_ipv6() { 48 } else { 28 };
    let arguments = format!("-c 3 -i 0.01 -W 2 -M do -s {size} {to}");
    let output = from.enter(|| Command::new("ping").args(arguments.split_whitespace()).output().unwrap());
    assert!(output.status.success(), "{}\n{}", String::from_utf8_lossy(&output.stdout), lab.drops());
}

/// Sends a TCP stream, which the sending kernel passes on in packets much larger than the MTU.
fn stream(lab: &TwoNodeLab, from: &Netns, to: &Netns, address: IpAddr) {
    assert!(transfers_intact(from, to, address, || ()), "{}", lab.drops());
}

/// Sends a stream and tells whether it arrives unchanged. `on_connected` runs once the connection is open.
fn transfers_intact(from: &Netns, to: &Netns, address: IpAddr, on_connected: impl FnOnce()) -> bool {
    const SIZE: usize = 16 << 20;
    let listener = to.enter(|| TcpListener::bind(SocketAddr::new(address, 0)).unwrap());
    let to = listener.local_addr().unwrap();
    let sent: Vec<u8> = (0..SIZE).map(|at| ((at * 31) >> 8) as u8).collect();
    let received = thread::scope(|scope| {
        let receiver = scope.spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut received = Vec::with_capacity(SIZE);
            stream.read_to_end(&mut received).unwrap();
            received
        });
        let mut stream = from.enter(|| TcpStream::connect(to).unwrap());
        on_connected();
        stream.write_all(&sent).unwrap();
        drop(stream);
        receiver.join().unwrap()
    });
    received == sent
}
