//! Waits until all nodes send clients to a container, or until it has none left.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::model::Endpoint;
use overlay_api::text::list;
use overlay_api::{BackendUpdate, EndpointsConfirm, IntentVersion, routes};
use overlay_core::cluster::model::Service;
use overlay_core::services::stand_in::Awaited;
use overlay_deploy::compose::{
    ComposeContainer, DRAIN_TIME, HOOK_LABEL, Observation, Progress, ReadinessCriteria, Wait, closed_ports,
};

use super::count;
use super::hosts::Host;
use crate::commands::wait::confirm;
use crate::error::{Error, failure};
use crate::list::unless_gone;
use crate::steps::Reporter;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(400);

/// How long all nodes may take to know a change.
pub(super) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(30);

/// How long clients may still come after all nodes know a change: DNS answers last a second, and Traefik reads its list of
/// containers at most every two. An agent that cannot be asked knows a change by then, too.
const PROPAGATION_TIME: Duration = Duration::from_millis(2500);

/// How many of a container's last lines an error shows, or one look at its output.
const LAST_LINES: &str = "20";

/// The time after which the output of a container that does not serve yet is shown.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// The time between two looks at its output.
const OUTPUT_INTERVAL: Duration = Duration::from_secs(2);

/// Follows the clients of containers.
#[derive(Clone, Copy)]
pub(super) struct Clients<'a> {
    pub(super) manager: &'a Host,
    pub(super) reporter: &'a Reporter,
    /// How long a container may take to exit, in place of its `stop_grace_period`.
    pub(super) stop_timeout: Option<Duration>,
}

impl<'a> Clients<'a> {
    pub(super) const fn new(manager: &'a Host, reporter: &'a Reporter) -> Self {
        Self { manager, reporter, stop_timeout: None }
    }

    /// Docker's option for the time in which a container must exit. Its long form has changed its name in Docker 28.
    pub(super) fn stop_option(timeout: Option<Duration>) -> Option<String> {
        timeout.map(|time| format!("-t={}", time.as_millis().div_ceil(1000)))
    }

    /// Waits until a container serves, has ended with success, or has failed. If that takes long, it shows the container's output.
    pub(super) fn await_start(
        self,
        host: &Host,
        id: &str,
        criteria: &ReadinessCriteria,
    ) -> Result<Progress, Error> {
        self.follow(host, id, &mut Wait::new(criteria.clone()), Instant::now(), |_| Ok(()))
    }

    /// As [`Self::await_start`], for a wait that begins at `start`. `correct` gets what the container listens on, if it serves on
    /// other ports than were expected.
    pub(super) fn follow(
        self,
        host: &Host,
        id: &str,
        wait: &mut Wait,
        start: Instant,
        correct: impl Fn(&Awaited) -> Result<(), Error>,
    ) -> Result<Progress, Error> {
        let mut waiting = self.reporter.waiting(&host.name);
        let mut output = Output { due: start + QUIET_TIME, latest: String::new() };
        loop {
            let (container, age) = host.inspect(id)?;
            let endpoints = host.endpoints(id)?;
            let sockets = host.sockets(&endpoints)?;
            let seen = Observation { container: &container, age, endpoints: &endpoints, sockets: &sockets };
            if let Some(awaited) = wait.correct(&seen, start.elapsed()) {
                let name = container.name();
                self.reporter
                    .warn(format!("{name} counts as serving, although an expected port stays closed"));
                correct(&awaited)?;
            }
            match wait.judge(&seen, start.elapsed()) {
                Progress::Waiting(_) if start.elapsed() < Duration::from_secs(1) => {}
                Progress::Waiting(why) => waiting.tell(format!("{}: {why}", container.name())),
                progress => return Ok(progress),
            }
            output.show(host, &container, self.reporter);
            thread::sleep((start.elapsed() / 40).clamp(POLL_INTERVAL / 4, POLL_INTERVAL * 5));
        }
    }

    /// The error for a container that does not serve, with its last lines.
    pub(super) fn failed(host: &Host, container: &ComposeContainer, why: &str, hint: &str) -> Error {
        failure(Self::cause_of_failure(host, container, why), hint)
    }

    /// Says why a container does not serve, with its last lines and without a hint.
    pub(super) fn cause_of_failure(host: &Host, container: &ComposeContainer, why: &str) -> String {
        let output = match last_lines(host, container) {
            Ok(lines) if lines.is_empty() => "It has printed nothing.".to_owned(),
            Ok(lines) => {
                lines.iter().fold("Its last lines:".to_owned(), |text, (_, line)| text + "\n  " + line)
            }
            Err(error) => error.to_string(),
        };
        let lack =
            if container.label(HOOK_LABEL).is_empty() { "does not serve" } else { "has not succeeded" };
        format!("{} on {} {lack}: {why}\n{output}", container.name(), host.name)
    }

