//! A translated packet has its network and its sender in its addresses. The receiver checks them as it does those of VXLAN.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use aya::programs::TcAttachType;
use aya::programs::tc::qdisc_detach_program;
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::traffic::tcp_transfer;
use overlay_harness::{EchoServer, Lab, LabEndpoint, Node, Topology, Tunnel, eventually};
use socket2::{Domain, Socket, Type};

use super::formats::{Carried, Format, expect_stream, refused_by_host};
use super::tap::{Packet, Tap};
use super::{drops, form_encrypted};
use crate::hostile::frames::{FORGED, PacketSocket, VALID};
use crate::steps::{TIMEOUT, attach_each, create_network};

/// Parts of the source address in a [`Packet::frame`]: all of it, the endpoint's MAC and IP addresses, and its IP address.
const SOURCE: Range<usize> = 22..38;
const SOURCE_ENDPOINT: Range<usize> = 28..38;
const SOURCE_IP: Range<usize> = 34..38;
const DESTINATION: Range<usize> = 38..54;

/// The packets of the two networks differ only in the VNI and in the MAC addresses.
#[test]
fn connections_with_the_same_addresses_and_ports_stay_in_their_networks() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, _] = lab.nodes();
        let _tunnels = Tunnel::on_all(lab)?;
        form_encrypted(&nodes)?;
        let mut pairs = Vec::new();
        for network in ["blue", "red"] {
            create_network(n1, network, &["--allow-overlap"], &nodes)?;
            let attach = |node: &Node, number: u8| {
                let addresses = [format!("--ip=10.77.0.{number}"), format!("--ip6=fd77::{number}")];
                lab.attach(node, network, node.name(), &[&addresses[0], &addresses[1]])
            };
            let [client, server] = [attach(nodes[0], 101)?, attach(nodes[1], 102)?];
            wait_for_translation(n1, &client, &server)?;
            pairs.push((network, EchoServer::start(&server.netns, network, 80)?, client, server));
        }
        let converse = |network: &str, client: &LabEndpoint, from: SocketAddr, to: SocketAddr| {
            let stream = client.netns.run(|| connect(from, to))?;
            let mut conversation = Conversation::over(Protocol::Tcp, stream.into())?;
            let request = network.repeat(15_000);
            (0..20).try_for_each(|_| {
                let server = conversation.ask(request.as_bytes())?;
                ensure!(server == network, "{server} has answered in {network}");
                Ok(())
            })
        };
        let all_at_once = || {
            std::thread::scope(|scope| {
                let mut threads = Vec::new();
                for (network, _, client, server) in &pairs {
                    for (from, to) in [(client.ip4(), server.ip4()), (client.ip6(), server.ip6())] {
                        let run = move || converse(network, client, (from, 5000).into(), (to, 80).into());
                        threads.push(scope.spawn(run));
                    }
                }
                threads.into_iter().try_for_each(|thread| thread.join().expect("a client does not panic"))
            })
        };
        Carried::during(n1, all_at_once)?.expect(Format::Translated, 4_000_000)
    });
}

