//! Computes the desired state of a node's kernel from the cluster's state, the facts of all nodes, and the node's own
//! attachments.

mod claims;
mod links;
mod policies;
mod services;
mod tables;

pub use links::{DesiredLinks, links};
pub use policies::{DesiredPolicies, GuardedContainer, MAX_COMPILED_RULES, PolicyHost, container_id};
pub use services::{
    DesiredServices, MaglevInputs, ObservedHost, ServiceIndex, ServiceInput, Shortage, services,
};
pub use tables::DesiredTables;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{NodeId, TunnelStage, UnderlayFamily};

use super::links::{HostDevice, Links, Underlay};
use super::mesh::Mesh;
use super::tables::Program;
use crate::cluster::facts::View;
use crate::cluster::model::{Attachment, Network};
use crate::config::Config;

/// The MTU of an endpoint while the underlay is unknown: the MTU of Ethernet less the overhead of VXLAN over IPv4.
const MTU_UNKNOWN: u16 = 1500 - UnderlayFamily::V4.overhead();

/// The node for which the desired state is computed.
#[derive(Debug, Clone, Copy)]
pub struct Host<'a> {
    /// The node's id.
    pub me: NodeId,
    /// The node's configuration.
    pub config: &'a Config,
    /// The node's underlay, once it is known.
    pub underlay: Option<&'a Underlay>,
    /// The MTUs of the paths to peers, by VTEP, as far as they are known.
    pub path_mtus: &'a BTreeMap<IpAddr, u16>,
    /// The firewall mark of the packets that the agent's own BPF programs send.
    pub mark: u32,
}

/// In place of a device's index: the endpoint is [held](crate::containers::holds), and has no device at the moment. It keeps its
/// entries, so that its clients are not refused.
pub const NO_DEVICE: u32 = i32::MAX as u32;

impl Host<'_> {
    /// The index of the device to which the tables lead for a local endpoint. `ifindexes` has those of all devices, by name.
    fn device_of(&self, attachment: &Attachment, ifindexes: &BTreeMap<String, u32>) -> Option<u32> {
        let own = ifindexes.get(&attachment.host_ifname(&self.config.veth_prefix)).copied();
        own.or_else(|| attachment.endpoint.is_held().then_some(NO_DEVICE))
    }
}

/// The device on which a host's processes reach the host's own addresses.
pub const LOOPBACK: &str = "lo";

/// Returns the MTU of a network's endpoints on this node, in bytes. It is the MTU that the user set, or else the largest one
/// with which they reach another node. The data path takes care of the nodes that need a smaller one. It is never less than the
/// minimum for a network.
pub fn effective_mtu(network: &Network, view: &View, own: Option<&Underlay>) -> u16 {
    let inner = |vtep, mtu: u16| mtu.saturating_sub(UnderlayFamily::of(vtep).overhead());
    let others = view.nodes().filter(|(_, fact)| own.is_none_or(|own| own.advertised != fact.vtep));
    let widest = others.map(|(_, fact)| inner(fact.vtep, fact.underlay_mtu)).max();
    let cap = own.map(|own| inner(own.advertised, own.mtu)).into_iter().chain(widest).min();
    let mtu = match (network.options.mtu, cap) {
        (Some(fixed), Some(cap)) => fixed.min(cap),
        (Some(mtu), None) | (None, Some(mtu)) => mtu,
        (None, None) => MTU_UNKNOWN,
    };
    mtu.max(*network.mtu_range().start())
}

/// Returns the BPF programs to attach, each with its device. Only existing devices are included. `others` are the devices
/// with an address of the host that are neither the underlay nor Overlay's own. Clients may reach the host there, too,
/// unless the user does not want that.
pub fn hooks(
    host: &Host<'_>,
    observed: &Links,
    others: &BTreeSet<HostDevice>,
    mesh: &Mesh,
) -> BTreeSet<(Program, String)> {
    let endpoints = observed.veths.keys().map(|veth| (Program::TcEndpoint, veth.clone()));
    let overlay = observed
        .vxlan
        .iter()
        .flat_map(|vxlan| [Program::TcOverlay, Program::TcHost].map(|program| (program, vxlan.name.clone())));
    let gateway = observed.gateway.iter().map(|gateway| (Program::TcGateway, gateway.name.clone()));
    let underlay = host.underlay.into_iter().flat_map(|underlay| {
        let xdp = [Program::XdpEntry, Program::XdpUnderlay]
            .map(|program| (program, underlay.xdp_device().0.to_owned()));
        let xdp = xdp.into_iter().filter(|_| mesh.is_xdp());
        let card = (!underlay.is_vpn()).then_some(&underlay.device);
        let devices = underlay.others.iter().map(|uplink| &uplink.device).chain(card);
        let on = |device: &String| {
            [Program::TcUnderlay, Program::TcGuard].map(|program| (program, device.clone()))
        };
        let vpns = underlay.vpns.iter().flat_map(|vpn| {
            [Program::TcEthernet, Program::TcUnderlay, Program::TcVpnGuard]
                .map(|program| (program, vpn.device.clone()))
        });
        devices.flat_map(on).chain(vpns).chain(xdp)
    });
    let has_tunnel = host.underlay.is_some_and(|underlay| underlay.tunnel != TunnelStage::Off);
    let tunnel = observed.tunnel.iter().filter(|_| has_tunnel).flat_map(|tunnel| {
        [Program::TcEthernet, Program::TcUnderlay, Program::TcVpnGuard]
            .map(|program| (program, tunnel.name.clone()))
    });
    let loopback = HostDevice { name: LOOPBACK.to_owned(), has_ethernet: true };
    let open = others.iter().chain([&loopback]).filter(|device| !host.config.is_unpublished(&device.name));
    let clients = open.filter(|_| *mesh != Mesh::Idle).flat_map(|device| {
        let ethernet = (!device.has_ethernet).then_some(Program::TcEthernet);
        [Program::TcClient].into_iter().chain(ethernet).map(|program| (program, device.name.clone()))
    });
    let clients: Vec<_> = clients.collect();
    endpoints.chain(overlay).chain(gateway).chain(underlay).chain(tunnel).chain(clients).collect()
}
