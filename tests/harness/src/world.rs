//! Hosts and networks as people have them. A [`World`] changes a lab before its agents start.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Command;

use anyhow::Result;
use tun_tap::Mode;

use crate::cable::Cable;
use crate::external::ExternalNetwork;
use crate::firewalld::Firewalld;
use crate::lab::Lab;
use crate::netns::Netns;
use crate::node::Node;
use crate::{firewall, ipsec, kernel_release, underlay};

/// The MTU of the links in worlds with a small one, in bytes.
const SMALL_MTU: u16 = 1400;

/// The MTU of the VPN, in bytes. It is WireGuard's usual one.
const VPN_MTU: u16 = 1420;

/// The rules of Docker's firewall.
static DOCKER_RULES: &str = include_str!("docker.rules");

/// The host numbers of the routers that stand before a node; see [`underlay::address`].
const ROUTER_NUMBERS: [u8; 2] = [252, 253];

/// Hosts of one kind, and the networks between them and to the outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum World {
    /// One network card in each host, and one switch.
    Switch,
    /// Machines of a cloud provider: they have a single address without a subnet, send everything to the provider's gateway,
    /// and may not send from foreign addresses.
    Cloud,
    /// The nodes reach each other by a private card, and everything else by a second one.
    TwoCards,
    /// The underlay address is on a bridge, as on hosts with virtual machines.
    Bridge,
    /// The hosts run Docker, which drops what they forward for others, and kube-proxy, which drops packets with a mark.
    Docker,
    /// The hosts run firewalld, as many distributions do. It rejects what they forward, and closes most ports.
    Firewalld,
    /// The same with its older backend.
    FirewalldWithIptables,
    /// The last rule of iptables has a comment and drops everything, as Puppet writes it.
    Puppet,
    /// The same rules in iptables-legacy, while the program `iptables` shows others.
    IptablesLegacy,
    /// The last rule of a chain of nftables jumps to one that logs and rejects.
    Nftables,
    /// The hosts run ufw, and it rejects what they forward.
    Ufw,
    /// The firewall has a list of 100,000 addresses.
    BlockList,
    /// The kernel has the version number of RHEL 9. It is still this machine's.
    RedHatVersion,
    /// The way to one node has a smaller MTU. The routers there report packets that are too big.
    SmallMtu,
    /// As before, but the routers report nothing. They only lower the MSS of TCP connections between the hosts.
    SmallMtuInSilence,
    /// As [`World::TwoCards`], but the private switch carries smaller packets than the cards say, and reports nothing.
    NarrowSwitch,
    /// The nodes have two equal uplinks, and their address on loopback, as where hosts speak BGP.
    TwoUplinks,
    /// A router before each node translates the node's public address to a private one.
    Translated,
    /// The switch adds a priority tag to each frame.
    PriorityTags,
    /// Everything but the subnet of the nodes is behind a VPN, by the rules that `wg-quick` adds.
    Vpn,
    /// A VPN's rules come before the host's main routing table, as those of Tailscale with an exit node. Only the subnet of the nodes
    /// is not behind the VPN.
    ExitNode,
    /// The round trip between any two nodes takes 300 ms.
    FarApart,
    /// The nodes' address is on a VLAN, and their two cards are bonded. The router is in the same VLAN.
    BondedVlan,
    /// IPsec protects everything between the nodes' data ports, and nothing else arrives there.
    Ipsec,
    /// The nodes have real network cards: those that the environment variable `OVERLAY_LAB_CARDS` names, one for each node and
    /// a last one for the switch. Something outside the lab connects all of them.
    Cards,
}

