//! Nodes whose addresses are on a VPN. `worlds` checks all kinds of traffic there.

#[cfg(feature = "long")]
mod long;

use std::net::UdpSocket;

use anyhow::{Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::{Ping, tcp_transfer};
use overlay_harness::world::{VpnSetup, WireGuard};
use overlay_harness::{ExternalNetwork, Lab, LabEndpoint, Node, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping};

/// Enough for packets that the kernel has yet to segment.
const TRANSFER: usize = 300_000;

#[test]
fn nodes_advertise_a_vpn_and_guard_the_data_port_there() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, n2], setup) = (lab.nodes(), VpnSetup::Tailscale);
        let _vpn = WireGuard::connect(lab, &ExternalNetwork::of(lab)?, setup)?;
        let [a, b] = cluster(lab, setup, setup.device(), &n1.addr().to_string())?;
        exchange(&a, &b)?;
        n1.netns().run(|| Ok(UdpSocket::bind((n1.addr(), 0))?.send_to(b"no VXLAN", (n2.addr(), 4789))?))?;
        let status = n1.ctl(&["status", "--format", "json"])?;
        ensure!(status.contains("foreign_sender"), "{status}");
        let is_tun =
            n1.netns().ip(&format!("-details link show {}", setup.device()))?.contains("tun type tun");
        ensure!(n1.ctl(&["status"])?.contains("is a VPN in user space") == is_tun, "{status}");
        Ok(())
    });
}

/// Forms a cluster with an endpoint on each node. The manager advertises `advertised`, and the worker its VPN.
fn cluster(lab: &Lab, setup: VpnSetup, advertised: &str, manager: &str) -> Result<[LabEndpoint; 2]> {
    let nodes @ [n1, n2]: [&Node; 2] = lab.nodes();
    nodes.iter().try_for_each(|node| node.start())?;
    let token = n1.ctl(&["cluster", "init", "-q", "--advertise-addr", advertised])?;
    n2.ctl(&["cluster", "join", "--token", token.trim(), "--advertise-addr", setup.device(), manager])?;
    for node in nodes {
        node.wait_ready(READY_TIMEOUT)?;
        let underlay = node.status()?.underlay;
        let is_vpn =
            underlay.as_ref().is_some_and(|it| (&*it.device, it.mtu) == (setup.device(), setup.mtu()));
        ensure!(is_vpn, "{underlay:?}");
    }
    create_network(n1, "blue", &[], &nodes)?;
    attach_each(lab, "blue", nodes)
}

/// Sends small packets, those of IPv6's minimum MTU, and large segments.
fn exchange(a: &LabEndpoint, b: &LabEndpoint) -> Result<()> {
    wait_for_ping(a, b)?;
    eventually("packets of 1,280 bytes arrive", TIMEOUT, || {
        Ping::to(b.ip6()).packet_size(1280).all_answered(&a.netns)
    })?;
    [b.ip4(), b.ip6()].into_iter().try_for_each(|address| tcp_transfer(&a.netns, &b.netns, address, TRANSFER))
}
