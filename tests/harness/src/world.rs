//! Hosts and networks as people have them. A [`World`] changes a lab before its agents start.

mod hosts;
mod networks;
mod routes;
mod wireguard;

use std::net::IpAddr;
use std::process::Command;

use anyhow::Result;

pub use self::hosts::{add_docker_container, add_second_card, add_virtual_machine, drop_forwarded_packets};
use self::hosts::{
    connect_vpn, iptables, lead_to_vpn_like_tailscale, lead_to_vpn_like_wireguard, move_to_bridge,
    prepare_docker, take_subnet_away, vpn_address,
};
use self::networks::{SMALL_MTU, add_uplinks, bond_cards, filter_icmp_errors, translate_address};
pub use self::networks::{delay_cable, drop_foreign_sources, insert_routers, lengthen_cable};
pub use self::wireguard::{VpnSetup, WireGuard};
use crate::external::ExternalNetwork;
use crate::firewalld::Firewalld;
use crate::lab::Lab;
use crate::node::Node;
use crate::{firewall, ipsec, kernel_release, underlay};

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
    /// The same, and the bridge hands its frames to netfilter, if the kernel has `br_netfilter`.
    FilteredBridge,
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
    /// The nodes are connected by WireGuard, which is set up in this way.
    WireGuard(VpnSetup),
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
            Self::FilteredBridge => "the address on a bridge with bridge-nf-call-iptables",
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
            Self::WireGuard(VpnSetup::Subnet) => "the address on WireGuard",
            Self::WireGuard(VpnSetup::Tailscale) => "the address on a VPN like Tailscale, MTU 1,280",
            Self::WireGuard(VpnSetup::Routed) => {
                "the other nodes' addresses routed through WireGuard, MTU 1,280"
            }
            Self::FarApart => "hosts far apart: 300 ms of round trip",
            Self::BondedVlan => "a VLAN on two bonded cards",
            Self::Ipsec => "IPsec between the nodes",
            Self::Cards => "real network cards",
        }
    }

    /// The address under which a client outside reaches the node.
    pub fn public_address(self, node: &Node, ipv6: bool) -> IpAddr {
        match self {
            _ if self.has_public_cards() => underlay::second_address(node.number(), ipv6),
            Self::Vpn | Self::ExitNode => vpn_address(node.number(), ipv6),
            _ => node.address(ipv6),
        }
    }

    /// Whether the outside is behind the hosts' second cards.
    const fn has_public_cards(self) -> bool {
        matches!(
            self,
            Self::TwoCards | Self::NarrowSwitch | Self::WireGuard(VpnSetup::Subnet | VpnSetup::Tailscale)
        )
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
            Self::Bridge | Self::FilteredBridge => {
                nodes.iter().try_for_each(|node| move_to_bridge(node, self == Self::FilteredBridge))?;
            }
            Self::Docker => nodes.iter().try_for_each(|node| prepare_docker(lab, node))?,
            Self::Firewalld | Self::FirewalldWithIptables => {
                let backend = if self == Self::Firewalld { "nftables" } else { "iptables" };
                for node in nodes {
                    let folder = lab.folder().join(format!("{}-firewalld", node.name()));
                    external.keep(Firewalld::start(node, &folder, backend, 4789)?);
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
            Self::Ufw => nodes.iter().try_for_each(|node| firewall::enable_ufw(lab, node, 4789))?,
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
            Self::WireGuard(setup) => {
                let vpn = WireGuard::connect(lab, &external, setup)?;
                external.keep(vpn);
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
