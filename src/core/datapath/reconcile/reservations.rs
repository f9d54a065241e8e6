//! The published ports that the agent binds, so that a program of the host fails to listen there, as with Docker. Otherwise it would
//! take the service's clients.
//!
//! A port is bound on one address of each family. That keeps off the programs that listen on all addresses or on the node's own, and
//! leaves those alone that listen on loopback or on a bridge, as local resolvers do.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_api::model::{Endpoint, Protocol, Publish, PublishMode};

use super::tables::{PortKey, ServiceTables};
use crate::cluster::intent::Intent;

/// The most sockets, and the widest range that gets any.
const MAX_SOCKETS: usize = 2048;
const MAX_RANGE: u16 = 100;

/// For how long a port stays with a process that has closed it.
const MEMORY: Duration = Duration::from_hours(1);

/// Returns the sockets that the node with the address `own` should have. `held` are its endpoints whose containers are being replaced:
/// Docker may publish the port for the successor. The ports from `first_ephemeral` on stay free for the host's connections.
pub fn wanted<'a>(
    (intent, tables): (&Intent, &ServiceTables),
    own: IpAddr,
    held: impl Iterator<Item = &'a Endpoint>,
    first_ephemeral: u16,
) -> BTreeSet<(Protocol, SocketAddr)> {
    let is_floating = |address: &IpAddr| intent.floating.values().any(|it| it.ips.contains(address));
    let of_other_family =
        tables.addresses.keys().find(|it| it.is_ipv4() != own.is_ipv4() && !is_floating(it));
    let replaced: BTreeSet<_> = held.filter_map(|it| Some(&it.service.as_ref()?.service)).collect();
    let services = intent.services.values().filter(|service| !replaced.contains(&service.name));
    let mut sockets = BTreeSet::new();
    for publish in services.flat_map(|service| &service.publish) {
        let (protocol, address) = (publish.protocol(), publish.address());
        let addresses = address.map_or([Some(own), of_other_family.copied()], |only| [Some(only), None]);
        for port in reservable(publish).filter(|port| *port < first_ephemeral) {
            if sockets.len() < MAX_SOCKETS && tables.ports.contains_key(&PortKey { protocol, port, address })
            {
                sockets.extend(addresses.iter().flatten().map(|at| (protocol, SocketAddr::new(*at, port))));
            }
        }
    }
    sockets
}

/// The host's DHCP and NTP clients must be able to start. The data path gives them their answers, but not those of NTP in host mode.
fn reservable(publish: &Publish) -> impl Iterator<Item = u16> {
    let ports = publish.published();
    let is_of_client = |port: u16| match (publish.protocol(), port) {
        (Protocol::Udp, 68 | 546) => true,
        (Protocol::Udp, 123) => publish.mode() == PublishMode::Ingress,
        _ => false,
    };
    ports
        .ports()
        .take_while(move |_| ports.last() - ports.first() < MAX_RANGE)
        .filter(move |port| !is_of_client(*port))
}

/// The ports that a process of the host has had lately. The agent does not bind them, so that the process can restart.
#[derive(Debug, Default)]
pub struct YieldedPorts(BTreeMap<(Protocol, u16), Duration>);

impl YieldedPorts {
    /// Reads what [`Self::to_text`] has written. The ports count as held `now`: after a boot, their processes may not have started.
    pub fn from_text(text: &str, now: Duration) -> Self {
        let port = |line: &str| {
            let (port, protocol) = line.split_once('/')?;
            Some(((protocol.parse().ok()?, port.parse().ok()?), now))
        };
        Self(text.lines().filter_map(port).collect())
    }

    /// The ports, one on each line.
    pub fn to_text(&self) -> String {
        self.0.keys().map(|(protocol, port)| format!("{port}/{protocol}\n")).collect::<Vec<_>>().concat()
    }

    /// Notes that a process has the port.
    pub fn note(&mut self, port: (Protocol, u16), now: Duration) {
        self.0.insert(port, now);
    }

    /// Forgets the ports that no process has had for a long time.
    pub fn expire(&mut self, now: Duration) {
        self.0.retain(|_, seen| now < *seen + MEMORY);
    }

    /// Whether the port is left to a process.
    pub fn contains(&self, port: (Protocol, u16)) -> bool {
        self.0.contains_key(&port)
    }
}

#[cfg(test)]
mod tests {
    use overlay_api::model::PortRange;

    use super::*;

    #[test]
    fn wide_ranges_and_the_ports_of_the_hosts_clients_are_not_bound() {
        let count = |first, last, protocol, mode| {
            reservable(&Publish::new(PortRange::new(first, last).unwrap(), 1, protocol, mode).unwrap())
                .count()
        };
        assert_eq!(count(8000, 8099, Protocol::Tcp, PublishMode::Ingress), 100);
        assert_eq!(count(8000, 8100, Protocol::Tcp, PublishMode::Ingress), 0);
        assert_eq!(count(68, 123, Protocol::Tcp, PublishMode::Ingress), 56);
        assert_eq!(count(68, 123, Protocol::Udp, PublishMode::Ingress), 54);
        assert_eq!(count(68, 123, Protocol::Udp, PublishMode::Host), 55);
    }

    #[test]
    fn a_port_stays_with_its_process_through_a_restart_and_a_boot() {
        let (port, mut yielded) = ((Protocol::Tcp, 5432), YieldedPorts::default());
        yielded.note(port, 9 * MEMORY);
        yielded.expire(9 * MEMORY + MEMORY / 2);
        let mut booted = YieldedPorts::from_text(&format!("junk\n{}", yielded.to_text()), Duration::ZERO);
        booted.expire(MEMORY / 2);
        assert!(booted.contains(port) && !booted.contains((Protocol::Udp, 5432)));
        booted.expire(MEMORY);
        assert_eq!(booted.to_text(), "");
    }
}
