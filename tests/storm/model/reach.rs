//! Who reaches whom.
//!
//! A connection passes several gates, and one node decides each of them by a version that this node may have. So a connection is
//! surely denied only if one gate is closed in all versions of its node. It is not enough that each version closes some gate.

use super::answer::Answer;
use super::config::{Config, PortMode};
use super::names::{
    Availability, BRIDGE_HOST, Family, Floating, Host, NetworkName, Protocol, ServiceName, Visitor,
};
use super::policies::Other;
use super::probe::{Client, Probe, Server, Target};
use super::state::{Container, Model};

impl Model {
    /// Whether a new connection passes, if it is led to this server.
    pub(crate) fn passes(&self, probe: Probe, server: Server) -> Answer {
        self.leads_to(probe, server) & self.is_permitted(probe, server)
    }

    /// Returns `Yes` if a new connection must get an answer, and `No` if it must reach nobody.
    pub(crate) fn answer(&self, probe: Probe) -> Answer {
        if self.servers(probe).into_iter().all(|server| self.passes(probe, server) == Answer::No) {
            return Answer::No;
        }
        Answer::promised_if(self.must_answer(probe))
    }

    fn servers(&self, probe: Probe) -> Vec<Server> {
        match probe.target {
            Target::Container(id) => vec![Server::Container(id)],
            Target::Partner => vec![Server::Partner],
            _ => self.present().map(|container| Server::Container(container.id)).collect(),
        }
    }

    /// Whether a new connection must get an answer, to whichever backend it is led.
    pub(crate) fn must_answer(&self, probe: Probe) -> bool {
        let servers = self.servers(probe);
        let mut candidates = servers.iter().filter(|server| self.leads_to(probe, **server) != Answer::No);
        servers.iter().any(|server| self.leads_to(probe, *server) == Answer::Yes)
            && candidates.all(|server| self.is_permitted(probe, *server) == Answer::Yes)
    }

    /// Whether the policies allow a connection to all backends that it may be led to, if nothing else decides about it.
    pub(crate) fn verdict(&self, probe: Probe) -> Option<bool> {
        let config = self.config();
        let has_one_way = match (probe.client, probe.target) {
            (Client::Container(id), Target::Container(_) | Target::Vip(..)) => self.present().all(|it| {
                it.network == self.containers[&id].network
                    || self.leads_to(probe, Server::Container(it.id)) == Answer::No
            }),
            (Client::Host(host), Target::Container(id)) => {
                config.exposed.contains_key(&(host, self.containers[&id].network))
            }
            (Client::Bridged, _) => false,
            // `policy check` knows the address by which a node is a member.
            (client, Target::Port(name, host)) => {
                let is_internal =
                    matches!(client, Client::Container(id) if self.containers[&id].network.is_internal());
                config.bans.is_empty()
                    && !is_internal
                    && self.is_member(host)
                    && (probe.family == Family::V6) == self.is_over_ipv6
                    && config.services.get(&name).is_some_and(|it| it.publish == Some(PortMode::Ingress))
            }
            _ => false,
        };
        // It also asks the backends that get no new clients.
        let is_regular = |it: &Container| {
            self.is_member(it.host)
                && config.admits(it.host, it.network)
                && !config.drained.contains(&it.id)
                && !config.is(it.host, Availability::Drain)
                && (it.service.is_none() || config.is_backend(it) == Answer::Yes)
        };
        let servers = self
            .present()
            .map(|it| Server::Container(it.id))
            .filter(|it| self.leads_to(probe, *it) != Answer::No);
        let answers: Vec<_> = servers.map(|server| self.passes(probe, server)).collect();
        (has_one_way
            && self.present().all(is_regular)
            && !answers.is_empty()
            && !answers.contains(&Answer::Maybe))
        .then(|| !answers.contains(&Answer::No))
    }

    /// Whether the policies alone allow a connection between two containers.
    pub(crate) fn policies_allow(
        &self,
        client: &Container,
        server: &Container,
        protocol: Protocol,
    ) -> Answer {
        self.at(client.host, |config| config.lets_out(client, Other::Container(server), protocol))
            & self.at(server.host, |config| config.lets_in(server, Other::Container(client), protocol))
    }

    /// Whether the host `at` uses an endpoint of the host `of`. The manual does not say whether a host ignores its own.
    pub(super) fn uses_endpoint(&self, at: Host, of: Host, network: NetworkName) -> Answer {
        self.at(at, |config| Answer::from(config.admits(of, network)) | Answer::Maybe & (at == of))
            & Answer::promised_if(self.is_member(at))
            | Answer::Maybe & !self.is_member(at)
    }

