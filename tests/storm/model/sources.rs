//! The address from which a server sees its client.

use std::net::IpAddr;

use super::answer::Answer;
use super::names::{Addresses, Floating, Host};
use super::probe::{Client, Probe, Server, Target};
use super::state::Model;

impl Model {
    /// Whether the manual allows that the server sees this source address.
    pub(crate) fn may_come_from(&self, probe: Probe, server: Server, source: IpAddr) -> bool {
        let is_translated =
            matches!(server, Server::Container(id) if !self.containers[&id].network.has(probe.family));
        if is_translated {
            return matches!(source, IpAddr::V4(alias) if alias.octets()[0] & 0xfc == 248);
        }
        let is = |addresses: Addresses| addresses.get(probe.family) == source;
        match (probe.client, probe.target) {
            (Client::Container(id), Target::Partner) => {
                let client = &self.containers[&id];
                let address = |exit: Option<Floating>| {
                    exit.map_or_else(|| client.host.addresses(), Floating::addresses)
                };
                self.exits(client).into_iter().map(address).any(is)
            }
            (Client::Container(id), Target::Container(_) | Target::Vip(..)) => {
                server == Server::Container(id) || is(self.containers[&id].addresses)
            }
            (Client::Visitor(visitor), Target::Port(service, _) | Target::FloatingPort(service, _)) => {
                let of_nodes =
                    Host::ALL.map(Host::addresses).into_iter().chain(Floating::ALL.map(Floating::addresses));
                let has_snat = self.has_snat(service);
                has_snat != Answer::Yes && is(visitor.addresses())
                    || has_snat != Answer::No && of_nodes.into_iter().any(is)
            }
            (Client::Visitor(visitor), _) => !is(visitor.addresses()),
            _ => true,
        }
    }
}
