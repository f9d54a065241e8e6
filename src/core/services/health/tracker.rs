//! Turns the results of a backend's checks into its health.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{Health, HealthState, PortFaults};

use super::{Checks, Failure, Probe, START_INTERVAL};

/// A backend that fails within this time after it became healthy is flapping.
pub(super) const FLAPPING: Duration = Duration::from_secs(60);

/// The largest number of checks in a row that a flapping backend has to pass.
const MAX_PASSES: u32 = 32;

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
        let silent = health.as_ref().map(|health| health.faults.silent.clone()).unwrap_or_default();
        let health = health.map(|health| Health { faults: of_tcp(silent.clone()), ..health });
        let known = |probe: &Probe| {
            let health = health.as_ref()?;
            let failing = health.clone();
            Some(match (health.state, probe) {
                (_, Probe::Published(port)) if silent.contains(port) => {
                    Health { state: HealthState::Unhealthy, error: None, ..failing }
                }
                (HealthState::Healthy, Probe::Published(port)) if health.closed_ports.contains(port) => {
                    Health { state: HealthState::Unhealthy, ..failing }
                }
                (HealthState::Healthy, _) => Health { error: None, ..failing },
                _ => failing,
            })
        };
        let tracker = |probe: &Probe| ProbeTracker {
            port: probe.port(),
            health: known(probe),
            is_silent: silent.contains(&probe.port()),
            passed: 0,
            failed: 0,
            needed: 1,
        };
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
        let cause = self.probes.iter().find_map(|probe| probe.health.as_ref()?.error.clone());
        let closed_ports = BTreeSet::from_iter(closed);
        let is_silent = |probe: &&ProbeTracker| probe.is_silent && state != HealthState::Starting;
        let silent = self
            .probes
            .iter()
            .filter(is_silent)
            .map(|probe| probe.port)
            .filter(|it| closed_ports.contains(it));
        let unchanged = self.health.as_ref().filter(|health| health.state == state);
        self.health = Some(Health {
            state,
            since: unchanged.map_or(now.as_secs(), |health| health.since),
            error: cause,
            faults: of_tcp(silent.take(PortFaults::MAX_PORTS).collect()),
            closed_ports,
        });
    }
}

fn of_tcp(silent: BTreeSet<u16>) -> PortFaults {
    PortFaults { silent, ..PortFaults::default() }
}

/// Follows the results of one probe.
#[derive(Debug)]
struct ProbeTracker {
    port: u16,
    health: Option<Health>,
    /// Whether it is unhealthy because a published port does not answer. Then its health has no error of its own.
    is_silent: bool,
    /// The latest checks in a row that the backend passed or failed.
    passed: u32,
    failed: u32,
    /// The checks in a row that the backend has to pass to become healthy.
    needed: u32,
}

impl ProbeTracker {
    fn record(&mut self, checks: &Checks, result: Result<(), Failure>, now: Duration) {
        match result {
            Ok(()) => self.pass(now),
            Err(Failure::Unknown) => {}
            Err(failure) => self.fail(checks, failure, now),
        }
    }

    fn pass(&mut self, now: Duration) {
        self.passed = self.passed.saturating_add(1);
        self.failed = 0;
        // A backend that has to pass more checks keeps its error meanwhile.
        if self.passed >= self.needed {
            self.is_silent = false;
            self.set(HealthState::Healthy, None, now);
        }
    }

    fn fail(&mut self, checks: &Checks, failure: Failure, now: Duration) {
        self.passed = 0;
        self.failed = self.failed.saturating_add(1);
        let is_certain = matches!(failure, Failure::Refused(_)) || self.failed >= checks.retries;
        // A program that is only very slow must have clients again before it has worked off its queue.
        let may_flap = failure != Failure::Stuck && now < self.since() + FLAPPING;
        let cause = match failure {
            Failure::Refused(cause) | Failure::Failed(cause) => Some(cause),
            Failure::Silent | Failure::Stuck | Failure::Unknown => None,
        };
        if self.state() == Some(HealthState::Starting) && now < self.since() + checks.start_period {
            let cause = cause.unwrap_or_else(|| format!("TCP port {} has not answered yet", self.port));
            self.set(HealthState::Starting, Some(cause), now);
        } else if is_certain {
            if self.state() == Some(HealthState::Healthy) {
                self.needed = if may_flap { (self.needed * 2).min(MAX_PASSES) } else { 1 };
            }
            self.is_silent = cause.is_none();
            self.set(HealthState::Unhealthy, cause, now);
        }
    }

    fn set(&mut self, state: HealthState, error: Option<String>, now: Duration) {
        let since = if self.state() == Some(state) { self.since() } else { now };
        self.health = Some(Health { state, error, ..Health::starting(since.as_secs()) });
    }

    fn state(&self) -> Option<HealthState> {
        self.health.as_ref().map(|health| health.state)
    }

    fn since(&self) -> Duration {
        Duration::from_secs(self.health.as_ref().map_or(0, |health| health.since))
    }
}
