//! The connections that a storm tries.

use std::fmt;
use std::net::SocketAddr;

use super::names::{
    BRIDGE_HOST, ContainerId, Family, Floating, Host, NetworkName, PORT, Protocol, ServiceName, Visitor,
};
use super::state::Model;

/// One way of connecting.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Probe {
    pub(crate) client: Client,
    pub(crate) target: Target,
    pub(crate) family: Family,
    pub(crate) protocol: Protocol,
}

/// Who connects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Client {
    Container(ContainerId),
    /// A program of the host itself.
    Host(Host),
    Visitor(Visitor),
    /// The container on Docker's bridge, which is in no network of the cluster.
    Bridged,
    /// The same container, with the partner's address as its source. It gets no reply, so it sends only datagrams.
    Forger,
}

/// What a client asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Target {
    Container(ContainerId),
    Vip(ServiceName, NetworkName),
    /// A published port at the address of a host.
    Port(ServiceName, Host),
    /// A published port at a floating IP.
    FloatingPort(ServiceName, Floating),
    Partner,
}

/// Who receives a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Server {
    Container(ContainerId),
    Partner,
}

impl Model {
    /// All connections that are worth a try, whether they should work or not.
    pub(crate) fn probes(&self) -> Vec<Probe> {
        let containers = || self.present().map(|container| Target::Container(container.id));
        let ports = |host| ServiceName::ALL.map(|service| Target::Port(service, host));
        let vips = |network| ServiceName::ALL.map(|service| Target::Vip(service, network));
        let mut pairs = Vec::new();
        let mut add =
            |client, targets: Vec<Target>| pairs.extend(targets.into_iter().map(|target| (client, target)));
        for container in self.present() {
            let others = containers().filter(|target| *target != Target::Container(container.id));
            let targets =
                others.chain(vips(container.network)).chain(ports(container.host)).chain([Target::Partner]);
            add(Client::Container(container.id), targets.collect());
        }
        for host in Host::ALL {
            let routed = self.config().routes.keys().flat_map(|network| vips(*network));
            add(Client::Host(host), containers().chain(routed).chain(ports(host)).collect());
        }
        for visitor in Visitor::ALL {
            let floating = |address| ServiceName::ALL.map(|service| Target::FloatingPort(service, address));
            let published =
                Host::ALL.into_iter().flat_map(ports).chain(Floating::ALL.into_iter().flat_map(floating));
            add(Client::Visitor(visitor), containers().chain(published).collect());
        }
        add(Client::Bridged, ports(BRIDGE_HOST).into());
        add(Client::Forger, containers().collect());
        let mut probes = Vec::new();
        for family in Family::ALL {
            for protocol in Protocol::ALL {
                probes.extend(pairs.iter().map(|&(client, target)| Probe {
                    client,
                    target,
                    family,
                    protocol,
                }));
            }
        }
        probes.retain(|probe| (probe.client, probe.protocol) != (Client::Forger, Protocol::Tcp));
        probes.retain(|probe| self.has_family(*probe));
        probes
    }

    /// Whether the client and the target have addresses of the probe's family.
    fn has_family(&self, Probe { client, target, family, .. }: Probe) -> bool {
        let has_it = |id| self.containers[&id].network.has(family);
        !matches!(client, Client::Container(id) if !has_it(id))
            && match target {
                Target::Container(id) => has_it(id),
                Target::Vip(_, network) => network.has(family),
                _ => true,
            }
    }

    /// The address and port to which the probe's client connects.
    pub(crate) fn destination(&self, probe: Probe) -> SocketAddr {
        let (addresses, port) = match probe.target {
            Target::Container(id) => (self.containers[&id].addresses, PORT),
            Target::Vip(service, network) => (service.vip(network), PORT),
            Target::Port(service, host) => (host.addresses(), service.published_port()),
            Target::FloatingPort(service, address) => (address.addresses(), service.published_port()),
            Target::Partner => (Visitor::Partner.addresses(), PORT),
        };
        SocketAddr::new(addresses.get(probe.family), port)
    }
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.client {
            Client::Container(id) => write!(f, "{id}"),
            Client::Host(host) => write!(f, "the host {host}"),
            Client::Visitor(visitor) => write!(f, "the {visitor}"),
            Client::Bridged => write!(f, "the container on docker0 of {BRIDGE_HOST}"),
            Client::Forger => write!(f, "the partner's address, forged on docker0 of {BRIDGE_HOST},"),
        }?;
        match self.target {
            Target::Container(id) => write!(f, " -> {id}"),
            Target::Vip(service, network) => write!(f, " -> the virtual address of {service} in {network}"),
            Target::Port(service, host) => write!(f, " -> the port of {service} on {host}"),
            Target::FloatingPort(service, address) => {
                write!(f, " -> the port of {service} at the floating IP {address}")
            }
            Target::Partner => write!(f, " -> the partner"),
        }?;
        write!(f, " ({}, {})", self.protocol, self.family)
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Container(id) => write!(f, "{id}"),
            Self::Partner => write!(f, "the partner"),
        }
    }
}
