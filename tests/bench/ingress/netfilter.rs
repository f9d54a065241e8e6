//! The ingress nodes that Overlay is compared with. Both translate source and destination in front of a bridge with a
//! VXLAN device, and drop excluded clients before conntrack sees them.

use std::ops::RangeInclusive;
use std::process::Command;

use anyhow::{Context as _, Result};
use overlay_harness::{Lab, Netns, Node};

use super::traffic::Service;
use crate::paths::{self, BRIDGE, to_ipv4};

/// The last byte of the backends' addresses. With one backend, a flood would use up the ports of SNAT, and the node
/// would then drop the SYNs.
const BACKENDS: RangeInclusive<u8> = 16..=31;
const BACKEND6: &str = "fd99::2";

/// DNAT and masquerading by nftables, without a flowtable.
pub(super) fn set_up_nftables(node: &Node, peer: &Node) -> Result<()> {
    let (host, published) = (node.netns(), published());
    set_up_host(node, peer)?;
    paths::configure(host, BRIDGE, 0)?;
    add_backends(host, BRIDGE)?;
    host.sysctl("net.ipv6.conf.all.forwarding", "1")?;
    host.ip(&format!("address add fd99::1/64 dev {BRIDGE} nodad"))?;
    let (first, last) = (backend(*BACKENDS.start()), backend(*BACKENDS.end()));
    let dnat = format!("{published} dnat ip to {first}-{last}:80; {published} dnat ip6 to [{BACKEND6}]:80");
    add_chain(host, "nat hook prerouting priority dstnat", "incoming", &dnat)?;
    add_chain(
        host,
        "nat hook postrouting priority srcnat",
        "outgoing",
        &format!("oifname {BRIDGE} masquerade"),
    )
}

/// The way of Swarm's routing mesh, without Docker's filter rules. The host's DNAT leads over a second bridge into a
/// namespace. There a rule marks the packet, IPVS selects a backend for that mark, and SNAT replaces the client's address.
pub(super) fn set_up_ipvs(lab: &Lab, node: &Node, peer: &Node) -> Result<()> {
    let (host, sandbox, published) = (node.netns(), lab.namespace("sandbox")?, published());
    set_up_host(node, peer)?;
    // Swarm has the bridge with VXLAN in another namespace, where the host's rules do not see its frames. The setting
    // exists only with the module br_netfilter.
    host.output(Command::new("sysctl").args(["--ignore", "net.bridge.bridge-nf-call-iptables=0"]))?;
    paths::connect_to_bridge(host, &sandbox, 0)?;
    add_backends(&sandbox, "eth0")?;
    host.ip_batch(&format!(
        "link add gwbridge up type bridge
         address add 172.18.0.1/16 dev gwbridge
         link add gwveth up master gwbridge type veth peer name eth1 netns {sandbox}"
    ))?;
    sandbox
        .ip_batch("address add 172.18.0.2/16 dev eth1\nlink set eth1 up\nroute add default via 172.18.0.1")?;
    add_chain(
        host,
        "nat hook prerouting priority dstnat",
        "incoming",
        &format!("{published} dnat ip to 172.18.0.2"),
    )?;
    add_chain(
        &sandbox,
        "filter hook prerouting priority mangle",
        "incoming",
        &format!("{published} meta mark set 1"),
    )?;
    let snat = format!("meta mark 1 snat ip to {}", paths::endpoint_address(0));
    add_chain(&sandbox, "nat hook postrouting priority srcnat", "outgoing", &snat)?;
    let ipvsadm = |arguments: &str| sandbox.output(Command::new("ipvsadm").args(arguments.split(' ')));
    ipvsadm("--add-service --fwmark-service 1 --scheduler rr")?;
    for address in BACKENDS.map(backend) {
        ipvsadm(&format!("--add-server --fwmark-service 1 --real-server {address}:0 --masquerading"))?;
    }
    // With `sloppy_tcp`, IPVS picks up connections whose handshake it has not seen, as the other nodes do.
    let settings = ["ip_forward", "vs.conntrack", "vs.sloppy_tcp"];
    settings.iter().try_for_each(|name| sandbox.sysctl(&format!("net.ipv4.{name}"), "1"))
}

/// The number of excluded clients' packets that the host has dropped.
pub(super) fn excluded(host: &Netns) -> Result<u64> {
    let listed = host.output(Command::new("nft").arg("list counter inet published excluded"))?;
    let packets = listed.split_whitespace().skip_while(|word| *word != "packets").nth(1);
    Ok(packets.context("nft shows no counter")?.parse()?)
}

fn set_up_host(node: &Node, peer: &Node) -> Result<()> {
    let host = node.netns();
    paths::bridge_and_vxlan(host, 0, [to_ipv4(node.addr())?, to_ipv4(peer.addr())?])?;
    // No reply comes from which the bridge could learn this.
    host.output(Command::new("bridge").args([
        "fdb",
        "add",
        &backend_mac(),
        "dev",
        "cvx0",
        "master",
        "static",
    ]))?;
    host.sysctl("net.ipv4.ip_forward", "1")?;
    host.output(Command::new("nft").arg("add table inet published; add counter inet published excluded"))?;
    let rules = Service::ALL.iter().filter_map(|service| {
        Some(format!(
            "th dport {} ip saddr != {} counter name excluded drop",
            service.port, service.allow_from?
        ))
    });
    add_chain(host, "filter hook prerouting priority raw", "clients", &Vec::from_iter(rules).join("; "))
}

fn add_chain(netns: &Netns, kind: &str, name: &str, rules: &str) -> Result<()> {
    let table = format!("table inet published {{ chain {name} {{ type {kind}; {rules}; }}; }}");
    netns.output(Command::new("nft").arg(table)).map(drop)
}

/// Matches the packets for all published ports.
fn published() -> String {
    let [first, .., last] = Service::ALL;
    format!("meta l4proto {{ tcp, udp }} th dport {}-{}", first.port, last.port)
}

fn add_backends(netns: &Netns, device: &str) -> Result<()> {
    let add =
        |address| format!("neighbour add {address} lladdr {} nud permanent dev {device}\n", backend_mac());
    netns.ip_batch(&String::from_iter(BACKENDS.map(backend).chain([BACKEND6.to_owned()]).map(add)))
}

fn backend(number: u8) -> String {
    format!("10.99.0.{number}")
}

fn backend_mac() -> String {
    paths::format_mac(paths::endpoint_mac(1))
}
