//! The part of the BPF maps that is about endpoints, networks and peers.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::{NonZeroU16, NonZeroU32};

use overlay_api::model::{MacAddr, TunnelStage, Vni};

use super::table::{Entries, tables};
use crate::config::FlowTimeouts;

tables! {
    /// The tables of endpoints, networks and peers.
    struct Tables {
        /// The entry of this node. It exists once the underlay is known.
        node: Option<NodeEntry>,
    }

    /// One step of a plan. It writes an entry, which may exist already, or removes one.
    #[derive(Copy)]
    enum TableAction {
        /// Writes the entry of this node.
        PutNode(node: NodeEntry) {
            shows(
                "write this node's VTEP {} on device {} with data port {}",
                node.vtep, node.underlay_ifindex, node.data_port
            ),
            sets(node = Some(*node)),
        }
    }

    /// The peers, by the address of their VTEP.
    vteps: Vteps(vtep: IpAddr) -> entry: VtepEntry {
        PutVtep("write peer {vtep} with MTU {}", entry.mtu),
        DeleteVtep("remove peer {vtep}"),
    }

    /// The networks that have a local endpoint.
    networks: Networks(vni: Vni) -> entry: NetworkEntry {
        PutNetwork("write network {vni} with MTU {}", entry.mtu),
        DeleteNetwork("remove network {vni}"),
    }

    /// The forwarding database: the location of each endpoint.
    fdb: Fdb(vni: Vni, mac: MacAddr) -> to: Destination {
        PutFdb("write FDB entry {mac} in network {vni}: {to}"),
        DeleteFdb("remove FDB entry {mac} in network {vni}"),
        differs_at(fdb),
    }

    /// The MAC address of each IP address, for ARP and ND replies. Gateways are included.
    neighbours: Neighbours(vni: Vni, address: IpAddr) -> mac: MacAddr {
        PutNeighbour("write neighbour {address} in network {vni}: {mac}"),
        DeleteNeighbour("remove neighbour {address} in network {vni}"),
        differs_at(neighbours),
    }

    /// The source addresses that each local endpoint may use, by the interface index of its veth pair's host end. An endpoint
    /// without an entry cannot send.
    sources: Sources(ifindex: u32) -> source: Source {
        PutSource("allow device {ifindex} to send as {} in network {}", source.mac, source.vni),
        DeleteSource("no longer allow device {ifindex} to send"),
        differs_at(sources),
    }
}

/// This node's parameters for the BPF programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeEntry {
    /// The interface index of the underlay device.
    pub underlay_ifindex: u32,
    /// The interface indices of further devices that lead to peers; the rest is 0.
    pub uplinks: [u32; Self::UPLINKS],
    /// The interface index of the VXLAN device, if the device exists.
    pub vxlan_ifindex: Option<NonZeroU32>,
    /// The interface index of the gateway device, if the device exists.
    pub gateway_ifindex: Option<NonZeroU32>,
    /// The address of this node's VTEP, which is the source address of its VXLAN packets.
    pub vtep: IpAddr,
    /// The port for VXLAN packets, UDP, in host byte order.
    pub data_port: u16,
    /// The firewall mark of the packets that the BPF programs send. The program `tc_guard` lets only these leave for
    /// the data port.
    pub mark: u32,
    /// Whether XDP sends packets with `XDP_TX`. Every physical device can do that, but a veth device only if its peer
    /// is prepared for it.
    pub xdp_tx: bool,
    /// The id of the underlay's VLAN. XDP then runs on the NIC below, and serves only the frames with this tag.
    pub xdp_vlan: Option<NonZeroU16>,
    /// Whether an IPsec policy applies to packets to peers. Then the kernel's VXLAN device sends and receives them all.
    pub ipsec: bool,
    /// Whether the node offers direct routing.
    pub direct_routing: bool,
    /// The idle timeouts of flows.
    pub idle: FlowTimeouts,
    /// The tunnel, in an encrypted cluster.
    pub tunnel: Option<TunnelEntry>,
}

impl NodeEntry {
    /// How many devices can lead to peers, apart from the underlay device.
    pub const UPLINKS: usize = 4;
}

/// The tunnel's parameters for the BPF programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TunnelEntry {
    /// How far this node uses it.
    pub stage: TunnelStage,
    /// The interface index of its device, if the device exists.
    pub ifindex: Option<NonZeroU32>,
    /// This node's address inside of it, which is the advertised one.
    pub address: IpAddr,
    /// The port of the gossip protocol.
    pub gossip_port: u16,
    /// The port of the manager API.
    pub api_port: u16,
}

/// The parameters of a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NetworkEntry {
    /// The MTU of the endpoints in bytes.
    pub mtu: u16,
    /// The gateway's IPv4 address.
    pub gateway4: Option<Ipv4Addr>,
    /// The gateway's IPv6 address.
    pub gateway6: Option<Ipv6Addr>,
    /// Whether the network is internal, so that its endpoints can't reach the outside.
    pub internal: bool,
    /// Whether the endpoints may ask the cloud's metadata service.
    pub metadata: bool,
}

/// The location of an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Destination {
    /// The endpoint is on this node.
    Local {
        /// The interface index of the veth pair's host end.
        ifindex: u32,
    },
    /// The endpoint is on a peer.
    Remote {
        /// The address of the peer's VTEP.
        vtep: IpAddr,
        /// Whether the endpoint forwards packets for others, and so may send from any source IP address.
        forward: bool,
    },
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local { ifindex } => write!(f, "on local device {ifindex}"),
            Self::Remote { vtep, forward: false } => write!(f, "on peer {vtep}"),
            Self::Remote { vtep, forward: true } => write!(f, "on peer {vtep}, forwards packets"),
        }
    }
}

/// The parameters of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VtepEntry {
    /// The size in bytes of the largest inner IP packet that can reach the peer. It is the smaller one of the two
    /// underlay MTUs less the overhead of VXLAN.
    pub mtu: u16,
    /// The interface index of the VPN that the host's routes choose for the peer, if they choose one.
    pub vpn: Option<u32>,
    /// Whether the data path may probe for direct routing to the peer.
    pub may_route_directly: bool,
}

/// The source addresses that a local endpoint may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Source {
    /// The endpoint's network.
    pub vni: Vni,
    /// The endpoint's MAC address.
    pub mac: MacAddr,
    /// The endpoint's IPv4 address.
    pub ip4: Option<Ipv4Addr>,
    /// The endpoint's IPv6 address.
    pub ip6: Option<Ipv6Addr>,
    /// Whether the endpoint forwards packets for others, and so may send from any source IP address.
    pub forward: bool,
    /// Whether the endpoint has published ports, and so may send replies to outside clients.
    pub serves: bool,
    /// Whether its interface is in the host's own namespace.
    pub is_host: bool,
}
