//! What a world changes on a host: its cards, its addresses, Docker and a VPN.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use tun_tap::Mode;

use crate::cable::Cable;
use crate::lab::Lab;
use crate::netns::Netns;
use crate::node::Node;
use crate::underlay;

/// The MTU of the VPN, in bytes. It is WireGuard's usual one.
const VPN_MTU: u16 = 1420;

/// The rules of Docker's firewall.
static DOCKER_RULES: &str = include_str!("../docker.rules");

/// Leaves a node only its own address, and the routes by its gateway.
pub(super) fn take_subnet_away(node: &Node) -> Result<()> {
    let (netns, device) = (node.netns(), underlay::DEVICE);
    netns.ip(&format!("address flush dev {device} scope global"))?;
    for ipv6 in [false, true] {
        let gateway = underlay::router_address(ipv6);
        underlay::add_single_address(netns, device, node.address(ipv6))?;
        netns.ip(&format!("route replace {gateway} dev {device}"))?;
        netns.ip(&format!("route replace default via {gateway}"))?;
    }
    Ok(())
}

/// Makes a node's firewall drop what the node forwards, as Docker and ufw do.
///
/// # Errors
/// `iptables` fails.
pub fn drop_forwarded_packets(node: &Node) -> Result<()> {
    iptables(node, &["-P", "FORWARD", "DROP"])
}

/// Changes a node's firewall for IPv4 and IPv6.
pub(super) fn iptables(node: &Node, arguments: &[&str]) -> Result<()> {
    for program in ["iptables", "ip6tables"] {
        node.netns().output(Command::new(program).args(arguments))?;
    }
    Ok(())
}

/// Connects a node to the VPN that ends at the router. All packets but those to specific routes take it.
pub(super) fn connect_vpn(node: &Node, router: &Netns) -> Result<Cable> {
    let (netns, far) = (node.netns(), format!("vpn{}", node.number()));
    let cable = Cable::connect(Mode::Tun, (netns, "vpn0"), (router, &far), VPN_MTU)?;
    for (netns, device) in [(netns, "vpn0"), (router, &*far)] {
        netns.ip(&format!("link set {device} mtu {VPN_MTU} up"))?;
    }
    for ipv6 in [false, true] {
        let address = vpn_address(node.number(), ipv6);
        underlay::add_single_address(netns, "vpn0", address)?;
        router.ip(&format!("route add {address} dev {far}"))?;
    }
    Ok(cable)
}

pub(super) fn lead_to_vpn_like_wireguard(netns: &Netns) -> Result<()> {
    for family in ["-4", "-6"] {
        netns.ip(&format!("{family} route add default dev vpn0 table 51820"))?;
        netns.ip(&format!("{family} rule add not fwmark 51820 table 51820"))?;
        netns.ip(&format!("{family} rule add table main suppress_prefixlength 0"))?;
    }
    Ok(())
}

pub(super) fn lead_to_vpn_like_tailscale(netns: &Netns) -> Result<()> {
    for ipv6 in [false, true] {
        let family = if ipv6 { "-6" } else { "-4" };
        netns.ip(&format!("{family} route add default dev vpn0 table 52"))?;
        netns.ip(&format!("{family} route add throw {} table 52", underlay::subnet(ipv6)))?;
        netns.ip(&format!("{family} rule add priority 5270 table 52"))?;
    }
    Ok(())
}

/// The address of the node with this number in its VPN.
pub(super) fn vpn_address(number: u8, ipv6: bool) -> IpAddr {
    if ipv6 {
        Ipv6Addr::new(0x2001, 0xdb8, 8, 0, 0, 0, 0, number.into()).into()
    } else {
        Ipv4Addr::new(10, 8, 0, number).into()
    }
}

