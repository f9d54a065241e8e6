//! What becomes of open connections in a burst, after `docs/explanation/failures.md` and "Failover" in
//! `docs/how-to/floating-address.md`.

use super::answer::Answer;
use super::config::{Config, PortMode};
use super::names::{Family, Floating, Host, ServiceName};
use super::probe::{Client, Probe, Server, Target};
use super::state::{Container, Model};

/// What the manual promises for a TCP connection, or for a UDP socket that keeps sending.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fate {
    MayEnd,
    /// It may stall, and continues with the same server when the faults are over.
    Survives,
    /// It does not even stall.
    Flows,
}

impl Model {
    /// Returns the fate of a session that was open when the burst began.
    pub(crate) fn fate(&self, probe: Probe, server: Server) -> Fate {
        let mut hosts = Vec::new();
        for container in self.ends(probe, server) {
            if container.is_gone || self.has_lost_an_address(container) {
                return Fate::MayEnd;
            }
            hosts.push(container.host);
            hosts.extend(self.entrances(probe.client, container.network));
        }
        if let Target::Port(_, ingress) = probe.target {
            hosts.push(ingress);
        }
        if self.passes(probe, server) != Answer::Yes
            || hosts.iter().any(|host| self.burst.rebooted.contains(host))
        {
            return Fate::MayEnd;
        }
        let is_disturbed = hosts.iter().any(|host| self.burst.disturbed.contains(host));
        let on_its_path = if is_disturbed { Fate::Survives } else { Fate::Flows };
        match (probe.client, probe.target) {
            // The nodes reset the connections to a backend that has been silent for five seconds.
            (_, Target::Vip(..) | Target::Port(..) | Target::FloatingPort(..)) if is_disturbed => {
                Fate::MayEnd
            }
            (_, Target::FloatingPort(service, address)) if self.may_move(address) => {
                self.fate_in_move(service)
            }
            (Client::Container(id), Target::Partner) => match self.exits(&self.containers[&id])[..] {
                [Some(address)] if self.may_move(address) => Fate::Survives,
                [_] => on_its_path,
                _ => Fate::MayEnd,
            },
            // The router may lead the client to another host.
            (Client::Host(_) | Client::Visitor(_), Target::Container(_) | Target::Vip(..))
                if !self.is_constant(|config| config.routes.clone()) =>
            {
                Fate::MayEnd
            }
            _ => on_its_path,
        }
    }

    /// Whether the container's host has expired, and another container has got one of its addresses since.
    fn has_lost_an_address(&self, container: &Container) -> bool {
        let has_its_address = |other: &Container| {
            [Family::V4, Family::V6]
                .into_iter()
                .any(|it| other.addresses.get(it) == container.addresses.get(it))
        };
        self.may_have_expired(container.host)
            && self.containers.values().any(|other| other.id > container.id && has_its_address(other))
    }

    fn ends(&self, probe: Probe, server: Server) -> impl Iterator<Item = &Container> {
        let is_end = move |id| probe.client == Client::Container(id) || server == Server::Container(id);
        self.containers.values().filter(move |container| is_end(container.id))
    }

    /// Whether anything in this burst may have given the floating IP another holder.
    pub(crate) fn may_move(&self, address: Floating) -> bool {
        let has_host_mode =
            |config: &Config| config.services.values().any(|it| it.publish == Some(PortMode::Host));
        // A node with a backend of its own is better suited for a port with `mode=host`, and BGP needs some backend.
        let follows_backends =
            address == Floating::Bgp || self.members().any(|host| self.versions(host).any(has_host_mode));
        let backends = |config: &Config| {
            (config.services.clone(), config.drained.clone(), config.networks.clone(), config.members.clone())
        };
        let has_same_backends = self.is_constant(backends)
            && !self.burst.has_new_containers
            && self
                .containers
                .values()
                .all(|container| !container.is_gone && !self.is_unattended(container.host));
        self.burst.has_moved_address
            || !self.burst.disturbed.is_empty()
            || !self.once_lossy.is_empty()
            || !self.is_constant(|config| config.eligible_holders(address))
            || follows_backends && !has_same_backends
    }

    fn is_unattended(&self, host: Host) -> bool {
        self.burst.unattended.contains(&host)
    }

    /// A connection outlives the move of its floating IP if the new holder selects the same backend, and keeps the client's address.
    fn fate_in_move(&self, name: ServiceName) -> Fate {
        let is_hashed = self.config().services.get(&name).is_some_and(|service| {
            service.publish == Some(PortMode::Ingress)
                && !(service.snat || service.prefers_local || service.affinity)
        });
        let mut backends = self.containers.values().filter(|container| container.service == Some(name));
        let has_same_backends = !self.burst.has_changed
            && !self.burst.has_new_containers
            && self.once_lossy.is_empty()
            && backends.all(|it| {
                !it.is_gone && !self.is_unattended(it.host) && !self.burst.disturbed.contains(&it.host)
            });
        if is_hashed && has_same_backends { Fate::Survives } else { Fate::MayEnd }
    }
}
