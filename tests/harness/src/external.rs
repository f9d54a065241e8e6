//! A network outside of the cluster: a client that uses published services, and the router between it and the nodes.

use std::any::Any;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::process::Command;

use anyhow::Result;

use crate::firewalld::Firewalld;
use crate::lab::Lab;
use crate::netns::Netns;
use crate::node::Node;
use crate::underlay;

/// The client's device, and the router's device that faces the client.
const CLIENT_DEVICE: &str = "eth0";
const ROUTER_DEVICE: &str = "eth1";

/// The addresses on the link between client and router. The ranges are reserved for documentation (RFC 5737 and RFC
/// 3849).
const CLIENT4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const CLIENT6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, 2);
const GATEWAY4: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const GATEWAY6: Ipv6Addr = Ipv6Addr::new(0x2001, 0xdb8, 1, 0, 0, 0, 0, 1);

/// A client and its router. The nodes have default routes via the router.
pub struct ExternalNetwork {
    client: Netns,
    router: Netns,
    /// What has to live as long as the lab: VPNs, and programs that run on the nodes.
    parts: Vec<Box<dyn Any + Sync>>,
}

impl ExternalNetwork {
    /// Adds the network to a lab. The lab's nodes must have IPv4 and IPv6 addresses.
    ///
    /// # Errors
    /// An `ip` command fails, or the lab has no switch.
    pub fn of(lab: &Lab) -> Result<Self> {
        let external =
            Self { client: lab.namespace("client")?, router: lab.namespace("router")?, parts: Vec::new() };
        underlay::connect_to_bridge(lab.switch()?, &external.router, "router", lab.mtu())?;
        let addresses = [false, true].map(underlay::router_address);
        underlay::bring_up(&external.router, &addresses)?;
        external.connect_client()?;
        external.router.sysctl("net.ipv4.ip_forward", "1")?;
        external.router.sysctl("net.ipv6.conf.all.forwarding", "1")?;
        lab.all_nodes().iter().try_for_each(Self::add_default_routes)?;
        Ok(external)
    }

    /// Gives a node its default routes via the router, as after a boot.
    ///
    /// # Errors
    /// The node has them already.
    pub fn add_default_routes(node: &Node) -> Result<()> {
        underlay::add_default_routes(node.netns(), [false, true].map(underlay::router_address))
    }

    fn connect_client(&self) -> Result<()> {
        let Self { client, router, .. } = self;
        router.ip(&format!("link add {ROUTER_DEVICE} type veth peer name {CLIENT_DEVICE} netns {client}"))?;
        let gateways = [GATEWAY4.into(), GATEWAY6.into()];
        underlay::set_up(router, ROUTER_DEVICE, &gateways)?;
        underlay::set_up(client, CLIENT_DEVICE, &[CLIENT4.into(), CLIENT6.into()])?;
        underlay::add_default_routes(client, gateways)?;
        // The client must send packets as a physical NIC does: without TSO, and with complete checksums.
        client.output(Command::new("ethtool").args(["-K", CLIENT_DEVICE, "tx", "off"]))?;
        Ok(())
    }

    /// Keeps a part of the lab until the lab ends.
    pub(crate) fn keep(&mut self, part: impl Any + Sync) {
        self.parts.push(Box::new(part));
    }

    /// Gives each node a second network card, eth1. Everything outside is behind it: only the nodes are left on the first
    /// one.
    pub(crate) fn move_to_second_cards(&self, lab: &Lab) -> Result<()> {
        let (switch, router) = (lab.switch()?, &self.router);
        underlay::add_second_cards(lab)?;
        switch.ip(&format!("link set router master {}", underlay::SECOND_BRIDGE))?;
        router.ip(&format!("address flush dev {} scope global", underlay::DEVICE))?;
        underlay::add_second_addresses(router, underlay::DEVICE, underlay::ROUTER_NUMBER)?;
        for node in lab.all_nodes() {
            let netns = node.netns();
            netns.ip("link set eth1 up")?;
            underlay::add_second_addresses(netns, "eth1", node.number())?;
            for ipv6 in [false, true] {
                let router = underlay::second_address(underlay::ROUTER_NUMBER, ipv6);
                netns.ip(&format!("route replace default via {router}"))?;
            }
        }
        Ok(())
    }

    /// The client's namespace.
    pub fn client(&self) -> &Netns {
        &self.client
    }

    /// The client's IPv6 or IPv4 address.
    pub fn address(&self, ipv6: bool) -> IpAddr {
        if ipv6 { CLIENT6.into() } else { CLIENT4.into() }
    }

    /// The router's IPv6 or IPv4 address on the client's link.
    pub(crate) fn gateway(ipv6: bool) -> IpAddr {
        if ipv6 { GATEWAY6.into() } else { GATEWAY4.into() }
    }

    /// Makes the router refuse packets for the client that have more than `mtu` bytes. The client does not know that, so its TCP
    /// connections invite larger ones.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn narrow_path(&self, mtu: u16) -> Result<()> {
        let route =
            |ipv6| format!("route replace {} dev {ROUTER_DEVICE} mtu lock {mtu}\n", self.address(ipv6));
        self.router.ip_batch(&[false, true].map(route).concat())
    }

    /// The firewalld of the first node, in a world that has one.
    pub fn firewalld(&self) -> Option<&Firewalld> {
        self.parts.iter().find_map(|part| (&**part as &dyn Any).downcast_ref())
    }

    /// The namespace of the router between the client and the nodes.
    pub fn router(&self) -> &Netns {
        &self.router
    }

    /// Makes the router send packets for `address` to `node`.
    ///
    /// # Errors
    /// `ip` fails.
    pub fn route_via(&self, address: IpAddr, node: &Node) -> Result<()> {
        let next_hop = node.address(address.is_ipv6());
        self.router.ip(&format!("route replace {address} via {next_hop}")).map(drop)
    }
}