impl World {
    /// What users have.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Switch => "one card, one switch",
            Self::Cloud => "a cloud: /32 addresses, foreign sources dropped",
            Self::TwoCards => "a private card and a public one",
            Self::Bridge => "the address on a bridge",
            Self::Docker => "Docker and kube-proxy, with their firewall rules",
            Self::Firewalld => "firewalld",
            Self::FirewalldWithIptables => "firewalld with its backend iptables",
            Self::Puppet => "iptables with a last rule that drops, as Puppet writes it",
            Self::IptablesLegacy => "iptables-legacy",
            Self::Nftables => "nftables with a last rule that logs and rejects",
            Self::Ufw => "ufw",
            Self::BlockList => "a block list of 100,000 addresses",
            Self::RedHatVersion => "a recent kernel that calls itself 5.14, as that of RHEL 9",
            Self::SmallMtu => "routers with a smaller MTU",
            Self::SmallMtuInSilence => "routers with a smaller MTU, ICMP filtered",
            Self::NarrowSwitch => "a switch with a smaller MTU than the cards",
            Self::TwoUplinks => "two uplinks (ECMP), the address on loopback",
            Self::Translated => "public addresses translated to private ones",
            Self::PriorityTags => "a switch that adds priority tags",
            Self::Vpn => "a VPN to everything outside",
            Self::ExitNode => "a VPN's exit node",
            Self::FarApart => "hosts far apart: 300 ms of round trip",
            Self::BondedVlan => "a VLAN on two bonded cards",
            Self::Ipsec => "IPsec between the nodes",
            Self::Cards => "real network cards",
        }
    }

    /// The address under which a client outside reaches the node.
    pub fn public_address(self, node: &Node, ipv6: bool) -> IpAddr {
        match self {
            Self::TwoCards | Self::NarrowSwitch => underlay::second_address(node.number(), ipv6),
            Self::Vpn | Self::ExitNode => vpn_address(node.number(), ipv6),
            _ => node.address(ipv6),
        }
    }

    /// The address that a node itself has.
    pub fn own_address(self, node: &Node, ipv6: bool) -> IpAddr {
        if self == Self::Translated { underlay::private_address(ipv6) } else { node.address(ipv6) }
    }

    /// Prepares the lab's nodes, and connects them to the outside.
    ///
    /// # Errors
    /// A command fails.
    pub fn prepare(self, lab: &Lab) -> Result<ExternalNetwork> {
        if self == Self::Cards {
            underlay::connect_by_cards(lab)?;
        }
        let mut external = ExternalNetwork::of(lab)?;
        let nodes = lab.all_nodes();
        match self {
            Self::Switch | Self::Cards => {}
            Self::Cloud => {
                external.router().sysctl("net.ipv4.conf.all.send_redirects", "0")?;
                for node in nodes {
                    take_subnet_away(node)?;
                    drop_foreign_sources(lab, node)?;
                    // As the images of some clouds do.
                    iptables(node, &["-A", "FORWARD", "-j", "REJECT"])?;
                }
            }
            Self::TwoCards => external.move_to_second_cards(lab)?,
            Self::NarrowSwitch => {
                external.move_to_second_cards(lab)?;
                for node in nodes {
                    lab.switch()?.ip(&format!("link set {} mtu {SMALL_MTU}", node.name()))?;
                    // Nobody checks the size of segments that the kernel has yet to cut.
                    node.netns().output(Command::new("ethtool").args([
                        "-K",
                        underlay::DEVICE,
                        "tx",
                        "off",
                    ]))?;
                }
            }
            Self::Bridge => nodes.iter().try_for_each(move_to_bridge)?,
            Self::Docker => nodes.iter().try_for_each(|node| prepare_docker(lab, node))?,
            Self::Firewalld | Self::FirewalldWithIptables => {
                let backend = if self == Self::Firewalld { "nftables" } else { "iptables" };
                for node in nodes {
                    let folder = lab.folder().join(format!("{}-firewalld", node.name()));
                    external.keep(Firewalld::start(node, &folder, backend)?);
                }
            }
            Self::Puppet | Self::IptablesLegacy => {
                let backend = if self == Self::Puppet { "nft" } else { "legacy" };
                nodes
                    .iter()
                    .try_for_each(|node| firewall::load_iptables(lab, node, backend, firewall::PUPPET))?;
            }
            Self::Nftables => {
                nodes.iter().try_for_each(|node| firewall::load_nftables(lab, node, firewall::NFTABLES))?;
            }
            Self::Ufw => nodes.iter().try_for_each(|node| firewall::enable_ufw(lab, node))?,
            Self::BlockList => nodes.iter().try_for_each(|node| firewall::load_block_list(lab, node))?,
            Self::RedHatVersion => {
                for node in nodes {
                    let folder = lab.folder().join(format!("{}-release", node.name()));
                    kernel_release::pretend(node, &folder, "5.14.0-570.12.1.el9_6.x86_64")?;
                }
            }
            Self::TwoUplinks => add_uplinks(lab, external.router())?,
            Self::Translated => nodes.iter().try_for_each(|node| translate_address(lab, node))?,
            Self::PriorityTags => {
                nodes.iter().try_for_each(|node| underlay::tag_frames(lab.switch()?, node.name()))?;
            }
            Self::Ipsec => ipsec::protect(lab)?,
            Self::Vpn | Self::ExitNode => {
                for node in nodes {
                    external.keep(connect_vpn(node, external.router())?);
                    match self {
                        Self::Vpn => lead_to_vpn_like_wireguard(node.netns())?,
                        _ => lead_to_vpn_like_tailscale(node.netns())?,
                    }
                }
            }
            Self::FarApart => {
                for node in nodes {
                    external.keep(lengthen_cable(lab, node)?);
                }
            }
            Self::BondedVlan => bond_cards(lab, external.router())?,
            Self::SmallMtu | Self::SmallMtuInSilence => {
                if let Some(node) = nodes.last() {
                    let routers = insert_routers(lab, node)?;
                    if self == Self::SmallMtuInSilence {
                        routers.iter().try_for_each(filter_icmp_errors)?;
                    }
                }
            }
        }
        Ok(external)
    }
}

