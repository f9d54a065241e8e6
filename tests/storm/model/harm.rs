//! Whom the faults and the denied probes of the last minutes may have harmed. `doctor` may name these, and nobody else.

use std::time::Duration;

use super::answer::Answer;
use super::names::{ContainerId, Family, Host, Protocol, ServiceName, Visitor};
use super::probe::{Client, Probe, Server, Target};
use super::state::{Container, Model};

/// How long `doctor` may tell of harm. A node remembers failed connections for five minutes, and the manual allows its findings a
/// delay of two.
pub(crate) const HARM_MEMORY: Duration = Duration::from_mins(5 + 2);

/// The place of some harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Victim {
    /// A fault has hit this host.
    Host(Host),
    /// This container has opened connections in vain: to this service, or to anything.
    Client(ContainerId, Option<ServiceName>),
    /// This container is an end of connections that may have begun, and then lost packets.
    Party(ContainerId),
    /// Clients of this service's published ports may have been turned away.
    Port(ServiceName),
}

impl Model {
    /// Notes who may be suffering now. `doctor` counts only TCP, and the model treats both families alike.
    pub(crate) fn note_harm(&mut self) {
        let mut victims: Vec<_> =
            Host::ALL.into_iter().filter(|host| self.burst.has_hit(*host)).map(Victim::Host).collect();
        for probe in self.probes() {
            if (probe.family, probe.protocol) == (Family::V4, Protocol::Tcp) {
                self.add_victims(probe, &mut victims);
            }
        }
        self.harm.extend(victims.into_iter().map(|victim| (victim, self.now)));
    }

    /// Whether `doctor` may still tell of harm at this place.
    pub(crate) fn may_have_suffered(&self, victim: Victim) -> bool {
        self.harm.get(&victim).is_some_and(|at| self.now < *at + HARM_MEMORY)
    }

    fn add_victims(&self, probe: Probe, victims: &mut Vec<Victim>) {
        let (service, is_port) = match probe.target {
            Target::Vip(name, _) => (Some(name), false),
            Target::Port(name, _) | Target::FloatingPort(name, _) => (Some(name), true),
            Target::Container(_) | Target::Partner => (None, false),
        };
        let client = if let Client::Container(id) = probe.client { Some(id) } else { None };
        let (mut has_server, mut may_fail) = (false, false);
        for server in self.containers.keys().map(|id| Server::Container(*id)).chain([Server::Partner]) {
            let leads_there = self.leads_to(probe, server);
            has_server |= leads_there == Answer::Yes;
            if leads_there == Answer::No {
                continue;
            }
            let passes = self.passes(probe, server);
            let is_shaky = self.is_shaky(probe, server);
            may_fail |= is_shaky || passes != Answer::Yes;
            let is_in_doubt = passes == Answer::Maybe && client.map(Server::Container) != Some(server);
            if is_in_doubt || is_shaky && passes != Answer::No {
                victims.extend(self.ends(probe, server).map(|container| Victim::Party(container.id)));
            }
        }
        if let Some(id) = client.filter(|_| may_fail || !has_server) {
            victims.extend([Victim::Client(id, None), Victim::Client(id, service)]);
        }
        // The stranger stands for all whom a port may turn away, and a floating IP that is missing tells nothing of a port.
        let is_turned_away = probe.client == Client::Visitor(Visitor::Stranger)
            && matches!(probe.target, Target::Port(..))
            && !has_server;
        if is_port && (may_fail || is_turned_away) {
            victims.extend(service.map(Victim::Port));
        }
    }

    /// Whether a fault, a move or an end that has come or gone may have cost this connection packets.
    fn is_shaky(&self, probe: Probe, server: Server) -> bool {
        let is_in_flux = |it: &Container| it.is_gone || self.burst.new_containers.contains(&it.id);
        let path = self.path(probe, server);
        self.ends(probe, server).any(is_in_flux)
            || self.burst.has_hit_path(&path)
            || path.iter().any(|host| self.may_have_been_removed(*host))
            || self.floating_ips(probe).into_iter().any(|address| self.may_move(address))
    }
}