    /// Whether the host gives new clients of a service to this container.
    pub(super) fn selects_backend(&self, at: Host, name: ServiceName, backend: &Container) -> Answer {
        let is_selected = |config: &Config| {
            let Some(service) = config.services.get(&name) else { return Answer::No };
            let is_drained =
                config.drained.contains(&backend.id) || config.is(backend.host, Availability::Drain);
            let is_admitted = Answer::from(config.meets(backend.host, service.constraint));
            (is_admitted | Answer::Maybe & (at == backend.host))
                & (service.network == backend.network && !is_drained)
        };
        self.at(at, is_selected)
            & (backend.service == Some(name))
            & self.uses_endpoint(at, backend.host, backend.network)
    }

    /// Whether a floating IP has a holder.
    pub(crate) fn is_announced(&self, address: Floating) -> Answer {
        let has_holder = |config: &Config| {
            let may_be_held = Host::ALL.into_iter().any(|host| config.may_hold(host, address));
            Answer::promised_if(!config.eligible_holders(address).is_empty()) & may_be_held
        };
        // By BGP, a node announces the address only while it knows a backend of a published port.
        let serves_port = |backend: &Container| {
            backend.service.is_some_and(|name| {
                let is_on_all =
                    self.config().services.get(&name).is_some_and(|it| it.publish == Some(PortMode::Ingress));
                is_on_all && self.selects_backend(backend.host, name, backend) == Answer::Yes
            })
        };
        Answer::common(Host::ALL.map(|host| self.at(host, has_holder)))
            & Answer::promised_if(address != Floating::Bgp || self.present().any(serves_port))
    }

    /// The floating IPs from which the container may leave. `None` stands for its host's address.
    pub(super) fn exits(&self, container: &Container) -> Vec<Option<Floating>> {
        let mut exits = Vec::new();
        for config in self.versions(container.host) {
            let egress = container.service.and_then(|name| config.services.get(&name)?.egress);
            exits.push(egress);
            if config.is_backend(container) != Answer::Yes {
                exits.push(None);
            }
        }
        exits.sort();
        exits.dedup();
        exits
    }

    /// The host at which a client enters a network.
    pub(super) fn entrances(&self, client: Client, network: NetworkName) -> Vec<Host> {
        match client {
            Client::Container(id) => vec![self.containers[&id].host],
            Client::Host(host) => vec![host],
            Client::Bridged | Client::Forger => vec![BRIDGE_HOST],
            Client::Visitor(_) => {
                let versions = self.members().flat_map(|host| self.versions(host));
                versions.filter_map(|config| config.routes.get(&network).copied()).collect()
            }
        }
    }

    /// Whether the target may lead to the server at all.
    pub(super) fn leads_to(&self, probe: Probe, server: Server) -> Answer {
        let Server::Container(id) = server else { return (probe.target == Target::Partner).into() };
        let server = &self.containers[&id];
        match probe.target {
            Target::Partner => Answer::No,
            // A new container may have got the address of the target.
            Target::Container(_) => {
                (server.addresses.get(probe.family) == self.destination(probe).ip()).into()
            }
            Target::Vip(service, network) => {
                let entrances = self.entrances(probe.client, network).into_iter();
                Answer::common(entrances.map(|host| self.selects_backend(host, service, server)))
                    & (server.network == network)
            }
            Target::Port(service, ingress) => self.publishes(ingress, service, probe, server),
            Target::FloatingPort(service, address) => {
                let holders = Host::ALL
                    .into_iter()
                    .filter(|host| self.at(*host, |it| it.may_hold(*host, address)) != Answer::No);
                Answer::common(holders.map(|host| self.publishes(host, service, probe, server)))
                    & self.is_announced(address)
            }
        }
    }

    /// Whether the ingress node gives a client of a published port to this backend.
    fn publishes(
        &self,
        ingress: Host,
        name: ServiceName,
        Probe { client, family, .. }: Probe,
        backend: &Container,
    ) -> Answer {
        let is_open = |config: &Config| {
            config.services.get(&name).is_some_and(|service| {
                service.publish.is_some_and(|mode| mode == PortMode::Ingress || ingress == backend.host)
                    && (!service.is_private || client == Client::Visitor(Visitor::Partner))
            })
        };
        self.at(ingress, is_open)
            & self.selects_backend(ingress, name, backend)
            & (self.translates | Answer::from(backend.network.has(family)))
            & !self.knows_of_lockout(ingress)
            & !self.bans(ingress, client, name)
            & !(self.has_firewalls
                && ingress.drops_stranger()
                && client == Client::Visitor(Visitor::Stranger))
    }

