//! This node's own entries, in the maps NODE, TUNNEL and NOTES.

use std::net::IpAddr;
use std::num::{NonZeroU16, NonZeroU32};

use anyhow::{Error, Result};
use aya::Ebpf;
use overlay_abi as abi;
use overlay_abi::map::{NODE, TUNNEL};
use overlay_abi::notes::Count;
use overlay_abi::services::node_flag;
use overlay_api::model::TunnelStage;
use overlay_core::config::FlowTimeouts;
use overlay_core::datapath::reconcile::tables::{Lookups, NodeEntry, Set, TunnelEntry};

use super::{get, set};
use crate::bpf::DataPath;
use crate::bpf::encode::{Encode, flag};
use crate::bpf::notes::Notes;

pub(in crate::bpf) fn node_entry(ebpf: &Ebpf) -> Result<Option<NodeEntry>> {
    let node: abi::Node = get(ebpf, NODE, 0)?;
    let tunnel = decode_tunnel(&node, &get(ebpf, TUNNEL, 0)?);
    let xdp_vlan = NonZeroU16::new(Notes::of(ebpf)?.read(Count::XdpVlan)?.try_into()?);
    (node.underlay_ifindex != 0)
        .then(|| Ok(NodeEntry { tunnel, xdp_vlan, ..NodeEntry::decode(&node)? }))
        .transpose()
}

pub(in crate::bpf) fn lookups(ebpf: &Ebpf) -> Result<Lookups> {
    Lookups::decode(&get::<abi::Node>(ebpf, NODE, 0)?.flags)
}

impl Set<NodeEntry> for DataPath {
    type Error = Error;

    fn set(&mut self, entry: NodeEntry) -> Result<()> {
        set(&mut self.ebpf.change(), TUNNEL, 0, encode_tunnel(entry.tunnel))?;
        Notes::of(&self.ebpf)?.write(Count::XdpVlan, entry.xdp_vlan.map_or(0, |id| id.get().into()))?;
        let new = entry.encode();
        change_node(&mut self.ebpf.change(), |node| {
            *node = abi::Node { flags: node.flags & !node_flag::PEERS | new.flags, ..new };
        })
    }
}

impl DataPath {
    /// Reads the switches for lookups.
    ///
    /// # Errors
    /// The map cannot be read.
    pub fn lookups(&self) -> Result<Lookups> {
        lookups(&self.ebpf)
    }
}

impl Set<Lookups> for DataPath {
    type Error = Error;

    fn set(&mut self, lookups: Lookups) -> Result<()> {
        change_node(&mut self.ebpf.change(), |node| {
            node.flags = node.flags & node_flag::PEERS | lookups.encode();
        })
    }
}

/// Changes the node's entry. Its flags about services are written with the service tables, and all else with the node.
fn change_node(ebpf: &mut Ebpf, change: impl FnOnce(&mut abi::Node)) -> Result<()> {
    let mut node = get(ebpf, NODE, 0)?;
    change(&mut node);
    set(ebpf, NODE, 0, node)
}

/// Of the tunnel, it has only the flags. The rest is in a map of its own.
impl Encode for NodeEntry {
    type Raw = abi::Node;

    fn encode(&self) -> abi::Node {
        abi::Node {
            underlay_ifindex: self.underlay_ifindex,
            mark: self.mark,
            vtep: self.vtep.encode(),
            data_port: self.data_port,
            flags: flag(self.direct_routing, node_flag::DIRECT_ROUTING)
                | match self.tunnel.map(|tunnel| tunnel.stage).unwrap_or_default() {
                    TunnelStage::Off | TunnelStage::Receiving => 0,
                    TunnelStage::Sending => node_flag::TUNNEL_SENDS,
                    TunnelStage::Exclusive => node_flag::TUNNEL,
                },
            vxlan_ifindex: self.vxlan_ifindex.map_or(0, NonZeroU32::get),
            idle: self.idle.encode(),
            gateway_ifindex: self.gateway_ifindex.map_or(0, NonZeroU32::get),
            xdp_tx: self.xdp_tx.into(),
            ipsec: self.ipsec.into(),
            uplinks: self.uplinks,
        }
    }