    /// Waits until all nodes know the names of a container, and with `serving` that it takes clients. A drain that an interrupted
    /// command has left ends then.
    pub(super) fn await_known(
        self,
        host: &Host,
        container: &ComposeContainer,
        serving: bool,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + CONFIRM_TIMEOUT;
        if serving {
            self.set_drained(&host.endpoints(&container.id)?, false)?;
        }
        loop {
            // A container that starts again has new endpoints.
            let endpoints = host.endpoints(&container.id)?;
            let ids = endpoints.iter().map(|it| it.id).take(EndpointsConfirm::MAX).collect();
            // A backend whose published ports are all idle may never become healthy.
            let is_idle = !endpoints.iter().all(Endpoint::is_healthy) && !closed_ports(&endpoints).is_empty();
            let serving = serving && !is_idle;
            let answer =
                self.manager.call(routes::CONFIRM_ENDPOINTS.request(&EndpointsConfirm::new(ids, serving)))?;
            if answer.missing.is_empty() {
                return Ok(());
            }
            if Instant::now() > deadline {
                let missing =
                    Vec::from_iter(answer.missing.iter().map(|it| format!("{} ({})", it.hostname, it.cause)));
                let cause = format!(
                    "not all nodes know {} on {}: {}",
                    container.name(),
                    host.name,
                    list(&missing, 5)
                );
                return Err(failure(
                    cause,
                    "`overlayctl doctor` looks for the cause; then run this command again",
                ));
            }
            thread::sleep(POLL_INTERVAL / 2);
        }
    }

    /// Takes the clients off containers, and lets their connections end. The nodes reset those after the service's grace period,
    /// so at least half of that is left for the program to end them in its own way.
    pub(super) fn drain(self, host: &Host, containers: &[&ComposeContainer]) -> Result<(), Error> {
        let mut drained = Vec::new();
        let mut grace = Duration::ZERO;
        for container in containers.iter().filter(|container| container.runs()) {
            let endpoints = host.endpoints(&container.id)?;
            if let Some(service) = self.set_drained(&endpoints, true)? {
                self.reporter.say(&host.name, format!("{} gets no new clients", container.name()));
                grace = service.options.stop_grace_period.duration();
                drained.push((container.name(), endpoints));
            }
        }
        let start = Instant::now();
        let mut told = false;
        for (name, endpoints) in drained {
            while start.elapsed() < DRAIN_TIME.min(grace / 2) {
                let sockets = host.sockets(&endpoints)?;
                let listens = !sockets.tcp.is_empty() || !sockets.udp.is_empty();
                if sockets.connections == 0 && (!listens || start.elapsed() >= PROPAGATION_TIME) {
                    break;
                }
                if start.elapsed() >= PROPAGATION_TIME && !std::mem::replace(&mut told, true) {
                    self.reporter.say(
                        &host.name,
                        format!("waiting for {} of {name}", count(sockets.connections, "connection")),
                    );
                }
                thread::sleep(POLL_INTERVAL);
            }
        }
        Ok(())
    }

    /// Drains the backend with these endpoints, or ends that, on all nodes. Returns its service, if it has one.
    fn set_drained(self, endpoints: &[Endpoint], drained: bool) -> Result<Option<Service>, Error> {
        let Some((endpoint, membership)) = endpoints.iter().find_map(|it| Some((it, it.service.as_ref()?)))
        else {
            return Ok(None);
        };
        let inspect = routes::INSPECT_SERVICE.request(membership.service.as_str());
        let Some(service) =
            unless_gone(self.manager.call(inspect))?.map(|detail| Service::from(detail.service))
        else {
            return Ok(None);
        };
        if drained || endpoints.iter().any(|it| service.drained_since(it.id).is_some()) {
            let backend = format!("{}.{}", service.name, endpoint.id);
            let change: Option<IntentVersion> = unless_gone(
                self.manager.call(routes::UPDATE_BACKEND.request(&backend, &BackendUpdate { drained })),
            )?;
            change.map_or(Ok(()), |change| {
                confirm(self.manager.agent(), change, CONFIRM_TIMEOUT, &mut std::io::sink())
            })?;
        }
        Ok(Some(service))
    }

    /// The TCP ports on which the first of these containers listens that listens at all.
    pub(super) fn listened<'c>(
        containers: impl Iterator<Item = (&'c Host, &'c ComposeContainer)>,
    ) -> Result<BTreeSet<u16>, Error> {
        for (host, container) in containers.filter(|(_, container)| container.runs()).take(3) {
            let ports = host.sockets(&host.endpoints(&container.id)?)?.tcp;
            if !ports.is_empty() {
                return Ok(ports);
            }
        }
        Ok(BTreeSet::new())
    }
}

/// The output of a container that is awaited.
struct Output {
    due: Instant,
    /// The time of the latest line that was shown. Docker prints all times with the same width.
    latest: String,
}

impl Output {
    /// Reports the new lines.
    fn show(&mut self, host: &Host, container: &ComposeContainer, reporter: &Reporter) {
        if Instant::now() < self.due {
            return;
        }
        // If the container fails, its error says why the log cannot be read.
        for (time, line) in last_lines(host, container).unwrap_or_default() {
            if time > self.latest {
                reporter.say(&host.name, format!("{} | {line}", container.name()));
                self.latest = time;
            }
        }
        self.due = Instant::now() + OUTPUT_INTERVAL;
    }
}

/// A container's last lines, each with its time. Docker's own warnings have none, and not every log driver can be read.
fn last_lines(host: &Host, container: &ComposeContainer) -> Result<Vec<(String, String)>, Error> {
    let log = host.log(&container.id, LAST_LINES)?;
    let timed = log.lines().filter(|line| line.starts_with(|it: char| it.is_ascii_digit()));
    let mut lines = Vec::from_iter(timed.filter_map(|line| line.split_once(' ')));
    lines.sort_by_key(|(time, _)| *time);
    Ok(lines.into_iter().map(|(time, line)| (time.to_owned(), line.to_owned())).collect())
}
