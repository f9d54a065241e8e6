//! The network between the nodes. It is either a bridge in its own namespace (the switch) with a veth pair to each
//! node, or a single veth pair between two nodes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};
use aya::programs::tc::{self, NlOptions, TcAttachOptions};
use aya::programs::{SchedClassifier, TcAttachType, Xdp, XdpMode};
use aya::{Ebpf, EbpfLoader};

use crate::command;
use crate::lab::Lab;
use crate::netns::Netns;

/// The name of the node's end of its veth pair.
pub(crate) const DEVICE: &str = "eth0";

/// The name of the bridge.
pub(crate) const BRIDGE: &str = "br0";

/// The name of the bridge between the nodes' second network cards.
pub(crate) const SECOND_BRIDGE: &str = "br1";

/// The router's host number; see [`address`].
pub(crate) const ROUTER_NUMBER: u8 = 254;

/// The BPF programs for the switch's ports, built by `build.rs`.
pub(crate) static PROGRAMS: &[u8] = aya::include_bytes_aligned!(concat!(env!("OUT_DIR"), "/overlay-switch"));

/// The underlay address of the node with this number. The ranges are reserved for documentation (RFC 5737 and RFC
/// 3849), so they are not in use elsewhere.
pub(crate) fn address(number: u8, ipv6: bool) -> IpAddr {
    if ipv6 {
        Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, number.into()).into()
    } else {
        Ipv4Addr::new(198, 51, 100, number).into()
    }
}

/// The subnet of the underlay.
pub(crate) const fn subnet(ipv6: bool) -> &'static str {
    if ipv6 { "2001:db8::/64" } else { "198.51.100.0/24" }
}

/// The address of the second network card of the node with this number.
pub fn second_address(number: u8, ipv6: bool) -> IpAddr {
    if ipv6 {
        Ipv6Addr::new(0x2001, 0xdb8, 2, 0, 0, 0, 0, number.into()).into()
    } else {
        Ipv4Addr::new(203, 0, 113, number).into()
    }
}

/// The address of a node behind a router that translates addresses. All nodes have the same one, each behind its own
/// router.
pub(crate) fn private_address(ipv6: bool) -> IpAddr {
    if ipv6 { Ipv6Addr::new(0xfd10, 0, 0, 0, 0, 0, 0, 5).into() } else { Ipv4Addr::new(10, 10, 0, 5).into() }
}

/// The address of the router that leads to the outside.
pub(crate) fn router_address(ipv6: bool) -> IpAddr {
    address(ROUTER_NUMBER, ipv6)
}

/// Creates a bridge in the switch's namespace.
pub(crate) fn create_bridge(switch: &Netns, name: &str, mtu: u16) -> Result<()> {
    switch.ip_batch(&format!(
        "link add {name} mtu {mtu} type bridge forward_delay 0 stp_state 0 mcast_snooping 0
         link set {name} up"
    ))
}

/// Gives each node a second network card, eth1, which is still down. It leads to a bridge of its own, [`SECOND_BRIDGE`].
pub(crate) fn add_second_cards(lab: &Lab) -> Result<()> {
    let switch = lab.switch()?;
    create_bridge(switch, SECOND_BRIDGE, 1500)?;
    for node in lab.all_nodes() {
        let port = format!("{}-2", node.name());
        switch.ip(&format!("link add {port} type veth peer name eth1 netns {}", node.netns()))?;
        switch.ip(&format!("link set {port} master {SECOND_BRIDGE} up"))?;
    }
    Ok(())
}

/// Connects a node to the bridge by a veth pair; `port` is the name of the bridge's end.
pub(crate) fn connect_to_bridge(switch: &Netns, node: &Netns, port: &str, mtu: u16) -> Result<()> {
    switch.ip_batch(&format!(
        "link add {port} mtu {mtu} type veth peer name {DEVICE} mtu {mtu} netns {node}
         link set {port} master {BRIDGE} up"
    ))
}

/// Replaces the nodes' cables to the switch by this machine's spare network cards. Each node gets one, and the switch the last.
pub(crate) fn connect_by_cards(lab: &Lab) -> Result<()> {
    let names = std::env::var("OVERLAY_LAB_CARDS").context("OVERLAY_LAB_CARDS names no network cards")?;
    let (nodes, switch) = (lab.all_nodes(), lab.switch()?);
    let cards: Vec<_> = names.split_whitespace().collect();
    let [of_nodes @ .., of_switch] = &*cards else { bail!("OVERLAY_LAB_CARDS is empty") };
    ensure!(of_nodes.len() == nodes.len(), "{} nodes need one network card more than that", nodes.len());
    for (node, card) in nodes.iter().zip(of_nodes) {
        let netns = node.netns();
        switch.ip(&format!("link del {}", node.name()))?;
        command::output(Command::new("ip").args([
            "link",
            "set",
            card,
            "netns",
            netns.name(),
            "name",
            DEVICE,
        ]))?;
        bring_up(netns, &[false, true].map(|ipv6| node.address(ipv6)))?;
    }
    command::output(Command::new("ip").args(["link", "set", of_switch, "netns", switch.name()]))?;
    switch.ip(&format!("link set {of_switch} master {BRIDGE} up")).map(drop)
}

