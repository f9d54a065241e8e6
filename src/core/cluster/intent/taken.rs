//! The ports of the nodes, and the virtual addresses that are taken. A command looks each up when it first needs it, so one for many
//! services does that only once.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{NetworkId, Protocol, Publish, Subnet};

use super::error::service::PortUse;
use super::{Grants, Intent};
use crate::cluster::model::{Node, Service};

#[derive(Default)]
pub(super) struct Taken {
    node_ports: OnceCell<BTreeSet<(Protocol, u16)>>,
    /// With the shared addresses.
    vips: BTreeMap<NetworkId, BTreeSet<IpAddr>>,
    /// The address at which the search for a virtual address has stopped. None before it is free.
    searched: BTreeMap<(NetworkId, IpNet), IpAddr>,
}

impl Taken {
    /// Notes a new or changed service, before the intent gets it.
    pub(super) fn store(&mut self, intent: &Intent, service: &Service) {
        let before = intent.services.get(&service.id);
        for vip in before.iter().flat_map(|it| &it.vips).filter(|vip| !service.vips.contains(vip)) {
            self.vips_in(intent, vip.network).remove(&vip.address);
            self.searched.clear();
        }
        for vip in &service.vips {
            if let Some(taken) = self.vips.get_mut(&vip.network) {
                taken.insert(vip.address);
            }
        }
    }

    /// Whether the agent of any node uses one of these ports.
    pub(super) fn is_port_of_a_node(&self, intent: &Intent, publish: &Publish) -> bool {
        let all =
            || intent.nodes.values().flat_map(ports_of_node).map(|(protocol, port, _)| (protocol, port));
        let protocol = publish.protocol();
        let ports = publish.published();
        let of_nodes = self.node_ports.get_or_init(|| all().collect());
        of_nodes.range((protocol, ports.first())..=(protocol, ports.last())).next().is_some()
    }

    /// The next free virtual address in a subnet. The caller must store it, or give up this value.
    pub(super) fn free_vip(
        &mut self,
        intent: &Intent,
        network: NetworkId,
        subnet: &Subnet,
        grants: &Grants,
    ) -> Option<IpAddr> {
        let after = self.searched.get(&(network, subnet.net)).copied();
        let address = grants.free_vip(subnet, self.vips_in(intent, network), after)?;
        self.searched.insert((network, subnet.net), address);
        Some(address)
    }

    fn vips_in(&mut self, intent: &Intent, network: NetworkId) -> &mut BTreeSet<IpAddr> {
        self.vips.entry(network).or_insert_with(|| intent.reserved_in(network))
    }
}

/// The ports of a node's agent, each with its purpose.
pub(super) fn ports_of_node(node: &Node) -> impl Iterator<Item = (Protocol, u16, PortUse)> {
    [
        (Protocol::Udp, node.data_port, PortUse::Data),
        (Protocol::Udp, node.gossip_port, PortUse::Gossip),
        (Protocol::Tcp, node.gossip_port, PortUse::Gossip),
        (Protocol::Tcp, node.api_port, PortUse::Api),
    ]
    .into_iter()
    .chain(node.tunnel.as_ref().map(|tunnel| (Protocol::Udp, tunnel.port, PortUse::Tunnel)))
}
