//! Floating addresses, egress and exposed networks in each world. The path to the client is narrow, and the packets are large.

use std::net::{IpAddr, SocketAddr};

use anyhow::Result;
use overlay_api::Exposure;
use overlay_harness::client::ExpectedSource;
use overlay_harness::{EchoServer, World};

use super::{Check, Cluster};
use crate::steps::{NARROW_MTU, SUBNETS, carries_large_packets};

/// The checks, in the order of the table's columns. The second one uses the address of the first.
pub(super) const CHECKS: [Check; 3] =
    [clients_reach_a_floating_address, containers_leave_from_it, clients_enter_an_exposed_network];

/// The published port.
const PORT: u16 = 8081;
/// The port of the servers.
const SERVER_PORT: u16 = 443;

fn floating_ips(cluster: &Cluster<'_>) -> [IpAddr; 2] {
    [false, true].map(|ipv6| cluster.world.free_address(ipv6))
}

/// The first node has the address, and the last one the backend. Without a LAN, the routes stand for a cloud's API.
fn clients_reach_a_floating_address(cluster: &Cluster<'_>) -> Result<()> {
    let Cluster { lab, world, nodes: [holder, _, last], external, .. } = cluster;
    external.narrow_path(NARROW_MTU)?;
    let [v4, v6] = floating_ips(cluster).map(|ip| ip.to_string());
    if !world.has_lan() {
        [&v4, &v6].into_iter().try_for_each(|ip| world.route_to(lab, external, holder, ip))?;
    }
    let announce = if world.has_lan() { "--announce=arp" } else { "--announce=hook" };
    let constraint = format!("--constraint=node.hostname=={}", holder.name());
    holder.ctl(&["address", "create", "front", &v4, &v6, announce, &constraint])?;
    let [tcp, udp] = ["tcp", "udp"].map(|protocol| format!("--publish={PORT}:{SERVER_PORT}/{protocol}"));
    holder.ctl(&["service", "create", "shop", "--network=blue", &tcp, &udp])?;
    let backend = lab.attach(last, "blue", "shop", &["--service", "shop"])?;
    let _server = EchoServer::start(&backend.netns, "shop", SERVER_PORT)?;
    for ip in floating_ips(cluster) {
        let target = SocketAddr::new(ip, PORT);
        carries_large_packets(external.client(), target, ExpectedSource::Client)?;
        carries_large_packets(holder.netns(), target, ExpectedSource::Target)?;
    }
    Ok(())
}

/// One container is on the holder, and one on another node.
fn containers_leave_from_it(cluster: &Cluster<'_>) -> Result<()> {
    let Cluster { lab, nodes: [holder, _, last], external, .. } = cluster;
    let _partner = EchoServer::start(external.client(), "partner", SERVER_PORT)?;
    for node in [holder, last] {
        let name = format!("caller-{}", node.name());
        let caller = lab.attach(node, "blue", &name, &["--label", "overlay.egress=front"])?;
        for ip in floating_ips(cluster) {
            let partner = SocketAddr::new(external.address(ip.is_ipv6()), SERVER_PORT);
            carries_large_packets(&caller.netns, partner, ExpectedSource::Address(ip))?;
        }
    }
    Ok(())
}

/// The client enters through the first node, and asks a container on the last one.
fn clients_enter_an_exposed_network(cluster: &Cluster<'_>) -> Result<()> {
    let Cluster { lab, world, nodes: [host, _, last], external, .. } = cluster;
    let allowed = format!("--allow-from={},{}", external.address(false), external.address(true));
    let exposure: Exposure = host.ctl_json(&["network", "expose", "blue", &allowed])?;
    SUBNETS.iter().try_for_each(|subnet| world.route_to(lab, external, host, subnet))?;
    if *world == World::Vpn {
        // As the manual says: nftables' `fib` may ignore `suppress_prefixlength` in IPv6.
        host.netns().ip(&format!("route add {} dev vpn0", external.address(true)))?;
    }
    if let Some(firewalld) = external.firewalld() {
        firewalld.forward_to(&SUBNETS)?;
    }
    let inside = lab.attach(last, "blue", "inside", &[])?;
    let _server = EchoServer::start(&inside.netns, "inside", SERVER_PORT)?;
    for own in exposure.addresses {
        let target = SocketAddr::new(if own.is_ipv4() { inside.ip4() } else { inside.ip6() }, SERVER_PORT);
        carries_large_packets(external.client(), target, ExpectedSource::Address(own))?;
        carries_large_packets(host.netns(), target, ExpectedSource::Client)?;
    }
    Ok(())
}