/// Puts a cable between a node and the switch that a packet needs a quarter of 300 ms for.
fn lengthen_cable(lab: &Lab, node: &Node) -> Result<Cable> {
    let (switch, port) = (lab.switch()?, node.name());
    let [bridge, near, far] = ["bridge", "near", "far"].map(|part| format!("{port}-{part}"));
    let delay = std::time::Duration::from_millis(75);
    let cable = Cable::with_delay(Mode::Tap, (switch, &near), (switch, &far), lab.mtu(), delay)?;
    underlay::create_bridge(switch, &bridge, lab.mtu())?;
    for (device, bridge) in [(port, &*bridge), (&far, &bridge), (&near, underlay::BRIDGE)] {
        switch.ip(&format!("link set {device} master {bridge} up"))?;
    }
    Ok(cable)
}

/// Leaves a node only its own address, and the routes by its gateway.
fn take_subnet_away(node: &Node) -> Result<()> {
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

/// Makes the switch drop what a node sends from an address that is not its own.
///
/// # Errors
/// `nft` fails, or the lab has no switch.
pub fn drop_foreign_sources(lab: &Lab, node: &Node) -> Result<()> {
    let (port, [own4, own6]) = (node.name(), [false, true].map(|ipv6| node.address(ipv6)));
    let rules = format!(
        "table netdev {port} {{\nchain rules {{\ntype filter hook ingress device {port:?} priority 0\n\
         ip saddr != {own4} drop\nip6 saddr != {{ {own6}, fe80::/10, :: }} drop\n}}\n}}"
    );
    lab.switch()?.output(Command::new("nft").arg(rules)).map(drop)
}

/// Makes a node's firewall drop what the node forwards, as Docker and ufw do.
///
/// # Errors
/// `iptables` fails.
pub fn drop_forwarded_packets(node: &Node) -> Result<()> {
    iptables(node, &["-P", "FORWARD", "DROP"])
}

/// Changes a node's firewall for IPv4 and IPv6.
fn iptables(node: &Node, arguments: &[&str]) -> Result<()> {
    for program in ["iptables", "ip6tables"] {
        node.netns().output(Command::new(program).args(arguments))?;
    }
    Ok(())
}

/// Connects a node to the VPN that ends at the router. All packets but those to specific routes take it.
fn connect_vpn(node: &Node, router: &Netns) -> Result<Cable> {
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

fn lead_to_vpn_like_wireguard(netns: &Netns) -> Result<()> {
    for family in ["-4", "-6"] {
        netns.ip(&format!("{family} route add default dev vpn0 table 51820"))?;
        netns.ip(&format!("{family} rule add not fwmark 51820 table 51820"))?;
        netns.ip(&format!("{family} rule add table main suppress_prefixlength 0"))?;
    }
    Ok(())
}

fn lead_to_vpn_like_tailscale(netns: &Netns) -> Result<()> {
    for ipv6 in [false, true] {
        let family = if ipv6 { "-6" } else { "-4" };
        netns.ip(&format!("{family} route add default dev vpn0 table 52"))?;
        netns.ip(&format!("{family} route add throw {} table 52", underlay::subnet(ipv6)))?;
        netns.ip(&format!("{family} rule add priority 5270 table 52"))?;
    }
    Ok(())
}

/// The address of the node with this number in its VPN.
fn vpn_address(number: u8, ipv6: bool) -> IpAddr {
    if ipv6 {
        Ipv6Addr::new(0x2001, 0xdb8, 8, 0, 0, 0, 0, number.into()).into()
    } else {
        Ipv4Addr::new(10, 8, 0, number).into()
    }
}

/// Connects a container to Docker's bridge on a node of [`World::Docker`]. It has the addresses 172.17.0.2 and fd17::2.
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
fn prepare_docker(lab: &Lab, node: &Node) -> Result<()> {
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
fn move_to_bridge(node: &Node) -> Result<()> {
    let (netns, card) = (node.netns(), underlay::DEVICE);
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

/// Replaces a node's cable to the switch by two routers with an MTU of 1,400 bytes between them. The hosts don't notice:
/// the routers answer for the addresses behind them. The link's devices are `far` in the first router, and `near` in the second.
///
/// # Errors
/// A command fails, or the lab has no switch.
pub fn insert_routers(lab: &Lab, node: &Node) -> Result<[Netns; 2]> {
    let (switch, port) = (lab.switch()?, node.name());
    let [near, far] = [lab.namespace("near")?, lab.namespace("far")?];
    // The switch's port keeps its name, so that tests can still disconnect the node.
    switch.ip(&format!("link set {port} netns {far} name node"))?;
    underlay::connect_to_bridge(switch, &near, port, lab.mtu())?;
    near.ip(&format!("link add far mtu {SMALL_MTU} type veth peer name near mtu {SMALL_MTU} netns {far}"))?;
    for (router, devices) in [(&near, [underlay::DEVICE, "far"]), (&far, ["node", "near"])] {
        router.sysctl("net.ipv4.ip_forward", "1")?;
        router.sysctl("net.ipv6.conf.all.forwarding", "1")?;
        for device in devices {
            router.sysctl(&format!("net.ipv4.conf.{device}.proxy_arp"), "1")?;
            router.sysctl(&format!("net.ipv6.conf.{device}.proxy_ndp"), "1")?;
            router.ip(&format!("link set {device} up"))?;
        }
    }
    // Link-local addresses of the other end serve as next hops for IPv6.
    near.ip("address add 169.254.0.1/30 dev far")?;
    far.ip("address add 169.254.0.2/30 dev near")?;
    near.ip("address add fe80::1/64 dev far nodad")?;
    far.ip("address add fe80::2/64 dev near nodad")?;
    for ipv6 in [false, true] {
        let own = node.address(ipv6);
        let [to_near, to_far] = if ipv6 { ["fe80::1", "fe80::2"] } else { ["169.254.0.1", "169.254.0.2"] };
        near.ip(&format!("route add {own} via {to_far} dev far"))?;
        far.ip(&format!("route add {own} dev node"))?;
        far.ip(&format!("route add default via {to_near} dev near"))?;
        let [near_address, far_address] = ROUTER_NUMBERS.map(|number| underlay::address(number, ipv6));
        underlay::add_address(&near, underlay::DEVICE, near_address)?;
        // The source of its ICMP errors. Hosts forward none from a link-local address.
        underlay::add_single_address(&far, "near", far_address)?;
        near.ip(&format!("route add default via {}", underlay::router_address(ipv6)))?;
        // For IPv6, each address that a router answers for has to be named.
        let others = lab.all_nodes().iter().map(|node| node.address(true)).filter(|address| *address != own);
        if ipv6 {
            near.ip(&format!("neighbour add proxy {own} dev {}", underlay::DEVICE))?;
            for other in others.chain([underlay::router_address(true)]) {
                far.ip(&format!("neighbour add proxy {other} dev node"))?;
            }
        }
    }
    Ok([near, far])
}

/// Connects the nodes to the router by a second network card, and moves their addresses to loopback. Each flow takes
/// one of the two ways.
fn add_uplinks(lab: &Lab, router: &Netns) -> Result<()> {
    const LINKS: [(u8, &str, &str); 2] = [(1, underlay::DEVICE, underlay::DEVICE), (2, "eth1", "eth2")];
    let switch = lab.switch()?;
    underlay::add_second_cards(lab)?;
    switch.ip(&format!("link add router-2 type veth peer name eth2 netns {router}"))?;
    switch.ip(&format!("link set router-2 master {} up", underlay::SECOND_BRIDGE))?;
    for family in ["ipv4", "ipv6"] {
        router.sysctl(&format!("net.{family}.fib_multipath_hash_policy"), "1")?;
    }
    for (link, _, device) in LINKS {
        router.ip(&format!("address add 169.254.{link}.254/24 dev {device} scope link"))?;
        router.ip(&format!("address add fe80::fe/64 dev {device} nodad"))?;
        router.ip(&format!("link set {device} up"))?;
    }
    for node in lab.all_nodes() {
        let (netns, number) = (node.netns(), node.number());
        netns.ip(&format!("address flush dev {} scope global", underlay::DEVICE))?;
        for (link, device, _) in LINKS {
            netns.ip(&format!("address add 169.254.{link}.{number}/24 dev {device} scope link"))?;
            netns.ip(&format!("address add fe80::{number}/64 dev {device} nodad"))?;
            netns.ip(&format!("link set {device} up"))?;
        }
        for ipv6 in [false, true] {
            let address = node.address(ipv6);
            underlay::add_single_address(netns, "lo", address)?;
            let hops = |host: &str, devices: [&str; 2]| {
                let hop = |(link, device)| match ipv6 {
                    true => format!("nexthop via fe80::{host} dev {device}"),
                    false => format!("nexthop via 169.254.{link}.{host} dev {device}"),
                };
                [(1, devices[0]), (2, devices[1])].map(hop).join(" ")
            };
            let [to_router, to_node] = ["eth1", "eth2"].map(|second| [underlay::DEVICE, second]);
            let router_host = if ipv6 { "fe" } else { "254" };
            netns.ip(&format!("route replace default src {address} {}", hops(router_host, to_router)))?;
            router.ip(&format!("route add {address} {}", hops(&number.to_string(), to_node)))?;
        }
    }
    Ok(())
}

/// Gives the nodes and the router a VLAN with their addresses. Each node's two cards lead to the switch, and one of them is in use.
fn bond_cards(lab: &Lab, router: &Netns) -> Result<()> {
    underlay::add_second_cards(lab)?;
    let nodes = lab.all_nodes();
    for node in nodes {
        lab.switch()?.ip(&format!("link set {}-2 master {}", node.name(), underlay::BRIDGE))?;
        let netns = node.netns();
        netns.ip("link add bond0 type bond mode active-backup miimon 100")?;
        for card in [underlay::DEVICE, "eth1"] {
            netns.ip(&format!("address flush dev {card}"))?;
            netns.ip(&format!("link set {card} down"))?;
            netns.ip(&format!("link set {card} master bond0"))?;
        }
        netns.ip("link set bond0 up")?;
    }
    let router_addresses = [false, true].map(underlay::router_address);
    router.ip(&format!("address flush dev {} scope global", underlay::DEVICE))?;
    let ends = nodes.iter().map(|node| (node.netns(), "bond0", [false, true].map(|ipv6| node.address(ipv6))));
    for (netns, device, addresses) in ends.chain([(router, underlay::DEVICE, router_addresses)]) {
        netns.ip(&format!("link add link {device} name vlan7 type vlan id 7"))?;
        netns.ip("link set vlan7 up")?;
        for address in addresses {
            underlay::add_address(netns, "vlan7", address)?;
            if device == "bond0" {
                let gateway = underlay::router_address(address.is_ipv6());
                netns.ip(&format!("route replace default via {gateway}"))?;
            }
        }
    }
    Ok(())
}

/// Puts a router between a node and the switch, which translates the node's address.
fn translate_address(lab: &Lab, node: &Node) -> Result<()> {
    let (switch, port, netns) = (lab.switch()?, node.name(), node.netns());
    let router = lab.namespace(&format!("{port}-router"))?;
    switch.ip(&format!("link set {port} netns {router} name node"))?;
    underlay::connect_to_bridge(switch, &router, port, lab.mtu())?;
    underlay::bring_up(&router, &[false, true].map(|ipv6| node.address(ipv6)))?;
    router.sysctl("net.ipv4.ip_forward", "1")?;
    router.sysctl("net.ipv6.conf.all.forwarding", "1")?;
    router.ip("link set node up")?;
    netns.ip(&format!("address flush dev {} scope global", underlay::DEVICE))?;
    let mut rules = [String::new(), String::new()];
    for (ipv6, gateway, family) in [(false, "10.10.0.1", "ip"), (true, "fd10::1", "ip6")] {
        let (public, private) = (node.address(ipv6), underlay::private_address(ipv6));
        router.ip(&format!("route add default via {}", underlay::router_address(ipv6)))?;
        underlay::add_address(&router, "node", gateway.parse()?)?;
        underlay::add_address(netns, underlay::DEVICE, private)?;
        netns.ip(&format!("route replace default via {gateway}"))?;
        rules[0] += &format!("{family} daddr {public} dnat {family} to {private}\n");
        rules[1] += &format!("{family} saddr {private} snat {family} to {public}\n");
    }
    let [to_private, to_public] = rules;
    let rules = format!(
        "table inet translation {{\nchain in {{\ntype nat hook prerouting priority dstnat\n{to_private}}}\n\
         chain out {{\ntype nat hook postrouting priority srcnat\noifname eth0 jump public\n}}\n\
         chain public {{\n{to_public}}}\n}}"
    );
    router.output(Command::new("nft").arg(rules)).map(drop)
}

/// Makes a router drop its ICMP errors, and lower the MSS of TCP connections through it, as such routers do.
fn filter_icmp_errors(router: &Netns) -> Result<()> {
    let rules = "table inet filtered {
        chain output {
            type filter hook output priority 0
            icmp type destination-unreachable drop
            icmpv6 type packet-too-big drop
        }
        chain forward {
            type filter hook forward priority 0
            tcp flags syn tcp option maxseg size set rt mtu
        }
    }";
    router.output(Command::new("nft").arg(rules)).map(drop)
}