/// Connects a container to Docker's bridge on a node of [`super::World::Docker`]. It has the addresses 172.17.0.2 and fd17::2.
///
/// # Errors
/// `ip` fails.
pub fn add_docker_container(lab: &Lab, node: &Node) -> Result<Netns> {
    let container = lab.namespace(&format!("{}-docker", node.name()))?;
    node.netns().ip(&format!("link add container type veth peer name eth0 netns {container}"))?;
    node.netns().ip("link set container master docker0 up")?;
    underlay::bring_up(&container, &["172.17.0.2".parse()?, "fd17::2".parse()?])?;
    for gateway in ["172.17.0.1", "fd17::1"] {
        container.ip(&format!("route add default via {gateway}"))?;
    }
    Ok(container)
}

/// Gives a node Docker's bridge and rules.
pub(super) fn prepare_docker(lab: &Lab, node: &Node) -> Result<()> {
    let netns = node.netns();
    netns.sysctl("net.ipv4.ip_forward", "1")?;
    netns.sysctl("net.ipv6.conf.all.forwarding", "1")?;
    netns.ip("link add docker0 type bridge")?;
    netns.ip("link set docker0 up")?;
    for (program, subnet) in [("iptables-restore", "172.17.0.1/16"), ("ip6tables-restore", "fd17::1/64")] {
        netns.ip(&format!("address add {subnet} dev docker0"))?;
        let file = lab.folder().join(format!("{}-{program}", node.name()));
        std::fs::write(&file, DOCKER_RULES.replace("%s", subnet))?;
        netns.output(Command::new(program).arg(file))?;
    }
    Ok(())
}

/// Gives a node a second network card, eth1, and returns the machine at its other end. The node has the addresses
/// 203.0.113.1 and 2001:db8:2::1 there, and the machine those that end in 2.
///
/// # Errors
/// `ip` fails.
pub fn add_second_card(lab: &Lab, node: &Node) -> Result<Netns> {
    let office = lab.namespace("office")?;
    node.netns().ip(&format!("link add eth1 type veth peer name eth0 netns {office}"))?;
    for (netns, device, number) in [(node.netns(), "eth1", 1), (&office, "eth0", 2)] {
        underlay::add_second_addresses(netns, device, number)?;
        netns.ip(&format!("link set {device} up"))?;
    }
    Ok(office)
}

/// Moves the addresses and routes of a node's network card to a bridge that has the card as its port.
pub(super) fn move_to_bridge(node: &Node, calls_netfilter: bool) -> Result<()> {
    let (netns, card) = (node.netns(), underlay::DEVICE);
    if netns.run(|| Ok(Path::new("/proc/sys/net/bridge").exists()))? {
        for setting in ["net.bridge.bridge-nf-call-iptables", "net.bridge.bridge-nf-call-ip6tables"] {
            netns.sysctl(setting, if calls_netfilter { "1" } else { "0" })?;
        }
    }
    netns.ip("link add br0 type bridge forward_delay 0 stp_state 0")?;
    netns.ip("link set br0 up")?;
    netns.ip(&format!("address flush dev {card} scope global"))?;
    netns.ip(&format!("link set {card} master br0"))?;
    for ipv6 in [false, true] {
        underlay::add_address(netns, "br0", node.address(ipv6))?;
        netns.ip(&format!("route replace default via {}", underlay::router_address(ipv6)))?;
    }
    Ok(())
}

/// Connects a machine to the bridge of a node of [`super::World::Bridge`]. It has addresses of the nodes' LAN, and their router.
///
/// # Errors
/// `ip` fails.
pub fn add_virtual_machine(lab: &Lab, node: &Node) -> Result<Netns> {
    let machine = lab.namespace(&format!("{}-machine", node.name()))?;
    underlay::connect_to_bridge(node.netns(), &machine, "machine", lab.mtu())?;
    underlay::bring_up(&machine, &[false, true].map(|ipv6| underlay::address(200 + node.number(), ipv6)))?;
    underlay::add_default_routes(&machine, [false, true].map(underlay::router_address))?;
    Ok(machine)
}
