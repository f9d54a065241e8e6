//! Tells the connections that an endpoint has opened to the outside from its others, which no egress IP carries.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use overlay_api::model::{Protocol, Publish};

use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::policies::METADATA;

/// Selects connections of one endpoint.
#[derive(Debug, Clone)]
pub struct EgressFilter {
    own: Vec<IpAddr>,
    subnets: Vec<IpNet>,
    inside: Arc<[IpNet]>,
    /// Clients outside open the connections to the targets of these ports.
    published: Vec<Publish>,
}

impl EgressFilter {
    /// Selects the connections from the addresses `own` of an endpoint, unless they lead [`inside`].
    pub fn new(attachment: &Attachment, own: Vec<IpAddr>, inside: Arc<[IpNet]>, intent: &Intent) -> Self {
        let endpoint = &attachment.endpoint;
        let subnets = intent.networks.get(&endpoint.network).into_iter().flat_map(|it| &it.subnets);
        let services = intent.services.values().filter(|service| service.is_backend(endpoint));
        let published = services.flat_map(|service| &service.publish).chain(&attachment.ports);
        Self {
            own,
            subnets: subnets.map(|subnet| subnet.net).collect(),
            inside,
            published: published.copied().collect(),
        }
    }

    /// Whether it selects the connection with these ends.
    pub fn selects(&self, protocol: Protocol, own: SocketAddr, other: SocketAddr) -> bool {
        let is_accepted = |it: &Publish| it.protocol() == protocol && it.targets().contains(own.port());
        self.own.contains(&own.ip())
            && !self.published.iter().any(is_accepted)
            && !self.subnets.iter().chain(&*self.inside).any(|net| net.contains(&other.ip()))
    }
}

/// What endpoints reach without their egress IPs. `of_host` has the host's addresses and the subnets of its bridges.
pub fn inside(intent: &Intent, of_host: impl Iterator<Item = IpNet>) -> Arc<[IpNet]> {
    let nodes = intent.nodes.values().map(|node| node.addr);
    let floating = intent.floating.values().flat_map(|address| &address.ips).copied();
    let metadata = METADATA.into_iter().chain([IpAddr::from([169, 254, 169, 254])]);
    nodes.chain(floating).chain(metadata).map(IpNet::from).chain(of_host).collect()
}