    /// Whether the networks and the policies let the connection pass.
    fn is_permitted(&self, probe: Probe, server: Server) -> Answer {
        let Probe { client, protocol, .. } = probe;
        match (server, probe.target) {
            (Server::Partner, _) => match client {
                Client::Container(id) => self.may_leave(&self.containers[&id], protocol),
                _ => Answer::Yes,
            },
            (Server::Container(id), Target::Port(service, _) | Target::FloatingPort(service, _)) => {
                self.admits_by_port(probe, service, &self.containers[&id])
            }
            (Server::Container(id), _) => {
                let server = &self.containers[&id];
                let entrances = self.entrances(client, server.network).into_iter();
                Answer::common(entrances.map(|host| self.admits_in_network(client, host, server, protocol)))
            }
        }
    }

    fn admits_in_network(
        &self,
        client: Client,
        entrance: Host,
        server: &Container,
        protocol: Protocol,
    ) -> Answer {
        let network = server.network;
        let is_allowed = match client {
            // The manual does not say whether policies apply to a backend that its own virtual address leads to.
            Client::Container(id) if id == server.id => Answer::Maybe,
            Client::Container(id) => {
                let client = &self.containers[&id];
                self.policies_allow(client, server, protocol) & (client.network == network)
            }
            // An exposed network takes the partner's address only from the device that leads to the partner.
            Client::Bridged | Client::Forger => Answer::No,
            Client::Host(_) | Client::Visitor(_) => {
                let may_enter = |admits_partner: &bool| match client {
                    Client::Visitor(visitor) => {
                        visitor == Visitor::Partner && *admits_partner && !self.knows_of_lockout(entrance)
                    }
                    _ => true,
                };
                self.at(entrance, |config| config.exposed.get(&(entrance, network)).is_some_and(may_enter))
                    & self.at(server.host, |config| config.lets_in(server, Other::Host, protocol))
            }
        };
        is_allowed
            & self.uses_endpoint(entrance, server.host, network)
            & self.uses_endpoint(server.host, entrance, network)
    }

    /// A client of a published port counts as `outside`, or by its address. With SNAT, that is a node's address. A program that asks
    /// its own host counts as `host` there.
    fn admits_by_port(
        &self,
        Probe { client, target, protocol, .. }: Probe,
        service: ServiceName,
        server: &Container,
    ) -> Answer {
        let lets_in = |other| self.at(server.host, |config| config.lets_in(server, other, protocol));
        let as_anybody = lets_in(Other::Outside);
        let is_allowed = match client {
            Client::Visitor(Visitor::Stranger) => as_anybody,
            Client::Visitor(Visitor::Partner) => match self.has_snat(service) {
                Answer::Yes => as_anybody,
                Answer::No => lets_in(Other::Partner),
                Answer::Maybe => Answer::common([as_anybody, lets_in(Other::Partner)]),
            },
            Client::Host(host) if target == Target::Port(service, host) && host == server.host => {
                lets_in(Other::Host)
            }
            // A floating IP may be one of the host's own addresses.
            Client::Host(host) if matches!(target, Target::FloatingPort(..)) && host == server.host => {
                Answer::common([as_anybody, lets_in(Other::Host)])
            }
            Client::Host(_) | Client::Bridged | Client::Forger => as_anybody,
            Client::Container(id) => {
                let client = &self.containers[&id];
                let is_free = !self.at(client.host, |config| config.restricts_out(client));
                as_anybody
                    & (is_free | Answer::Maybe)
                    & !client.network.is_internal()
                    & self.is_attached(client)
            }
        };
        // The backend's node drops the replies to a client whose ban the ingress node lacks.
        is_allowed & self.is_attached(server) & (!self.bans(server.host, client, service) | Answer::Maybe)
    }

    /// Whether the nodes replace the addresses of a service's clients.
    pub(super) fn has_snat(&self, service: ServiceName) -> Answer {
        let versions = self.members().flat_map(|host| self.versions(host));
        Answer::common(versions.filter_map(|config| Some(config.services.get(&service)?.snat.into())))
    }

    fn may_leave(&self, client: &Container, protocol: Protocol) -> Answer {
        let exits = self.exits(client).into_iter();
        Answer::common(exits.map(|exit| exit.map_or(Answer::Yes, |address| self.is_announced(address))))
            & !client.network.is_internal()
            & self.at(client.host, |config| config.lets_out(client, Other::Partner, protocol))
            & self.is_attached(client)
    }

    /// Returns `Maybe` for a container that its network does not admit, because the manual promises nothing for it.
    fn is_attached(&self, container: &Container) -> Answer {
        self.uses_endpoint(container.host, container.host, container.network)
    }
}
