//! Packets that are unusual but valid are delivered: packets with IP options, fragments, ICMP errors and jumbo frames.
//! Nodes may have underlays with different MTUs.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::probe::TcpProbe;
use overlay_harness::socket::retry_on_eintr;
use overlay_harness::traffic::{Ping, Responder, tcp_transfer, who_answers};
use overlay_harness::{Lab, LabEndpoint, Netns, Node, Topology, eventually};

use crate::hostile::frames::{EndpointAddresses, PacketSocket, VALID, device_mac, outer, vxlan};
use crate::steps::{TIMEOUT, attach_each, create_network, name};

/// A port that nobody listens on.
const CLOSED: u16 = 9;

const TRANSFER: usize = 1_000_003;

/// Some switches add a priority tag (VLAN 0) to every frame.
#[test]
fn packets_with_a_priority_tag_are_delivered() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let [n1, n2] = nodes;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        let inner = EndpointAddresses::of(&a)?.to(&EndpointAddresses::of(&b)?).udp(VALID)?;
        let packet = vxlan(8, n1.network("blue")?.network.vni.get(), &inner);
        let frame = outer(n1.addr(), n2.addr(), device_mac(n2.netns(), "eth0")?, &[], &packet)?;
        let tagged = [&frame[..12], &[0x81, 0, 0x60, 0], &frame[12..]].concat();
        let receiver = PacketSocket::open(&b.netns, "eth0")?;
        PacketSocket::open(lab.switch()?, "br0")?.send(&tagged)?;
        receiver.expect_only(VALID)
    });
}

#[test]
fn ip_options_fragments_and_icmp_errors_are_delivered() {
    Lab::run(Topology::of(2), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        let [a, remote] = attach_each(lab, "blue", nodes)?;
        let local = lab.attach(nodes[0], "blue", "local", &[])?;
        for peer in [&remote, &local] {
            expect_ip_options_preserved(&a.netns, peer)?;
            let _responder = Responder::start(&peer.netns, &name(peer))?;
            for address in [peer.ip4(), peer.ip6()] {
                let who = who_answers(&a.netns, address, 8000)?;
                ensure!(who == name(peer), "{address} is {who}");
                expect_port_unreachable(&a.netns, address)?;
            }
        }
        expect_time_exceeded(lab, &a)
    });
}

/// Pings with the "record route" and "timestamp" options. Both ends must have written their addresses into the option.
fn expect_ip_options_preserved(from: &Netns, to: &LabEndpoint) -> Result<()> {
    for option in [&["-R"][..], &["-T", "tsandaddr"]] {
        let mut ping = Command::new("ping");
        let output =
            from.output(ping.args(["-n", "-c", "1", "-W", "2"]).args(option).arg(to.ip4().to_string()))?;
        let recorded = output.lines().filter(|line| line.contains(&to.ip4().to_string())).count();
        // Without the option, `ping` prints the address on three lines: its header, the reply and the summary.
        ensure!(recorded > 3, "the option in the reply is empty: {output}");
    }
    Ok(())
}

/// A datagram to a closed port must give its socket the error "port unreachable".
fn expect_port_unreachable(from: &Netns, address: IpAddr) -> Result<()> {
    from.run(|| {
        let any: SocketAddr = if address.is_ipv6() { "[::]:0".parse()? } else { "0.0.0.0:0".parse()? };
        let socket = UdpSocket::bind(any)?;
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        socket.connect((address, CLOSED))?;
        socket.send(b"anyone?")?;
        let answer = retry_on_eintr(&socket, || socket.recv(&mut [0; 16]));
        let error = answer.err().context("the closed port answered")?;
        ensure!(error.kind() == ErrorKind::ConnectionRefused, "{address}: {error}");
        Ok(())
    })
}

/// A router between two networks must answer a packet with a TTL of 1 with "time exceeded".
fn expect_time_exceeded(lab: &Lab, from: &LabEndpoint) -> Result<()> {
    let [n1, n2] = lab.nodes();
    n1.ctl(&["network", "create", "green", "--subnet", "10.78.0.0/24", "--subnet", "fd78::/64"])?;
    eventually("n2 knows green", TIMEOUT, || n2.network("green"))?;
    let router = lab.attach(n2, "blue", "router", &["--forward"])?;
    let second = n2.attach(&router.netns, "green", "router", &["--forward"])?;
    let beyond = lab.attach(n1, "green", "beyond", &[])?;
    for sysctl in ["net/ipv4/ip_forward", "net/ipv6/conf/all/forwarding"] {
        router.netns.run(|| Ok(std::fs::write(format!("/proc/sys/{sysctl}"), "1")?))?;
    }
    for (end, subnets, by) in [
        (from, ["10.78.0.0/24", "fd78::/64"], &router),
        (&beyond, crate::steps::SUBNETS, &LabEndpoint { netns: router.netns.clone(), row: second }),
    ] {
        end.netns.ip(&format!("route add {} via {}", subnets[0], by.ip4()))?;
        end.netns.ip(&format!("route add {} via {}", subnets[1], by.ip6()))?;
    }
    for (target, next_hop) in [(beyond.ip4(), router.ip4()), (beyond.ip6(), router.ip6())] {
        eventually("the router forwards", TIMEOUT, || Ping::to(target).all_answered(&from.netns))?;
        let mut ping = Command::new("ping");
        ping.args(["-n", "-c", "1", "-W", "2", "-t", "1", &target.to_string()]);
        let output = from.netns.run(|| Ok(ping.output()?.stdout))?;
        let output = String::from_utf8_lossy(&output);
        let reported = output.lines().any(|line| {
            line.contains(&next_hop.to_string())
                && (line.contains("Time to live exceeded") || line.contains("Time exceeded"))
        });
        ensure!(reported, "{target}: {output}");
    }
    Ok(())
}

