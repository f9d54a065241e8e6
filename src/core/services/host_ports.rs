//! Which nodes serve the ports that are published with `mode=host`. On a floating address, such a port answers only if the holder
//! has a backend of its own.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::{Endpoint, Publish, PublishMode};

use super::backends::{Fitness, fitness_for, is_published};
use crate::cluster::intent::Intent;
use crate::cluster::model::{Node, Service};

/// How many of a node's ports count. They travel in one record.
const MAX_PORTS: usize = 64;

/// The ports with `mode=host` that are open on some IP addresses.
pub struct HostPorts<'a> {
    intent: &'a Intent,
    ports: Vec<(&'a Service, &'a Publish)>,
}

impl<'a> HostPorts<'a> {
    /// Those that are published on all addresses, or on one of these.
    pub fn on(ips: &BTreeSet<IpAddr>, intent: &'a Intent) -> Self {
        let all = intent
            .services
            .values()
            .flat_map(|service| service.publish.iter().map(move |port| (service, port)));
        let counts = |port: &Publish| {
            port.mode() == PublishMode::Host && port.address().is_none_or(|ip| ips.contains(&ip))
        };
        Self { intent, ports: all.filter(|(_, port)| counts(port)).collect() }
    }

    /// The ports for which one of these endpoints of a node is a healthy backend. The first port of a range stands for all.
    pub fn served_by<'e>(&self, node: &Node, endpoints: impl Iterator<Item = &'e Endpoint>) -> BTreeSet<u16> {
        if self.ports.is_empty() {
            return BTreeSet::new();
        }
        let mut served = BTreeSet::new();
        for endpoint in endpoints {
            let ports =
                self.ports.iter().filter(|(service, port)| self.serves(node, endpoint, service, port));
            served.extend(ports.map(|(_, port)| port.published().first()));
        }
        served.into_iter().take(MAX_PORTS).collect()
    }

    /// Whether the port would answer if the node held the address. Unlike in [`super::status`], a drain of the node does not count,
    /// and neither does an ejection: the node's last backend keeps the port's clients, and a suspicion must not move an address.
    fn serves(&self, node: &Node, endpoint: &Endpoint, service: &Service, port: &Publish) -> bool {
        service.is_backend(endpoint)
            && is_published(self.intent, service, endpoint)
            && service.drained_since(endpoint.id).is_none()
            && service.options.constraints.iter().all(|constraint| node.meets(constraint))
            && fitness_for(service, endpoint, port) == Fitness::Healthy
    }
}
