//! Endpoints of one network reach each other on all nodes. Endpoints of different networks never do, even if the
//! networks have the same subnets.

use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use etherparse::{NetSlice, SlicedPacket};
use overlay_harness::capture::{self, VxlanPacket};
use overlay_harness::traffic::{Ping, Responder, tcp_transfer, who_answers};
use overlay_harness::{Capture, Lab, LabEndpoint, Node, Topology, is_unanswered};

use crate::steps::{create_network, name, pairs, wait_for_endpoints, wait_for_ping};

const DATA_PORT: u16 = 4789;

/// Two networks with the same subnets.
const NETWORKS: [&str; 2] = ["blue", "green"];

/// Bytes to transfer: more than a GSO packet holds, and no multiple of a packet's or a buffer's size.
const TRANSFER: usize = 1_000_003;

#[test]
fn all_endpoints_of_a_network_reach_each_other_over_ipv4() {
    Lab::run(Topology::of(3), |lab| check_all_pairs(lab, 1500 - 50));
}

#[test]
fn all_endpoints_of_a_network_reach_each_other_over_ipv6() {
    // The unusual MTU shows that the agent does not assume 1,500 bytes.
    Lab::run(Topology::of(3).over_ipv6().mtu(1600), |lab| check_all_pairs(lab, 1600 - 70));
}

fn check_all_pairs(lab: &Lab, mtu: u16) -> Result<()> {
    let nodes: [&Node; 3] = lab.nodes();
    lab.form_cluster()?;
    for network in NETWORKS {
        create_network(nodes[0], network, &["--allow-overlap"], &nodes)?;
    }
    let [blue, green] = [attach(lab, NETWORKS[0])?, attach(lab, NETWORKS[1])?];
    wait_for_endpoints(
        &nodes,
        &["blue/a", "blue/b", "blue/c", "blue/d", "green/a", "green/b", "green/c", "green/d", "green/only"],
    )?;
    for (network, node) in NETWORKS.iter().flat_map(|network| nodes.map(|node| (network, node))) {
        let effective = node.network(network)?.effective_mtu;
        ensure!(effective == mtu, "{network} has an MTU of {effective} instead of {mtu} on {}", node.name());
    }
    let _responders = blue.iter().chain(&green).map(respond).collect::<Result<Vec<_>>>()?;
    for (from, to) in pairs(&blue).chain(pairs(&green)) {
        exchange(from, to, mtu)?;
    }
    expect_isolated(&blue, &green)?;
    expect_vxlan_on_the_underlay(lab, &blue)
}

/// Attaches two endpoints on the first node and one on each other node. The network green gets one more on the last
/// node.
fn attach(lab: &Lab, network: &str) -> Result<Vec<LabEndpoint>> {
    let [n1, n2, n3] = lab.nodes();
    let mut wanted = vec![(n1, "a", 11), (n1, "b", 12), (n2, "c", 13), (n3, "d", 14)];
    if network == NETWORKS[1] {
        wanted.push((n3, "only", 99));
    }
    wanted
        .into_iter()
        .map(|(node, name, host)| {
            let (ip, ip6) = (format!("10.77.0.{host}"), format!("fd77::{host}"));
            lab.attach(node, network, name, &["--ip", &ip, "--ip6", &ip6])
        })
        .collect()
}

fn respond(endpoint: &LabEndpoint) -> Result<Responder> {
    Responder::start(&endpoint.netns, &name(endpoint))
}

fn exchange(from: &LabEndpoint, to: &LabEndpoint, mtu: u16) -> Result<()> {
    wait_for_ping(from, to)?;
    for address in [to.ip4(), to.ip6()] {
        Ping::to(address).packet_size(mtu).all_answered(&from.netns)?;
        for bytes in [0, 1200] {
            let who = who_answers(&from.netns, address, bytes)?;
            ensure!(who == name(to), "{who} answers {} at {address} instead of {}", name(from), name(to));
        }
        tcp_transfer(&from.netns, &to.netns, address, TRANSFER)?;
    }
    Ok(())
}

/// An address that only green has must answer in green and not in blue. [`exchange`] has already shown that an address
/// that exists in both networks leads to the client's own network.
fn expect_isolated(blue: &[LabEndpoint], green: &[LabEndpoint]) -> Result<()> {
    let only = green.last().context("the network green has no endpoints")?;
    for address in [only.ip4(), only.ip6()] {
        Ping::to(address).all_answered(&green[0].netns)?;
        for from in blue {
            Ping::to(address).none_answered(&from.netns)?;
        }
        ensure!(
            is_unanswered(who_answers(&blue[0].netns, address, 1))?,
            "a UDP datagram from blue reaches {address} in green"
        );
    }
    Ok(())
}

/// Captures the packets between two nodes: they must be VXLAN packets with the right VNI and addresses.
fn expect_vxlan_on_the_underlay(lab: &Lab, blue: &[LabEndpoint]) -> Result<()> {
    let [n1, n2, _] = lab.nodes();
    let (from, to) = (&blue[0], &blue[2]);
    let vni = n1.network(NETWORKS[0])?.network.vni.get();
    let filter = format!("udp port {DATA_PORT}");
    let capture = Capture::start(lab.switch()?, n2.name(), &filter, &lab.folder().join("wire.pcap"))?;
    Ping::to(to.ip4()).all_answered(&from.netns)?;
    Ping::to(to.ip6()).all_answered(&from.netns)?;
    let packets: Vec<_> =
        capture.stop()?.iter().filter_map(|frame| capture::vxlan(frame, DATA_PORT)).collect();
    for (inner_from, inner_to) in [(from.ip4(), to.ip4()), (from.ip6(), to.ip6())] {
        for (outer, inner) in [
            ((n1.addr(), n2.addr()), (inner_from, inner_to)),
            ((n2.addr(), n1.addr()), (inner_to, inner_from)),
        ] {
            let seen = packets.iter().filter(|packet| {
                (packet.source, packet.destination) == outer
                    && packet.vni == vni
                    && inner_addresses(packet) == Some(inner)
            });
            let seen = seen.count();
            ensure!(
                seen >= 3,
                "{seen} packets with VNI {vni} and {inner:?} inside {outer:?}, among {packets:#?}"
            );
        }
    }
    Ok(())
}

fn inner_addresses(packet: &VxlanPacket) -> Option<(IpAddr, IpAddr)> {
    match SlicedPacket::from_ethernet(&packet.frame).ok()?.net? {
        NetSlice::Ipv4(ip) => Some((ip.header().source_addr().into(), ip.header().destination_addr().into())),
        NetSlice::Ipv6(ip) => Some((ip.header().source_addr().into(), ip.header().destination_addr().into())),
        NetSlice::Arp(_) => None,
    }
}