    fn decode(raw: &abi::Node) -> Result<Self> {
        Ok(Self {
            underlay_ifindex: raw.underlay_ifindex,
            vxlan_ifindex: NonZeroU32::new(raw.vxlan_ifindex),
            gateway_ifindex: NonZeroU32::new(raw.gateway_ifindex),
            vtep: IpAddr::decode(&raw.vtep)?,
            data_port: raw.data_port,
            mark: raw.mark,
            xdp_tx: raw.xdp_tx != 0,
            ipsec: raw.ipsec != 0,
            direct_routing: raw.routes_directly(),
            uplinks: raw.uplinks,
            idle: FlowTimeouts::decode(&raw.idle)?,
            tunnel: None,
            xdp_vlan: None,
        })
    }
}

fn encode_tunnel(tunnel: Option<TunnelEntry>) -> abi::Tunnel {
    tunnel.map_or_else(abi::Tunnel::default, |tunnel| abi::Tunnel {
        ifindex: tunnel.ifindex.map_or(0, NonZeroU32::get),
        address: tunnel.address.encode(),
        gossip_port: tunnel.gossip_port,
        api_port: tunnel.api_port,
    })
}

fn decode_tunnel(node: &abi::Node, raw: &abi::Tunnel) -> Option<TunnelEntry> {
    let stage = match (node.sends_into_tunnel(), node.refuses_clear()) {
        (_, true) => TunnelStage::Exclusive,
        (true, false) => TunnelStage::Sending,
        (false, false) if *raw == abi::Tunnel::default() => return None,
        (false, false) => TunnelStage::Receiving,
    };
    let abi::Tunnel { ifindex, address, gossip_port, api_port } = *raw;
    Some(TunnelEntry {
        stage,
        ifindex: NonZeroU32::new(ifindex),
        address: address.into(),
        gossip_port,
        api_port,
    })
}

impl Encode for FlowTimeouts {
    type Raw = abi::Idle;

    fn encode(&self) -> abi::Idle {
        abi::Idle {
            syn: self.tcp_syn,
            established: self.tcp_established,
            fin: self.tcp_fin,
            rst: self.tcp_rst,
            single: self.udp,
            stream: self.udp_stream,
        }
    }

    fn decode(raw: &abi::Idle) -> Result<Self> {
        Ok(Self {
            tcp_syn: raw.syn,
            tcp_established: raw.established,
            tcp_fin: raw.fin,
            tcp_rst: raw.rst,
            udp: raw.single,
            udp_stream: raw.stream,
        })
    }
}

impl Encode for Lookups {
    type Raw = u16;

    fn encode(&self) -> u16 {
        flag(self.vips, node_flag::VIPS)
            | flag(self.ports, node_flag::MESH)
            | flag(self.bound_ports, node_flag::BOUND_PORTS)
            | flag(self.underlay_clients, node_flag::UNDERLAY_CLIENTS)
            | flag(self.vpn_only, node_flag::VPN_ONLY)
            | flag(self.floating, node_flag::FLOATING)
            | flag(self.detours, node_flag::DETOURS)
            | flag(self.screens, node_flag::SCREENS)
            | flag(self.no_loopback_clients, node_flag::NO_LOOPBACK_CLIENTS)
    }

    fn decode(raw: &u16) -> Result<Self> {
        Ok(Self {
            vips: raw & node_flag::VIPS != 0,
            ports: raw & node_flag::MESH != 0,
            bound_ports: raw & node_flag::BOUND_PORTS != 0,
            underlay_clients: raw & node_flag::UNDERLAY_CLIENTS != 0,
            vpn_only: raw & node_flag::VPN_ONLY != 0,
            floating: raw & node_flag::FLOATING != 0,
            detours: raw & node_flag::DETOURS != 0,
            screens: raw & node_flag::SCREENS != 0,
            no_loopback_clients: raw & node_flag::NO_LOOPBACK_CLIENTS != 0,
        })
    }
}
