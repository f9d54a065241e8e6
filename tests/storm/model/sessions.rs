//! What becomes of open connections in a burst, after `docs/explanation/failures.md` and "Failover" in
//! `docs/how-to/floating-address.md`.

use std::time::{Duration, Instant};

use super::answer::Answer;
use super::config::{Config, PortMode};
use super::names::{Availability, ContainerId, Family, Floating, Host, Protocol, ServiceName};
use super::probe::{Client, Probe, Server, Target};
use super::state::{Container, Model};

/// The `--stop-grace-period` of all services.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(4);
/// The cluster notes the start of a drain in whole seconds.
const GRACE_PRECISION: Duration = Duration::from_secs(1);

/// The default of `--reset-after`, its value for a patient service, and what a service without another backend gets.
const RESET_AFTER: Duration = Duration::from_secs(5);
pub(crate) const PATIENT_RESET_AFTER: Duration = Duration::from_mins(2);
const LONGEST_RESET_AFTER: Duration = Duration::from_mins(15);

/// The `--ephemeral-timeout` of all ephemeral workers.
pub(crate) const EPHEMERAL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long two hosts may need to hear each other after a fault has ended. ARP and Neighbour Discovery ask once a second.
const RECOVERY_TIME: Duration = Duration::from_secs(2);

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
        if self.passes(probe, server) == Answer::Yes {
            self.fate_if_allowed(probe, server)
        } else {
            Fate::MayEnd
        }
    }

    /// Returns the time until which a session must last, if only the drain of its backend ends it.
    pub(crate) fn end_of_grace(&self, probe: Probe, server: Server) -> Option<Instant> {
        let Server::Container(id) = server else { return None };
        let since = self.burst.drains.get(&id)?;
        let is_allowed = self.without_drain(id).passes(probe, server) == Answer::Yes;
        (is_allowed && self.fate_if_allowed(probe, server) != Fate::MayEnd)
            .then(|| *since + GRACE_PERIOD - GRACE_PRECISION)
    }

    /// Whether `network unexpose` has reset this session of a host.
    pub(crate) fn is_reset(&self, probe: Probe, server: Server) -> bool {
        let (Client::Host(host), Target::Container(_) | Target::Vip(..)) = (probe.client, probe.target)
        else {
            return false;
        };
        let is_unexposed = |it: &Container| self.burst.unexposed.contains(&(host, it.network));
        // After a boot or a removal, the host has lost the address from which the session came.
        probe.protocol == Protocol::Tcp
            && self.ends(probe, server).any(is_unexposed)
            && !self.burst.disturbed.contains(&host)
            && !self.may_have_been_removed(host)
    }

    fn without_drain(&self, id: ContainerId) -> Self {
        self.with_each_version(|config| {
            config.drained.remove(&id);
            config.update_member(self.containers[&id].host, |it| it.availability = Availability::Active);
        })
    }

    fn fate_if_allowed(&self, probe: Probe, server: Server) -> Fate {
        let path = self.path(probe, server);
        let mut ends = self.ends(probe, server);
        if ends.any(|container| container.is_gone || self.has_lost_an_address(container))
            || self.fixed_path(probe, server).iter().any(|host| self.burst.rebooted.contains(host))
        {
            return Fate::MayEnd;
        }
        let is_hit =
            self.burst.has_hit_path(&path) || path.iter().any(|host| self.may_have_been_removed(*host));
        let on_its_path = if is_hit { Fate::Survives } else { Fate::Flows };
        match (probe.client, probe.target) {
            (_, Target::FloatingPort(service, address)) if self.may_move(address) => {
                self.fate_in_move(service)
            }
            (_, Target::Vip(service, _) | Target::Port(service, _) | Target::FloatingPort(service, _))
                if self.may_give_up(service, server, &path) =>
            {
                Fate::MayEnd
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

    /// The hosts that a connection passes.
    pub(super) fn path(&self, probe: Probe, server: Server) -> Vec<Host> {
        let holders = self.floating_ips(probe).into_iter().flat_map(|address| self.holders_of(address));
        self.fixed_path(probe, server).into_iter().chain(holders).collect()
    }

    /// The hosts of a path for which no other one can stand in.
    fn fixed_path(&self, probe: Probe, server: Server) -> Vec<Host> {
        let mut hosts: Vec<_> = self.ends(probe, server).map(|container| container.host).collect();
        match (probe.target, server) {
            (Target::Port(_, ingress), _) => hosts.push(ingress),
            (Target::Container(_) | Target::Vip(..), Server::Container(id)) => {
                hosts.extend(self.entrances(probe.client, self.containers[&id].network));
            }
            _ => {}
        }
        hosts
    }

    /// The floating IPs at which a connection may enter or leave the cluster.
    pub(super) fn floating_ips(&self, probe: Probe) -> Vec<Floating> {
        match (probe.client, probe.target) {
            (_, Target::FloatingPort(_, address)) => vec![address],
            (Client::Container(id), Target::Partner) => {
                self.exits(&self.containers[&id]).into_iter().flatten().collect()
            }
            _ => Vec::new(),
        }
    }

    /// The hosts that had the floating IP when the burst began, or all if none had it.
    fn holders_of(&self, address: Floating) -> Vec<Host> {
        let holders = self.holders.get(&address).filter(|holders| !holders.is_empty());
        holders.map_or_else(|| Host::ALL.into(), |holders| holders.iter().copied().collect())
    }

    /// Whether a node on the path may have given the backend up, and reset the connections to it.
    fn may_give_up(&self, name: ServiceName, server: Server, path: &[Host]) -> bool {
        let Server::Container(id) = server else { return false };
        let backend = self.containers[&id].host;
        let limit = if self.containers.values().all(|it| it.id == id || it.service != Some(name)) {
            LONGEST_RESET_AFTER
        } else if self.config().services.get(&name).is_some_and(|service| service.is_patient) {
            PATIENT_RESET_AFTER
        } else {
            RESET_AFTER
        };
        path.iter().any(|host| {
            self.burst.disturbed.contains(host)
                || self.may_have_been_removed(*host)
                || *host != backend && self.may_have_been_silent(*host, backend, limit)
        })
    }

    fn may_have_been_silent(&self, one: Host, other: Host, time: Duration) -> bool {
        self.burst.silence(one, other).is_some_and(|silence| silence + RECOVERY_TIME >= time)
    }

    /// Whether the host is an ephemeral worker that has been out of touch for as long as its timeout.
    pub(super) fn may_have_been_removed(&self, host: Host) -> bool {
        let was_ephemeral = self.at(host, |config| config.is_ephemeral(host)) != Answer::No;
        // The only manager cannot tell its own outage from the end of all workers, if these are all ephemeral.
        let permanent = self.members().filter(|member| !self.config().is_ephemeral(*member)).count();
        was_ephemeral
            && (self.burst.has_touched(host) || permanent == 1)
            && Host::ALL.into_iter().any(|other| self.may_have_been_silent(host, other, EPHEMERAL_TIMEOUT))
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

    pub(super) fn ends(&self, probe: Probe, server: Server) -> impl Iterator<Item = &Container> {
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
        let has_same_backends = || {
            self.is_constant(backends)
                && self.burst.new_containers.is_empty()
                && self.containers.values().all(|container| self.is_steady(container))
        };
        // With two hosts gone, the holder may have lost most of the witnesses.
        let hit = Host::ALL.into_iter().filter(|host| self.burst.has_hit(*host)).count();
        self.burst.has_moved_address
            || hit > 1
            || self.holders_of(address).into_iter().any(|host| self.is_in_doubt(host))
            || !self.is_constant(|config| config.eligible_holders(address))
            || follows_backends && !has_same_backends()
    }

    /// Whether other nodes may have missed the host in this burst, or avoided it for its losses.
    fn is_in_doubt(&self, host: Host) -> bool {
        self.burst.has_touched(host) || self.may_be_avoided(host) || self.may_have_been_removed(host)
    }

    /// Whether all nodes have seen the container in the same state throughout the burst.
    fn is_steady(&self, container: &Container) -> bool {
        !container.is_gone
            && !self.burst.unattended.contains(&container.host)
            && !self.is_in_doubt(container.host)
    }

    /// A connection outlives the move of its floating IP if the new holder selects the same backend, and keeps the client's address.
    fn fate_in_move(&self, name: ServiceName) -> Fate {
        let is_hashed = self.config().services.get(&name).is_some_and(|service| {
            service.publish == Some(PortMode::Ingress)
                && !(service.snat || service.prefers_local || service.affinity)
        });
        let mut backends = self.containers.values().filter(|container| container.service == Some(name));
        let has_same_backends = !self.burst.has_changed
            && self.burst.new_containers.is_empty()
            && backends.all(|backend| self.is_steady(backend));
        if is_hashed && has_same_backends { Fate::Survives } else { Fate::MayEnd }
    }
}
