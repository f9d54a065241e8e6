//! Decides from the results of checks whether a backend is able to serve clients.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{ContainerInfo, Health, HealthCheck, HealthState, Protocol, Publish, Service};

use crate::cluster::intent::Intent;
use crate::services::stand_in::Awaited;

/// The longest time between two checks of a backend that has just started. So it gets traffic soon after it is ready.
const START_INTERVAL: Duration = Duration::from_millis(250);

/// A backend that fails within this time after it became healthy is flapping.
const FLAPPING: Duration = Duration::from_secs(60);

/// The largest number of checks in a row that a flapping backend has to pass.
const MAX_PASSES: u32 = 32;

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

/// Why a check failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The cause in words.
    pub cause: String,
    /// Whether the backend refused the connection. Then it refuses clients too, and there is no doubt.
    pub is_refusal: bool,
}

/// The health of a backend that is new, or whose container has changed its state. It gets clients after its first check.
pub fn before_checks(
    intent: &Intent,
    service: Option<&Service>,
    container: Option<&ContainerInfo>,
    now: Duration,
) -> Option<Health> {
    let starting = Health::starting(now.as_secs());
    match container.and_then(ContainerInfo::unready) {
        Some((state, reason)) => Some(Health { state, error: Some(reason.to_owned()), ..starting }),
        None => {
            let is_checked = Checks::of(service?, container).is_some()
                || Awaited::of_backend(intent, service?, container).is_some()
                || !awaited_udp_ports(service?, container).is_empty();
            is_checked.then_some(starting)
        }
    }
}

/// The UDP ports that a container should have opened before it gets clients. They are awaited once, and not checked.
pub fn awaited_udp_ports(service: &Service, container: Option<&ContainerInfo>) -> BTreeSet<u16> {
    let Some(container) = container.filter(|_| service.options.health == HealthCheck::Ports) else {
        return BTreeSet::new();
    };
    let served = service.publish.iter().filter(|port| service.leads_to(port, container.declaration.as_ref()));
    let targets = served.filter(|port| port.protocol() == Protocol::Udp).map(Publish::targets);
    targets.filter(|targets| targets.first() == targets.last()).map(|targets| targets.first()).collect()
}

/// The backend's port that the check `ports` tries for a published port. Programs often open the ports of a range only when
/// they need them, such as FTP servers.
pub fn checked_port(port: &Publish) -> Option<u16> {
    let targets = port.targets();
    (port.protocol() == Protocol::Tcp && targets.first() == targets.last()).then_some(targets.first())
}