/// Prepares a port of the switch for nodes that run XDP programs. The port sends packets as a physical NIC does:
/// without TSO, and with complete checksums. It also receives frames that XDP programs send. This ends when the
/// returned value is dropped.
pub(crate) fn prepare_port_for_xdp(switch: &Netns, port: &str) -> Result<Ebpf> {
    switch.output(Command::new("ethtool").args(["-K", port, "tx", "off"]))?;
    let mut ebpf = EbpfLoader::new().load(PROGRAMS)?;
    let program: &mut Xdp =
        ebpf.program_mut("pass").context("the switch's XDP program is missing")?.try_into()?;
    program.load()?;
    switch.run(|| program.attach(port, XdpMode::Driver).context("cannot attach the switch's XDP program"))?;
    Ok(ebpf)
}

/// Makes the switch add a priority tag to every frame that leaves through the port, as some blade servers' switches do.
pub(crate) fn tag_frames(switch: &Netns, port: &str) -> Result<()> {
    let mut ebpf = EbpfLoader::new().load(PROGRAMS)?;
    let program: &mut SchedClassifier =
        ebpf.program_mut("tag").context("the switch's program for tags is missing")?.try_into()?;
    program.load()?;
    switch.run(|| {
        tc::qdisc_add_clsact(port)?;
        let options = TcAttachOptions::Netlink(NlOptions::default());
        let link = program.attach_with_options(port, TcAttachType::Egress, options)?;
        // The program stays until the port is gone.
        std::mem::forget(program.take_link(link)?);
        Ok(())
    })
}

/// Connects two nodes directly by a veth pair.
pub(crate) fn connect_back_to_back(one: &Netns, two: &Netns, mtu: u16) -> Result<()> {
    one.ip(&format!("link add {DEVICE} mtu {mtu} type veth peer name {DEVICE} mtu {mtu} netns {two}"))?;
    Ok(())
}

/// Sets the addresses of a node's underlay device, and brings the device up. As on many distributions, the node accepts
/// packets only from the device that leads to their source.
pub(crate) fn bring_up(node: &Netns, addresses: &[IpAddr]) -> Result<()> {
    node.sysctl("net.ipv4.conf.all.rp_filter", "1")?;
    set_up(node, DEVICE, addresses)
}

/// Gives a device addresses with the subnets that they are in, and sets it up.
pub(crate) fn set_up(netns: &Netns, device: &str, addresses: &[IpAddr]) -> Result<()> {
    let mut lines: Vec<_> = addresses.iter().map(|address| adding(device, &with_subnet(*address))).collect();
    lines.push(format!("link set {device} up"));
    netns.ip_batch(&lines.join("\n"))
}

/// Adds a default route via each of these routers.
pub(crate) fn add_default_routes(netns: &Netns, routers: [IpAddr; 2]) -> Result<()> {
    netns.ip_batch(&routers.map(|router| format!("route add default via {router}\n")).concat())
}

/// Gives a device the addresses of a second network card.
pub(crate) fn add_second_addresses(netns: &Netns, device: &str, number: u8) -> Result<()> {
    [false, true].into_iter().try_for_each(|ipv6| add_address(netns, device, second_address(number, ipv6)))
}

/// Adds an address with the subnet that it is in.
pub(crate) fn add_address(netns: &Netns, device: &str, address: IpAddr) -> Result<()> {
    netns.ip(&adding(device, &with_subnet(address))).map(drop)
}

/// Adds an address without a subnet.
pub(crate) fn add_single_address(netns: &Netns, device: &str, address: IpAddr) -> Result<()> {
    netns.ip(&adding(device, &address.to_string())).map(drop)
}

fn with_subnet(address: IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv6() { 64 } else { 24 })
}

/// The command of `ip` that adds an address. Nobody else in the lab has the address, so IPv6 need not check that first.
fn adding(device: &str, address: &str) -> String {
    let flags = if address.contains(':') { "nodad" } else { "" };
    format!("address add {address} dev {device} {flags}")
}
