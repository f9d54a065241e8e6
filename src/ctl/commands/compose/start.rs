//! `compose start`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use overlay_deploy::compose::{Progress, ServiceSwitch, Verb};

use super::Invocation;
use super::clients::Clients;
use super::switch::{self, Request, Switching};
use crate::error::Error;
use crate::parse;
use crate::steps;

#[derive(Debug, Args)]
pub(super) struct StartArgs {
    /// Start only these services of the file, and those that they depend on [default: all but those that have done their work]
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// How long a container may take until it serves [default: 60, or until its health check fails]
    #[arg(long, value_name = "TIME", value_parser = parse::seconds)]
    wait_timeout: Option<Duration>,
    /// Has no effect, since the command always waits
    #[arg(long, hide = true)]
    wait: bool,
}

pub(super) fn run(invocation: Invocation<'_>, args: &StartArgs) -> Result<(), Error> {
    let request = Request { verb: Verb::Start, names: &args.services, with_related: true };
    switch::run(invocation, &request, |switching| {
        let mut start = Start {
            switching,
            timeout: args.wait_timeout,
            unproven: BTreeMap::new(),
            failed: BTreeSet::new(),
            errors: Vec::new(),
        };
        for level in switching.levels {
            start.begin(level);
        }
        start.prove(|_| true);
        start.errors
    })
}

/// The progress of the services that `start` starts. One is awaited only when another needs that, or in the end: it may not serve
/// before a service that merely depends on its start.
struct Start<'a> {
    switching: &'a Switching<'a>,
    timeout: Option<Duration>,
    /// The services that have started, and have not been awaited.
    unproven: BTreeMap<&'a str, &'a ServiceSwitch<'a>>,
    failed: BTreeSet<&'a str>,
    errors: Vec<Error>,
}

impl<'a> Start<'a> {
    fn begin(&mut self, level: &'a [ServiceSwitch<'a>]) {
        let needs = level.iter().filter(|turn| has_stopped(turn)).flat_map(|turn| &turn.needs);
        let awaited = BTreeSet::from_iter(
            needs.filter(|(_, on)| on.is_healthy || on.is_completed).map(|it| it.0.as_str()),
        );
        self.prove(|service| awaited.contains(service));
        let mut due = Vec::new();
        for turn in level {
            let lacking =
                turn.needs.iter().find(|(other, on)| on.is_required && self.failed.contains(other.as_str()));
            match lacking.filter(|_| has_stopped(turn)) {
                Some((other, _)) => {
                    let warning = format!("{} stays as it is, because {other} has failed", turn.service);
                    self.switching.clients.reporter.warn(warning);
                    self.failed.insert(&turn.service);
                }
                None if turn.is_refused => _ = self.failed.insert(&turn.service),
                None => due.push(turn),
            }
        }
        let results = steps::map(&due, |turn| start_service(self.switching, turn));
        for (turn, result) in due.into_iter().zip(results) {
            match result {
                Ok(()) => _ = self.unproven.insert(&turn.service, turn),
                Err(error) => self.fail(turn, error),
            }
        }
    }

    /// Waits until the `chosen` ones of the started services serve.
    fn prove(&mut self, chosen: impl Fn(&str) -> bool) {
        let due = Vec::from_iter(self.unproven.values().copied().filter(|turn| chosen(&turn.service)));
        self.unproven.retain(|service, _| !chosen(service));
        let results = steps::map(&due, |turn| await_service(self.switching, turn, self.timeout));
        for (turn, result) in due.into_iter().zip(results) {
            if let Err(error) = result {
                self.fail(turn, error);
            }
        }
    }

    fn fail(&mut self, turn: &'a ServiceSwitch<'a>, error: Error) {
        self.failed.insert(&turn.service);
        self.errors.push(error);
    }
}

fn has_stopped(turn: &ServiceSwitch<'_>) -> bool {
    turn.containers.iter().any(|(_, container)| !container.is_up())
}

/// Starts a service's containers, and waits until all nodes know their names.
fn start_service(
    &Switching { logins, clients, lock, .. }: &Switching<'_>,
    turn: &ServiceSwitch<'_>,
) -> Result<(), Error> {
    let stopped = Vec::from_iter(turn.containers.iter().filter(|(_, container)| !container.is_up()));
    let started = steps::try_map(&stopped, |(index, container)| {
        let host = logins.host(*index)?;
        lock.check()?;
        clients.reporter.say(&host.name, format!("starting {}", container.name()));
        switch::docker(&host, "start", None, container)?;
        clients.post_start(&host, container)?;
        clients.await_known(&host, container, false)
    });
    started.map(drop)
}

fn await_service(
    switching: &Switching<'_>,
    turn: &ServiceSwitch<'_>,
    timeout: Option<Duration>,
) -> Result<(), Error> {
    let host = |(index, _): &(usize, _)| switching.logins.host(*index);
    let hosts = turn.containers.iter().map(host).collect::<Result<Vec<_>, _>>()?;
    let placed = Vec::from_iter(
        hosts.iter().zip(&turn.containers).map(|(host, (_, container))| (&**host, *container)),
    );
    let listened = Clients::listened(placed.iter().copied())?;
    let awaited = steps::try_map(&placed, |(host, container)| {
        let criteria = Switching::criteria(turn, container, &listened, timeout);
        let state = match switching.await_start(host, container, &criteria)? {
            Progress::Serves => switching.clients.await_known(host, container, true).map(|()| "serves")?,
            _ => "has done its work",
        };
        switching.clients.reporter.say(&host.name, format!("{} {state}", container.name()));
        Ok(())
    });
    awaited.map(drop)
}
