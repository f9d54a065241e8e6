//! Decides from the results of checks whether a backend is able to serve clients.
//!
//! | module | contents |
//! |---|---|
//! | `tracker` | the health that follows from the results of checks |
//! | `load` | whether a TCP port is busy or dead, and how a check spares it |
//! | `udp` | which UDP ports are closed |

mod load;
mod tracker;
mod udp;

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{ContainerInfo, Health, HealthCheck, HealthState, PortFaults, Protocol, Publish};

pub use self::load::{AcceptQueue, PortLoad};
pub use self::tracker::Tracker;
pub use self::udp::{Knock, UdpChecks, UdpSockets, UdpWatch};
use self::udp::{served, watched_port};
use crate::cluster::model::{Awaited, Service};

/// The longest time between two checks of a backend that has just started. So it gets traffic soon after it is ready.
const START_INTERVAL: Duration = Duration::from_millis(250);

/// How the backends of a service are checked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checks {
    /// What each check asks for. The backend is healthy while one of them passes.
    pub probes: Vec<Probe>,
    /// The time between two checks.
    pub interval: Duration,
    /// How long a backend may take to answer.
    pub timeout: Duration,
    /// After this number of failed checks in a row, a backend is unhealthy.
    pub retries: u32,
    /// How long a backend that starts may fail the checks.
    pub start_period: Duration,
}

/// What a check asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Probe {
    /// A connection to a TCP port that the service publishes. The result counts for this port alone.
    Published(u16),
    /// A connection to this TCP port.
    Connect(u16),
    /// An HTTP response.
    Http {
        /// The TCP port.
        port: u16,
        /// The path.
        path: String,
    },
    /// A response to a DNS query to this UDP port.
    Dns(u16),
}

impl Probe {
    /// The backend's port that it asks.
    pub const fn port(&self) -> u16 {
        match self {
            Self::Published(port) | Self::Connect(port) | Self::Http { port, .. } | Self::Dns(port) => *port,
        }
    }
}

/// Why a check did not pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// The backend refused the connection, as these words say. Then it refuses clients too, and there is no doubt.
    Refused(String),
    /// A check that the user has chosen failed, as these words say.
    Failed(String),
    /// A [published](Probe::Published) port did not answer, and no client waits there, as behind a firewall.
    Silent,
    /// A published port did not answer, and the program has accepted none of the clients that wait there.
    Stuck,
    /// This node could not make the check, which says nothing about the backend.
    Unknown,
}

/// The health of a backend that is new, or whose container has changed its state. It gets clients after its first check.
pub fn before_checks(
    service: Option<&Service>,
    container: Option<&ContainerInfo>,
    now: Duration,
) -> Option<Health> {
    let starting = Health::starting(now.as_secs());
    match container.and_then(ContainerInfo::unready) {
        Some((state, reason)) => Some(Health { state, error: Some(reason.to_owned()), ..starting }),
        None => {
            let is_checked = Checks::of(service?, container).is_some()
                || Awaited::of_backend(service?, container).is_some()
                || !awaited_udp_ports(service?, container).is_empty();
            is_checked.then_some(starting)
        }
    }
}

/// The UDP ports that a container should have opened before it gets clients.
pub fn awaited_udp_ports(service: &Service, container: Option<&ContainerInfo>) -> BTreeSet<u16> {
    if container.is_none() || service.options.health != HealthCheck::Ports {
        return BTreeSet::new();
    }
    served(service, container).filter_map(watched_port).collect()
}

/// The state of a backend for users. One that only UDP ports lead to is not healthy while all of these are closed.
pub fn shown_state(service: &Service, container: Option<&ContainerInfo>, health: &Health) -> HealthState {
    let PortFaults { closed_udp, awaited_udp, .. } = &health.faults;
    let are_all_in = |ports: &BTreeSet<u16>| {
        let mut targets = served(service, container).map(watched_port).peekable();
        targets.peek().is_some() && targets.all(|target| target.is_some_and(|it| ports.contains(&it)))
    };
    match health.state {
        HealthState::Healthy if are_all_in(awaited_udp) => HealthState::Starting,
        HealthState::Healthy if are_all_in(closed_udp) => HealthState::Unhealthy,
        state => state,
    }
}

/// The backend's port that the check `ports` tries for a published port. Programs often open the ports of a range only when
/// they need them, such as FTP servers.
pub fn checked_port(port: &Publish) -> Option<u16> {
    let targets = port.targets();
    (port.protocol() == Protocol::Tcp && targets.first() == targets.last()).then_some(targets.first())
}

/// Returns a port on which a deployment has seen the backends listen, if it has seen none of the `published` ones open. Those
/// may belong to a feature that is off, and must not close the virtual address for the other ports.
fn unpublished_port(service: &Service, published: &BTreeSet<u16>) -> Option<u16> {
    match service.awaited.as_ref()? {
        Awaited::Ports(ports) if !published.is_empty() && ports.is_disjoint(published) => {
            ports.first().copied()
        }
        _ => None,
    }
}

impl Checks {
    /// Returns how a backend of this service is checked, or `None` if it is not.
    pub fn of(service: &Service, container: Option<&ContainerInfo>) -> Option<Self> {
        let options = &service.options;
        let probes = match &options.health {
            HealthCheck::None => Vec::new(),
            HealthCheck::Ports => {
                let ports: BTreeSet<u16> = served(service, container).filter_map(checked_port).collect();
                let main = unpublished_port(service, &ports).map(Probe::Connect);
                ports.into_iter().map(Probe::Published).chain(main).collect()
            }
            HealthCheck::Tcp(port) => vec![Probe::Connect(*port)],
            HealthCheck::Http { port, path } => vec![Probe::Http { port: *port, path: path.clone() }],
            HealthCheck::Dns(port) => vec![Probe::Dns(*port)],
        };
        (!probes.is_empty()).then(|| Self {
            probes,
            interval: options.health_interval.duration(),
            timeout: options.health_timeout.duration(),
            retries: options.health_retries.get(),
            start_period: options.health_start_period.duration(),
        })
    }
}

#[cfg(test)]
mod tests;
