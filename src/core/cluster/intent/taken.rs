//! What the services have taken: names, ports and virtual addresses. With this index, a command for many services does not compare
//! each with all others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Name, NetworkId, Node, Protocol, Publish, Service, Subnet};

use super::error::service::PortUse;
use super::{Grants, Intent};

pub(super) struct Taken {
    /// In small letters.
    names: BTreeSet<String>,
    /// For TCP and UDP, whether a node or a service has had a port, on any address.
    ports: [Vec<bool>; 2],
    /// With the shared addresses.
    vips: BTreeMap<NetworkId, BTreeSet<IpAddr>>,
    /// The address at which the search for a virtual address has stopped. None before it is free.
    searched: BTreeMap<(NetworkId, IpNet), IpAddr>,
}

impl Taken {
    pub(super) fn of(intent: &Intent) -> Self {
        let (names, vips, searched) = Default::default();
        let mut taken = Self { names, ports: [(); 2].map(|()| vec![false; 1 << 16]), vips, searched };
        for (protocol, port, _) in intent.nodes.values().flat_map(ports_of_node) {
            taken.ports[index(protocol)][usize::from(port)] = true;
        }
        taken.vips.extend(intent.networks.keys().map(|id| (*id, intent.shared_addresses(*id).collect())));
        intent.services.values().for_each(|service| taken.store(None, service));
        taken
    }

    /// Notes a new service, or a change of the service `before`.
    pub(super) fn store(&mut self, before: Option<&Service>, service: &Service) {
        for vip in before.iter().flat_map(|it| &it.vips).filter(|vip| !service.vips.contains(vip)) {
            self.vips.entry(vip.network).or_default().remove(&vip.address);
            self.searched.clear();
        }
        self.names.insert(service.name.as_str().to_ascii_lowercase());
        for publish in &service.publish {
            self.ports[index(publish.protocol())][numbers(publish)].fill(true);
        }
        for vip in &service.vips {
            self.vips.entry(vip.network).or_default().insert(vip.address);
        }
    }

    pub(super) fn has_name(&self, name: &Name) -> bool {
        self.names.contains(&name.as_str().to_ascii_lowercase())
    }

    /// False if no node and no service has one of these ports.
    pub(super) fn may_have(&self, publish: &Publish) -> bool {
        self.ports[index(publish.protocol())][numbers(publish)].contains(&true)
    }

    /// The next free virtual address in a subnet. The caller must store it, or give up this index.
    pub(super) fn free_vip(
        &mut self,
        network: NetworkId,
        subnet: &Subnet,
        grants: &Grants,
    ) -> Option<IpAddr> {
        let after = self.searched.get(&(network, subnet.net)).copied();
        let address = grants.free_vip(subnet, self.vips.entry(network).or_default(), after)?;
        self.searched.insert((network, subnet.net), address);
        Some(address)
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

fn index(protocol: Protocol) -> usize {
    usize::from(protocol == Protocol::Udp)
}

fn numbers(publish: &Publish) -> std::ops::RangeInclusive<usize> {
    publish.published().first().into()..=publish.published().last().into()
}
