//! Decides whether a container serves: when its health check passes, or else when its ports listen, or else after some seconds.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::EndpointSockets;
use overlay_api::model::{Endpoint, HealthState};

use super::ComposeContainer;
use super::json::{items, text};
use overlay_core::services::stand_in::Awaited;

/// The number of restarts after which a replacement for a working container is given up. It has nothing to wait for.
const MAX_RESTARTS: u32 = 3;

/// The exit codes by which a shell says that it cannot run a command. No other service's start mends that.
const CANNOT_RUN: [i32; 2] = [126, 127];

/// What is seen of a container at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Observation<'a> {
    /// What Docker says.
    pub container: &'a ComposeContainer,
    /// How long ago it has started, by its host's clock.
    pub age: Duration,
    /// Its endpoints in the cluster's networks.
    pub endpoints: &'a [Endpoint],
    /// Its sockets, as far as known.
    pub sockets: &'a EndpointSockets,
}

/// The criteria that a starting container must meet, and its time limit.
#[derive(Debug, Clone)]
#[expect(clippy::struct_excessive_bools, reason = "each holds or not, whatever the others say")]
pub struct ReadinessCriteria {
    /// What it must listen on, unless its health check is an excuse.
    pub awaited: Awaited,
    /// The UDP ports of which it must also open one, if there are any.
    pub udp_ports: BTreeSet<u16>,
    /// What lets it serve although some of those ports, or all of its published ones, stay closed.
    pub excuse: Excuse,
    /// How far it must get.
    pub goal: Goal,
    /// Whether it must end with success.
    pub must_complete: bool,
    /// Whether a container that works is to go for it.
    pub replaces: bool,
    /// Whether it must be a backend.
    pub is_backend: bool,
    /// Whether it may be writing data, so that a failing health check only says that it is slow.
    pub may_write: bool,
    /// Whether its health may depend on other containers that are being replaced, so that it may fail its check meanwhile.
    pub may_recover: bool,
    /// The user's limit. Without one, a health check and a job take their time.
    pub timeout: Option<Duration>,
}

/// The sign that a closed port is meant to be closed, as that of a feature which is off.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Excuse {
    /// There is none. A mistake in the port would leave the clients of a working container without a server.
    Never,
    /// Its health check passes.
    HealthCheck,
    /// Its health check passes, or it has none and listens on a TCP port other than these.
    OtherPort(BTreeSet<u16>),
}

/// How far a container must get. One that needs others in order to serve is awaited twice, and those go ahead in between.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// It serves.
    Serving,
    /// It keeps running.
    Running,
    /// It passes its health check, if it has one.
    Healthy,
    /// It listens on a TCP port.
    Listening,
}

/// The progress of a container's start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// It does not serve yet, for this reason.
    Waiting(String),
    /// It serves.
    Serves,
    /// It has ended with success.
    Completed,
    /// It will not serve, for this reason.
    Failed(String),
    /// It runs, but has not served in time or fails its health check, for this reason. It may only be slow.
    TimedOut(String),
}

impl Default for ReadinessCriteria {
    fn default() -> Self {
        Self {
            awaited: Awaited::AnyPort,
            udp_ports: BTreeSet::new(),
            excuse: Excuse::HealthCheck,
            goal: Goal::Serving,
            must_complete: false,
            replaces: false,
            is_backend: false,
            may_write: false,
            may_recover: false,
            timeout: None,
        }
    }
}

impl ReadinessCriteria {
    /// The limit for containers that have no health check.
    pub const TIMEOUT: Duration = Duration::from_secs(60);

    /// Judges a container that has been awaited for `waited`, and has ended and started again `restarts` times meanwhile.
    pub fn judge(&self, seen: &Observation<'_>, waited: Duration, restarts: u32) -> Progress {
        let progress = match self.state(seen) {
            Progress::Waiting(_) if self.replaces && restarts >= MAX_RESTARTS => {
                return Progress::Failed(format!("it has exited and restarted {restarts} times"));
            }
            Progress::TimedOut(why) if self.may_write || self.may_recover => Progress::Waiting(why),
            progress => progress,
        };
        let has_own_limit =
            restarts == 0 && (self.must_complete || seen.container.health() == Some("starting"));
        // A container that an earlier run has left starting gets the whole time again.
        let has_whole_time =
            self.may_write || self.may_recover || self.replaces || seen.container.health().is_some();
        let elapsed = if has_whole_time { waited } else { waited.max(seen.age) };
        match (progress, self.timeout.or((!has_own_limit).then_some(Self::TIMEOUT))) {
            (Progress::Waiting(why), Some(limit))
                if elapsed >= limit && waited >= limit.min(Awaited::TIMEOUT) =>
            {
                Progress::TimedOut(format!("after {} s, {why}", elapsed.as_secs()))
            }
            (progress, _) => progress,
        }
    }