#[test]
fn a_jumbo_underlay_gives_networks_a_jumbo_mtu() {
    Lab::run(Topology::of(2).mtu(9000), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        expect_mtu(&nodes, [&a, &b], 9000 - 50)
    });
}

#[test]
fn one_node_with_a_small_mtu_lowers_it_for_no_other_pair() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, small] = nodes;
        small.netns().ip("link set eth0 mtu 1400")?;
        let external = crate::services::mesh::cluster_with_client(lab)?;
        let [a, b, c] = attach_each(lab, "blue", nodes)?;
        expect_mtu(&[n1, n2], [&a, &b], 1500 - 50)?;
        let _responder = Responder::start(&c.netns, "c")?;
        for address in [c.ip4(), c.ip6()] {
            eventually("a datagram that does not fit one packet arrives", TIMEOUT, || {
                who_answers(&a.netns, address, 4000)
            })?;
            tcp_transfer(&b.netns, &c.netns, address, TRANSFER)?;
        }

        // The backend learns that its replies must fit the way back through the small node.
        external.router().ip("link set eth0 mtu 1400")?;
        n1.ctl(&[
            "service",
            "create",
            "web",
            "--network",
            "blue",
            "--publish",
            "8080:80",
            "--return",
            "ingress",
        ])?;
        let _backend = crate::services::mesh::attach_backend(lab, n1, "web", "web", "1")?;
        eventually("a large reply arrives", TIMEOUT, || {
            let open = || Conversation::open(Protocol::Tcp, (small.addr(), 8080).into(), TIMEOUT / 2);
            external.client().run(open)?.ask(&[7; 20_000]).map(drop)
        })
    });
}

#[test]
fn networks_follow_the_mtu_of_the_underlay() {
    Lab::run(Topology::of(2).mtu(9000), |lab| {
        let nodes: [&Node; 2] = lab.nodes();
        let set_underlay_mtu = |mtu: u16| nodes[1].netns().ip(&format!("link set eth0 mtu {mtu}"));
        set_underlay_mtu(1500)?;
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        let [a, b] = attach_each(lab, "blue", nodes)?;
        expect_mtu(&nodes, [&a, &b], 1500 - 50)?;
        set_underlay_mtu(9000)?;
        expect_mtu(&nodes, [&a, &b], 9000 - 50)?;
        // A TCP stream continues when the MTU becomes smaller.
        let stream = TcpProbe::start(&a.netns, &b.netns, b.ip4())?;
        set_underlay_mtu(1500)?;
        expect_mtu(&nodes, [&a, &b], 1500 - 50)?;
        stream.wait_for_more(TRANSFER as u64)?;
        stream.stop().map(drop)
    });
}

/// Waits until `mtu` is the size of the largest packet that passes between the endpoints, and then transfers data over
/// TCP.
fn expect_mtu(nodes: &[&Node], [a, b]: [&LabEndpoint; 2], mtu: u16) -> Result<()> {
    for node in nodes {
        eventually(&format!("{} has an MTU of {mtu}", node.name()), TIMEOUT, || {
            let effective = node.network("blue")?.effective_mtu;
            ensure!(effective == mtu, "it is {effective}");
            Ok(())
        })?;
    }
    for (from, to) in [(a, b), (b, a)] {
        for address in [to.ip4(), to.ip6()] {
            eventually(&format!("a packet of {} bytes reaches {}", mtu, name(to)), TIMEOUT, || {
                Ping::to(address).packet_size(mtu).all_answered(&from.netns)
            })?;
            // A node knows the network's MTU before it has changed its endpoints' interfaces.
            eventually("a larger packet does not", TIMEOUT, || {
                Ping::to(address).packet_size(mtu + 1).none_answered(&from.netns)
            })?;
            tcp_transfer(&from.netns, &to.netns, address, TRANSFER)?;
        }
    }
    Ok(())
}
