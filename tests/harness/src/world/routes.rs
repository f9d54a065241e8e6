//! How the outside of a world reaches further addresses behind a node: floating addresses, and the subnets of exposed networks.

use std::net::IpAddr;
use std::process::Command;

use anyhow::{Context as _, Result};

use super::World;
use crate::external::ExternalNetwork;
use crate::lab::Lab;
use crate::netns::Netns;
use crate::node::Node;
use crate::underlay;

/// A host number that no machine of a lab has.
const FREE_NUMBER: u8 = 50;

impl World {
    /// Whether the outside reaches the hosts by a LAN, on which they can announce further addresses. Otherwise a router needs a route.
    pub const fn has_lan(self) -> bool {
        !matches!(self, Self::Cloud | Self::TwoUplinks | Self::Translated | Self::Vpn | Self::ExitNode)
    }

    /// An address that no machine has. It is on the hosts' LAN if they have one.
    pub fn free_address(self, ipv6: bool) -> IpAddr {
        if self.has_lan() && !self.has_public_cards() {
            underlay::address(FREE_NUMBER, ipv6)
        } else {
            underlay::second_address(FREE_NUMBER, ipv6)
        }
    }

    /// Leads the outside's packets for an address or a subnet to a node, and lets the node send from there.
    ///
    /// # Errors
    /// A command fails.
    pub fn route_to(self, lab: &Lab, external: &ExternalNetwork, node: &Node, subnet: &str) -> Result<()> {
        let ipv6 = subnet.contains(':');
        let number = node.number();
        let way = match self {
            Self::Vpn | Self::ExitNode => format!("dev vpn{number}"),
            Self::TwoUplinks if ipv6 => {
                format!("nexthop via fe80::{number} dev eth0 nexthop via fe80::{number} dev eth2")
            }
            Self::TwoUplinks => {
                format!("nexthop via 169.254.1.{number} dev eth0 nexthop via 169.254.2.{number} dev eth2")
            }
            _ => format!("via {}", self.public_address(node, ipv6)),
        };
        // The router's ICMP errors get this source. The node's own route to it leads back the same way.
        let source = ExternalNetwork::gateway(ipv6);
        external.router().ip(&format!("route replace {subnet} src {source} {way}"))?;
        if self == Self::Translated {
            let private = underlay::private_address(ipv6);
            router_of(lab, node)?.ip(&format!("route replace {subnet} via {private}"))?;
        }
        if self == Self::Cloud {
            let family = if ipv6 { "ip6" } else { "ip" };
            let rule = format!("insert rule netdev {} rules {family} saddr {subnet} accept", node.name());
            lab.switch()?.output(Command::new("nft").arg(rule))?;
        }
        Ok(())
    }
}

/// The router before a node of [`World::Translated`].
fn router_of(lab: &Lab, node: &Node) -> Result<Netns> {
    let name = format!("{}-router", node.name());
    lab.all_netns().into_iter().find(|netns| lab.short_name(netns) == name).context("the node has no router")
}