    pub(super) fn state(
        &self,
        &Observation { container, age, endpoints, sockets }: &Observation<'_>,
    ) -> Progress {
        let code = container.exit_code();
        let waiting = |why: &str| Progress::Waiting(why.to_owned());
        match container.status() {
            "running" => {}
            "exited" if code == 0 && (self.must_complete || !self.replaces) => return Progress::Completed,
            "exited" => return Progress::Failed(format!("it has exited with code {code}")),
            "restarting" if CANNOT_RUN.contains(&code) => {
                return Progress::Failed(format!("it keeps exiting with code {code}"));
            }
            "restarting" => return waiting(&format!("it keeps exiting with code {code}")),
            _ if !container.state.error.is_empty() => return Progress::Failed(container.state.error.clone()),
            status => return Progress::Failed(format!("it is {status}")),
        }
        let lack = match container.health() {
            _ if self.must_complete => Some("it has not exited".to_owned()),
            Some("healthy") if self.excuse == Excuse::Never && self.awaited != Awaited::AnyPort => {
                self.awaited.lack(sockets, age)
            }
            Some("healthy") => None,
            Some("starting") => Some("its health check has not passed".to_owned()),
            Some(_) => return Progress::TimedOut(failed_check(container)),
            None => self.awaited.lack(sockets, age).or_else(|| self.lack_of_udp(sockets)),
        };
        lack.or_else(|| self.lack_as_backend(endpoints, sockets)).map_or(Progress::Serves, Progress::Waiting)
    }

    pub(super) fn lack_of_udp(&self, sockets: &EndpointSockets) -> Option<String> {
        let port = self.udp_ports.first().filter(|_| self.udp_ports.is_disjoint(&sockets.udp));
        port.map(|port| format!("it does not listen on UDP port {port}"))
    }

    fn lack_as_backend(&self, endpoints: &[Endpoint], sockets: &EndpointSockets) -> Option<String> {
        let mut memberships = endpoints.iter().filter_map(|endpoint| endpoint.service.as_ref()).peekable();
        if self.is_backend && memberships.peek().is_none() {
            return Some("it is no backend of its service".to_owned());
        }
        let health = memberships.filter_map(|it| it.health.as_ref()).find(|health| {
            let closed = &health.closed_ports;
            match &self.awaited {
                // A port that the container before had open must not go without a backend. Any other one may be idle.
                Awaited::Ports(ports) if !closed.is_disjoint(ports) => true,
                Awaited::Ports(_) if !closed.is_empty() && closed.is_disjoint(&sockets.tcp) => false,
                _ => health.state != HealthState::Healthy,
            }
        })?;
        Some(health.describe().unwrap_or_else(|| "it has not passed a check".to_owned()))
    }
}

/// The published TCP ports of the container with these endpoints that its node finds closed.
pub fn closed_ports(endpoints: &[Endpoint]) -> BTreeSet<u16> {
    let healths = endpoints.iter().filter_map(|endpoint| endpoint.service.as_ref()?.health.as_ref());
    healths.flat_map(|health| health.closed_ports.iter().copied()).collect()
}

/// How long after the end of a pause the last of its clients repeats its SYN. Each wait is twice the one before, from one second on.
pub fn retry_time(pause: Duration) -> Duration {
    Duration::from_secs(1 << (pause.as_secs().min(60) + 1).ilog2())
}

/// Describes a failed health check by the first and last line of its output, where programs put the reason.
fn failed_check(container: &ComposeContainer) -> String {
    let output = items(&container.state.health["Log"]).last().map_or("", |check| text(&check["Output"]));
    let mut lines = output.lines().map(str::trim).filter(|line| !line.is_empty());
    match (lines.next(), lines.next_back()) {
        (None, _) => "its health check fails".to_owned(),
        (Some(only), None) => format!("its health check fails: {only}"),
        (Some(first), Some(last)) => format!("its health check fails: {first} … {last}"),
    }
}
