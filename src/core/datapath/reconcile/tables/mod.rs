//! The content of the BPF maps, either desired or observed, and the steps that change it.

mod services;

pub use services::{
    AddressEntry, BackendEntry, BackendLocation, Lookups, PortEntry, PortKey, ServiceAction, ServiceEntry,
    ServiceTables, TablesByFamily, VipEntry,
};

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::num::NonZeroU32;

use overlay_api::model::{MacAddr, TunnelStage, Vni};

use crate::config::FlowTimeouts;

/// The tables of endpoints, networks and peers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Tables {
    /// The entry of this node. It exists once the underlay is known.
    pub node: Option<NodeEntry>,
    /// The networks that have a local endpoint.
    pub networks: BTreeMap<Vni, NetworkEntry>,
    /// The forwarding database: the location of each endpoint.
    pub fdb: BTreeMap<(Vni, MacAddr), Destination>,
    /// The MAC address of each IP address, for ARP and ND replies. Gateways are included.
    pub neighbours: BTreeMap<(Vni, IpAddr), MacAddr>,
    /// The peers, by the address of their VTEP.
    pub vteps: BTreeMap<IpAddr, VtepEntry>,
    /// The source addresses that each local endpoint may use, by the interface index of its veth pair's host end.
    pub sources: BTreeMap<u32, Source>,
}

impl Tables {
    /// Applies a step to the tables, with the same result as in the kernel.
    pub fn apply(&mut self, action: &TableAction) {
        match *action {
            TableAction::PutNode(entry) => self.node = Some(entry),
            TableAction::PutNetwork(vni, entry) => drop(self.networks.insert(vni, entry)),
            TableAction::DeleteNetwork(vni) => drop(self.networks.remove(&vni)),
            TableAction::PutFdb(vni, mac, destination) => drop(self.fdb.insert((vni, mac), destination)),
            TableAction::DeleteFdb(vni, mac) => drop(self.fdb.remove(&(vni, mac))),
            TableAction::PutNeighbour(vni, address, mac) => drop(self.neighbours.insert((vni, address), mac)),
            TableAction::DeleteNeighbour(vni, address) => drop(self.neighbours.remove(&(vni, address))),
            TableAction::PutVtep(vtep, entry) => drop(self.vteps.insert(vtep, entry)),
            TableAction::DeleteVtep(vtep) => drop(self.vteps.remove(&vtep)),
            TableAction::PutSource(ifindex, source) => drop(self.sources.insert(ifindex, source)),
            TableAction::DeleteSource(ifindex) => drop(self.sources.remove(&ifindex)),
        }
    }
}

/// A part of the [`Tables`].
#[derive(Debug, Clone, Default)]
pub(super) struct Keys {
    pub(super) fdb: BTreeSet<(Vni, MacAddr)>,
    pub(super) neighbours: BTreeSet<(Vni, IpAddr)>,
    /// Whether all other tables belong to it.
    pub(super) small_tables: bool,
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
    /// Whether an IPsec policy applies to packets to peers. Then the kernel's VXLAN device sends and receives them all.
    pub ipsec: bool,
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

/// The parameters of a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VtepEntry {
    /// The size in bytes of the largest inner IP packet that can reach the peer. It is the smaller one of the two
    /// underlay MTUs less the overhead of VXLAN.
    pub mtu: u16,
    /// The interface index of the VPN that the host's routes choose for the peer, if they choose one.
    pub vpn: Option<u32>,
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
}

/// One step of a plan. It writes an entry, which may exist already, or removes one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableAction {
    /// Writes the entry of this node.
    PutNode(NodeEntry),
    /// Writes a network.
    PutNetwork(Vni, NetworkEntry),
    /// Removes a network.
    DeleteNetwork(Vni),
    /// Writes the location of an endpoint.
    PutFdb(Vni, MacAddr, Destination),
    /// Removes the location of an endpoint.
    DeleteFdb(Vni, MacAddr),
    /// Writes the MAC address of an IP address.
    PutNeighbour(Vni, IpAddr, MacAddr),
    /// Removes an IP address.
    DeleteNeighbour(Vni, IpAddr),
    /// Writes a peer.
    PutVtep(IpAddr, VtepEntry),
    /// Removes a peer.
    DeleteVtep(IpAddr),
    /// Writes the source addresses of a local endpoint.
    PutSource(u32, Source),
    /// Removes the source addresses of a local endpoint, which then can't send.
    DeleteSource(u32),
}

/// The BPF programs of the data path, with their hooks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Program {
    /// tc ingress of the host end of an endpoint's veth pair.
    TcEndpoint,
    /// tc ingress of the underlay device.
    TcUnderlay,
    /// tc ingress of the VXLAN device.
    TcOverlay,
    /// tc egress of the underlay device. The program drops packets to the data port that the BPF programs have not
    /// sent.
    TcGuard,
    /// tc egress of the VXLAN device. The program delivers what the host sends to endpoints.
    TcHost,
    /// tc ingress of the loopback device, and of the host's other devices with an address. The program runs the routing mesh
    /// for clients that don't come through the underlay.
    TcClient,
    /// tc ingress of devices without Ethernet headers, such as those of VPNs. The program adds one to each packet, for
    /// [`Program::TcClient`] and [`Program::TcUnderlay`].
    TcEthernet,
    /// tc ingress of the gateway device. The program delivers what the agent sends to endpoints.
    TcGateway,
    /// XDP of the underlay device. The program runs the routing mesh.
    XdpUnderlay,
    /// tc egress of a VPN that leads to peers. The program drops the same packets as [`Program::TcGuard`].
    TcVpnGuard,
}
