//! What a world puts between the hosts: cables, routers, uplinks and filters.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use tun_tap::Mode;

use crate::cable::Cable;
use crate::lab::Lab;
use crate::netns::Netns;
use crate::node::Node;
use crate::underlay;

/// The MTU of the links in worlds with a small one, in bytes.
pub(super) const SMALL_MTU: u16 = 1400;

/// The host numbers of the routers that stand before a node; see [`underlay::address`].
const ROUTER_NUMBERS: [u8; 2] = [252, 253];

/// Puts a cable between a node and the switch that a packet needs a quarter of 300 ms for.
///
/// # Errors
/// A command fails, or the lab has no switch.
pub fn lengthen_cable(lab: &Lab, node: &Node) -> Result<Cable> {
    delay_cable(lab, node, Duration::from_millis(75))
}

/// Puts a cable between a node and the switch that delays the packets of each direction by this time.
///
/// # Errors
/// A command fails, or the lab has no switch.
pub fn delay_cable(lab: &Lab, node: &Node, delay: Duration) -> Result<Cable> {
    let (switch, port) = (lab.switch()?, node.name());
    let [bridge, near, far] = ["bridge", "near", "far"].map(|part| format!("{port}-{part}"));
    let cable = Cable::with_delay(Mode::Tap, (switch, &near), (switch, &far), lab.mtu(), delay)?;
    underlay::create_bridge(switch, &bridge, lab.mtu())?;
    for (device, bridge) in [(port, &*bridge), (&far, &bridge), (&near, underlay::BRIDGE)] {
        switch.ip(&format!("link set {device} master {bridge} up"))?;
    }
    Ok(cable)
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
pub(super) fn add_uplinks(lab: &Lab, router: &Netns) -> Result<()> {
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
pub(super) fn bond_cards(lab: &Lab, router: &Netns) -> Result<()> {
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
pub(super) fn translate_address(lab: &Lab, node: &Node) -> Result<()> {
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
pub(super) fn filter_icmp_errors(router: &Netns) -> Result<()> {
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
