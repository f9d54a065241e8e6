//! Who has which address, as one node knows it at one moment.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};

use overlay_api::model::{Ban, EndpointId, NetworkId, NodeId, Protocol, Publish};

use crate::bans::BanTables;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Network, Service};
use crate::cluster::shared::SharedMap;
use crate::containers::attach::ResolvedEndpoint;

/// The nodes, networks, services and endpoints of a cluster, by their addresses.
pub struct Roster<'a> {
    /// This node.
    pub me: NodeId,
    /// The intent.
    pub intent: &'a Intent,
    /// The facts.
    pub view: &'a View,
    /// The endpoints on this node.
    pub attachments: &'a SharedMap<EndpointId, Attachment>,
    bans: Option<&'a BanTables>,
    networks: HashMap<u32, &'a Network>,
    nodes: HashMap<IpAddr, NodeId>,
    vips: HashMap<(NetworkId, IpAddr), &'a Service>,
    by_mac: HashMap<(NetworkId, [u8; 6]), ResolvedEndpoint<'a>>,
    by_address: HashMap<(NetworkId, IpAddr), ResolvedEndpoint<'a>>,
}

impl<'a> Roster<'a> {
    /// Indexes everything. That takes a moment for each endpoint of the cluster.
    pub fn new(
        me: NodeId,
        intent: &'a Intent,
        view: &'a View,
        attachments: &'a SharedMap<EndpointId, Attachment>,
    ) -> Self {
        let mut by_mac = HashMap::new();
        let mut by_address = HashMap::new();
        for (owner, endpoint) in view.endpoints_with(me, attachments) {
            let found = ResolvedEndpoint { owner, endpoint };
            by_mac.insert((endpoint.network, endpoint.mac.bytes()), found);
            by_address.extend(endpoint.addresses().map(|address| ((endpoint.network, address), found)));
        }
        let vips =
            |service: &'a Service| service.vips.iter().map(move |vip| ((vip.network, vip.address), service));
        Self {
            me,
            intent,
            view,
            attachments,
            bans: None,
            networks: intent.networks.values().map(|network| (network.vni.get(), network)).collect(),
            nodes: intent.nodes.values().map(|node| (node.addr, node.id)).collect(),
            vips: intent.services.values().flat_map(vips).collect(),
            by_mac,
            by_address,
        }
    }

    /// Lets it name the bans of dropped packets.
    #[must_use]
    pub const fn with_bans(mut self, bans: &'a BanTables) -> Self {
        self.bans = Some(bans);
        self
    }

    /// The ban that keeps a client from a service.
    pub fn ban(&self, client: IpAddr, service: Option<&Service>) -> Option<&'a Ban> {
        self.bans?.find(client, service.map(|service| service.id))
    }

    /// All endpoints.
    pub fn endpoints(&self) -> impl Iterator<Item = ResolvedEndpoint<'a>> + use<'a> {
        let all = self.view.endpoints_with(self.me, self.attachments);
        all.map(|(owner, endpoint)| ResolvedEndpoint { owner, endpoint })
    }

    /// The network with this VNI.
    pub fn network(&self, vni: Option<u32>) -> Option<&'a Network> {
        self.networks.get(&vni?).copied()
    }

    /// The node that advertises this address.
    pub fn node_at(&self, address: IpAddr) -> Option<NodeId> {
        self.nodes.get(&address).copied()
    }

    /// The endpoint with this MAC address.
    pub fn endpoint_with(&self, vni: Option<u32>, mac: [u8; 6]) -> Option<ResolvedEndpoint<'a>> {
        self.by_mac.get(&(self.network(vni)?.id, mac)).copied()
    }

    /// The endpoint with this IP address.
    pub fn endpoint_at(&self, network: NetworkId, address: IpAddr) -> Option<ResolvedEndpoint<'a>> {
        self.by_address.get(&(network, address)).copied()
    }

    /// The service with this virtual address.
    pub fn service_at(&self, network: NetworkId, address: IpAddr) -> Option<&'a Service> {
        self.vips.get(&(network, address)).copied()
    }

    /// The service whose backends share this address.
    pub fn sharing(&self, network: &Network, address: IpAddr) -> Option<&'a Service> {
        self.intent.service_named(network.multicast.as_ref()?.shared.get(&address)?)
    }

    /// The service that publishes this port, preferably on this address.
    pub fn publisher(&self, protocol: Protocol, asked: SocketAddr) -> Option<(&'a Service, &'a Publish)> {
        let services = self.intent.services.values();
        let ports = services.flat_map(|service| service.publish.iter().map(move |port| (service, port)));
        ports
            .filter(|(_, port)| port.protocol() == protocol && port.published().contains(asked.port()))
            .max_by_key(|(_, port)| port.address().is_none_or(|address| address == asked.ip()))
    }

    /// The name that an address has for the endpoints of a network, or else the address itself.
    pub fn name(&self, network: Option<&Network>, address: IpAddr) -> String {
        let inside = network.and_then(|network| {
            let endpoint = self.endpoint_at(network.id, address).map(|found| &found.endpoint.name);
            let name = endpoint.or_else(|| Some(&self.service_at(network.id, address)?.name));
            let is_gateway = network.subnets.iter().any(|subnet| subnet.gateway == address);
            name.map(ToString::to_string).or_else(|| is_gateway.then(|| "gateway".to_owned()))
        });
        let node = || self.node_at(address).map(|node| self.intent.hostname(node));
        inside.or_else(node).unwrap_or_else(|| address.to_string())
    }
}
