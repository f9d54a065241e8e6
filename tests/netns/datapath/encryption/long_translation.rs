//! Translated TCP on all kinds of hosts and underlays, and what users see of it.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use overlay_api::model::Protocol;
use overlay_harness::traffic::tcp_transfer;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Node, Topology, Tunnel, eventually};

use super::formats::{Carried, Format, expect_stream};
use super::translation::Ways;
use super::{form_encrypted, wire};
use crate::diagnosis::tracing::trace_and_monitor;
use crate::steps::{Running, SUBNETS, TIMEOUT, attach_each, create_network, name};

/// Below this MTU of the underlay, an encrypted network has no room for IPv6.
const MIN_MTU_FOR_IPV6: u16 = 1404;

/// The tunnel's MTU is a multiple of 16, so the underlays have several remainders.
#[test]
fn streams_arrive_whole_at_large_mtus() {
    [1454, 9000].into_iter().for_each(|mtu| at_mtus([mtu, mtu]));
}

/// With 1,300 bytes, the tunnel's device is too narrow for the kernel's own IPv6.
#[test]
fn streams_arrive_whole_at_small_mtus() {
    [1300, 1390].into_iter().for_each(|mtu| at_mtus([mtu, mtu]));
}

#[test]
fn streams_arrive_whole_between_nodes_with_different_mtus() {
    at_mtus([1500, 1420]);
}

fn at_mtus(mtus: [u16; 2]) {
    Lab::run(Topology::of(2).mtu(mtus[0]), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        n2.netns().ip(&format!("link set eth0 mtu {}", mtus[1]))?;
        let _tunnels = Tunnel::on_all(lab)?;
        let external = ExternalNetwork::of(lab)?;
        form_encrypted(&nodes)?;
        if mtus[1] < MIN_MTU_FOR_IPV6 {
            n1.ctl(&["network", "create", "blue", "--subnet", SUBNETS[0]])?;
            eventually("n2 knows the network", TIMEOUT, || n2.network("blue"))?;
        } else {
            create_network(n1, "blue", &[], &nodes)?;
        }
        Ways::deploy(lab, &external, nodes)?.are_translated().with_context(|| format!("MTUs {mtus:?}"))
    });
}

#[test]
fn tcp_is_translated_on_an_ipv6_underlay() {
    Lab::run(Topology::of(2).over_ipv6(), |lab| {
        let nodes @ [n1, _] = lab.nodes();
        // For the clients.
        for node in nodes {
            node.netns().ip(&format!("address add {}/24 dev eth0", node.address(false)))?;
        }
        let _tunnels = Tunnel::on_all(lab)?;
        let external = ExternalNetwork::of(lab)?;
        form_encrypted(&nodes)?;
        create_network(n1, "blue", &[], &nodes)?;
        Ways::deploy(lab, &external, nodes)?.are_translated()
    });
}

#[test]
fn hosts_without_ipv6_translate_too() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let disable_ipv6 = |node: &Node| node.netns().sysctl("net.ipv6.conf.all.disable_ipv6", "1");
        let external = ExternalNetwork::of(lab)?;
        disable_ipv6(n1)?;
        let _tunnels = Tunnel::on_all(lab)?;
        form_encrypted(&nodes)?;
        create_network(n1, "blue", &[], &nodes)?;
        let ways = Ways::deploy(lab, &external, nodes)?;
        ways.are_translated().context("n1 has never had IPv6")?;
        disable_ipv6(n2)?;
        ways.are_translated().context("n2 has lost IPv6")
    });
}

#[test]
fn trace_monitor_and_capture_show_translated_connections_as_all_others() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let _tunnels = Tunnel::on_all(lab)?;
        let external = ExternalNetwork::of(lab)?;
        form_encrypted(&nodes)?;
        create_network(n1, "blue", &[], &nodes)?;
        let [here, there] = attach_each(lab, "blue", nodes)?;
        expect_stream(n1, Format::Translated, |bytes| {
            tcp_transfer(&here.netns, &there.netns, there.ip4(), bytes)
        })?;
        Carried::during(n1, || trace_and_monitor(lab, &external))?.expect(Format::Translated, 0)?;

        let file = lab.folder().join("there.pcap");
        let mut capture = n2.overlayctl()?;
        capture.args(["capture", &name(&there), "-w"]).arg(&file).stderr(Stdio::null());
        let _capture = Running(capture.spawn()?);
        let _server = EchoServer::start(&there.netns, "there", 80)?;
        let addresses = [&here, &there].map(|it| it.row.endpoint.ip4.map(|ip| ip.octets()));
        let [Some(client), Some(server)] = addresses else { anyhow::bail!("no IPv4 address") };
        eventually("the capture has IPv4 packets of both directions", 3 * TIMEOUT, || {
            wire::converse(&here.netns, &[(Protocol::Tcp, (there.ip4(), 80).into())])?;
            let captured = fs::read(&file)?;
            let request = [&client[..], &server].concat();
            let reply = [&server[..], &client, &80_u16.to_be_bytes()].concat();
            let has = |header: &[u8]| captured.windows(header.len()).any(|it| it == header);
            ensure!(has(&request) && has(&reply) && wire::has_payload(&captured), "it lacks some");
            Ok(())
        })
    });
}