impl Checks {
    /// Returns how a backend of this service is checked, or `None` if it is not.
    pub fn of(service: &Service, container: Option<&ContainerInfo>) -> Option<Self> {
        let options = &service.options;
        let probes = match &options.health {
            HealthCheck::None => Vec::new(),
            HealthCheck::Ports => {
                let declaration = container.and_then(|container| container.declaration.as_ref());
                let served = service.publish.iter().filter(|port| service.leads_to(port, declaration));
                let ports: BTreeSet<u16> = served.filter_map(checked_port).collect();
                ports.into_iter().map(Probe::Published).collect()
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

/// Follows the health of one backend. All times count from the Unix epoch.
#[derive(Debug)]
pub struct Tracker {
    checks: Checks,
    /// One for each of [`Checks::probes`].
    probes: Vec<ProbeTracker>,
    /// `None` if the backend serves clients already, but was never checked.
    health: Option<Health>,
}

impl Tracker {
    /// Starts with what is known about the backend.
    pub fn new(checks: Checks, health: Option<Health>) -> Self {
        let known = |probe: &Probe| {
            let health = health.clone()?;
            Some(match (health.state, probe) {
                (HealthState::Healthy, Probe::Published(port)) if health.closed_ports.contains(port) => {
                    Health { state: HealthState::Unhealthy, ..health }
                }
                (HealthState::Healthy, _) => Health { error: None, ..health },
                _ => health,
            })
        };
        let tracker = |probe| ProbeTracker { health: known(probe), passed: 0, failed: 0, needed: 1 };
        Self { probes: checks.probes.iter().map(tracker).collect(), checks, health }
    }

    /// The time until the next check.
    pub fn delay(&self) -> Duration {
        let is_starting = self.probes.iter().any(|probe| probe.state() == Some(HealthState::Starting));
        if is_starting { self.checks.interval.min(START_INTERVAL) } else { self.checks.interval }
    }

    /// The backend's health, as far as known.
    pub const fn health(&self) -> Option<&Health> {
        self.health.as_ref()
    }

    /// Takes the results of a check at the time `now`, in the order of [`Checks::probes`].
    pub fn record(&mut self, results: impl IntoIterator<Item = Result<(), Failure>>, now: Duration) {
        for (probe, result) in self.probes.iter_mut().zip(results) {
            probe.record(&self.checks, result, now);
        }
        if self.probes.iter().all(|probe| probe.health.is_none()) {
            return;
        }
        let state_of = |probe: &ProbeTracker| probe.state().unwrap_or(HealthState::Healthy);
        let any_is = |state: &HealthState| self.probes.iter().any(|probe| state_of(probe) == *state);
        let best = [HealthState::Healthy, HealthState::Starting].into_iter().find(any_is);
        let state = best.unwrap_or(HealthState::Unhealthy);
        let closed = self.checks.probes.iter().zip(&self.probes).filter_map(|(probe, tracker)| match probe {
            Probe::Published(port) if state_of(tracker) != HealthState::Healthy => Some(*port),
            _ => None,
        });
        let unchanged = self.health.as_ref().filter(|health| health.state == state);
        self.health = Some(Health {
            state,
            since: unchanged.map_or(now.as_secs(), |health| health.since),
            error: self.probes.iter().find_map(|probe| probe.health.as_ref()?.error.clone()),
            closed_ports: closed.collect(),
        });
    }
}

/// Follows the results of one probe.
#[derive(Debug)]
struct ProbeTracker {
    health: Option<Health>,
    /// The latest checks in a row that the backend passed or failed.
    passed: u32,
    failed: u32,
    /// The checks in a row that the backend has to pass to become healthy.
    needed: u32,
}

impl ProbeTracker {
    fn record(&mut self, checks: &Checks, result: Result<(), Failure>, now: Duration) {
        let (state, error) = match result {
            Ok(()) => {
                (self.passed, self.failed) = (self.passed.saturating_add(1), 0);
                match self.state() {
                    Some(state) if self.passed < self.needed => (state, None),
                    _ => (HealthState::Healthy, None),
                }
            }
            Err(failure) => {
                (self.passed, self.failed) = (0, self.failed.saturating_add(1));
                let is_certain = failure.is_refusal || self.failed >= checks.retries;
                match self.state() {
                    Some(HealthState::Starting) if now < self.since() + checks.start_period => {
                        (HealthState::Starting, Some(failure.cause))
                    }
                    _ if is_certain => (HealthState::Unhealthy, Some(failure.cause)),
                    // The next check may succeed.
                    _ => return,
                }
            }
        };
        if self.state() == Some(HealthState::Healthy) && state == HealthState::Unhealthy {
            let is_flapping = now < self.since() + FLAPPING;
            self.needed = if is_flapping { (self.needed * 2).min(MAX_PASSES) } else { 1 };
        }
        let since = if self.state() == Some(state) { self.since() } else { now };
        // A backend that has to pass more checks keeps its error meanwhile.
        let error = if state == HealthState::Unhealthy && error.is_none() {
            self.health.as_ref().and_then(|health| health.error.clone())
        } else {
            error
        };
        self.health = Some(Health { state, error, ..Health::starting(since.as_secs()) });
    }

    fn state(&self) -> Option<HealthState> {
        self.health.as_ref().map(|health| health.state)
    }

    fn since(&self) -> Duration {
        Duration::from_secs(self.health.as_ref().map_or(0, |health| health.since))
    }
}

#[cfg(test)]
mod tests;