/// The third node takes a packet of its own endpoint, and gives it parts of other packets' addresses.
#[test]
fn a_node_cannot_send_from_the_endpoints_of_another() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        let tunnels = Tunnel::on_all(lab)?;
        form_encrypted(&nodes)?;
        create_network(n1, "blue", &[], &nodes)?;
        create_network(n1, "red", &["--allow-overlap"], &nodes)?;
        let [receiver, other, own] = attach_each(lab, "blue", nodes)?;
        let [red_receiver, red_other] = attach_each(lab, "red", [n1, n2])?;
        let valid = record_valid(n3, &own, &receiver)?;
        let of_other = record_valid(n2, &other, &receiver)?;
        let in_red = record_valid(n2, &red_other, &red_receiver)?;
        let forge = |donor: &Packet, part: Range<usize>| {
            let mut packet = valid.clone();
            packet.frame[part.clone()].copy_from_slice(&donor.frame[part]);
            let payload = packet.frame.len() - FORGED.len();
            packet.frame[payload..].copy_from_slice(FORGED);
            packet
        };
        let sender = Tap::open(n3.netns())?;
        let blue = PacketSocket::open(&receiver.netns, "eth0")?;
        let red = PacketSocket::open(&red_receiver.netns, "eth0")?;
        let expect_drop = |node: &Node, reason: &str, packet: &Packet| {
            let before = drops(node, reason)?;
            eventually(&format!("{} counts {reason}", node.name()), TIMEOUT, || {
                sender.send(packet)?;
                ensure!(drops(node, reason)? > before, "{:?}", node.status()?.drops.keys());
                Ok(())
            })
        };

        expect_drop(n3, "foreign_sender", &forge(&valid, SOURCE))?;
        remove_program(n3, &tunnels[2], "tc_vpn_guard", TcAttachType::Egress)?;
        eventually("a packet of the node's own endpoint arrives", TIMEOUT, || {
            sender.send(&valid)?;
            ensure!(blue.frames()?.iter().any(|frame| frame.ends_with(VALID)), "none does");
            Ok(())
        })?;
        // WireGuard drops the first of these, because the address belongs to the second node.
        sender.send(&forge(&of_other, SOURCE))?;
        sender.send(&forge(&in_red, DESTINATION))?;
        expect_drop(n1, "not_owner", &forge(&of_other, SOURCE_ENDPOINT))?;
        expect_drop(n1, "spoofed_inner", &forge(&of_other, SOURCE_IP))?;
        sender.send(&valid)?;
        blue.expect_only(VALID)?;
        red.expect_nothing()?;
        ensure!(refused_by_host(n1)? == 0, "packets have reached the host's stack");

        // A new device has no programs at first.
        remove_program(n1, &tunnels[0], "tc_ethernet", TcAttachType::Ingress)?;
        eventually("the host's stack refuses a translated packet", TIMEOUT, || {
            sender.send(&valid)?;
            ensure!(refused_by_host(n1)? > 0, "it has counted none");
            Ok(())
        })
    });
}

fn wait_for_translation(node: &Node, from: &LabEndpoint, to: &LabEndpoint) -> Result<()> {
    expect_stream(node, Format::Translated, |bytes| tcp_transfer(&from.netns, &to.netns, to.ip4(), bytes))
}

fn connect(from: SocketAddr, to: SocketAddr) -> Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(to), Type::STREAM, None)?;
    socket.bind(&from.into())?;
    socket.connect_timeout(&to.into(), TIMEOUT)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket.into())
}

/// A translated packet as the node sends it, whose payload ends with [`VALID`].
fn record_valid(node: &Node, from: &LabEndpoint, to: &LabEndpoint) -> Result<Packet> {
    wait_for_translation(node, from, to)?;
    let _server = EchoServer::start(&to.netns, "server", 80)?;
    let ask = || Conversation::open(Protocol::Tcp, (to.ip4(), 80).into(), TIMEOUT)?.ask(VALID).map(drop);
    let packets = Tap::record(node.netns(), || from.netns.run(ask))?;
    let is_request = |it: &Packet| it.is_sent() && it.is_translated() && it.frame.ends_with(VALID);
    packets.into_iter().find(is_request).context("the request was not translated")
}

/// Kills the agent, and detaches a program from the tunnel's device.
fn remove_program(node: &Node, tunnel: &Tunnel, program: &str, direction: TcAttachType) -> Result<()> {
    node.kill()?;
    let pin = node.bpf_dir().join(format!("links/{program}:{}", tunnel.device()));
    if pin.exists() {
        return fs::remove_file(&pin).with_context(|| pin.display().to_string());
    }
    // Kernels before 6.6 have filters in place of pinned links.
    let remove_filter = || Ok(qdisc_detach_program(tunnel.device(), direction, program)?);
    node.netns().run(remove_filter).with_context(|| format!("detaching {program}"))
}
