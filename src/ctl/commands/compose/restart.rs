//! `compose restart`.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use overlay_api::HOLD_TIME;
use overlay_core::services::stand_in::Awaited;
use overlay_deploy::compose::{ComposeContainer, Progress, ReadinessCriteria, ServiceSwitch, Verb};

use super::Invocation;
use super::clients::Clients;
use super::hold::Hold;
use super::hosts::Host;
use super::switch::{self, Request, Switching};
use crate::error::Error;
use crate::parse;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(super) struct RestartArgs {
    /// Services of the Compose file [default: all but those that have done their work]
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// Leave out the services that depend on the named ones with "restart: true"
    #[arg(long)]
    no_deps: bool,
    /// How long a container may take to exit before it is killed [default: its stop_grace_period]
    #[arg(short, long, value_name = "TIME", value_parser = parse::seconds)]
    timeout: Option<Duration>,
    /// How long a container may take until it serves [default: 60, or until its health check fails]
    #[arg(long, value_name = "TIME", value_parser = parse::seconds)]
    wait_timeout: Option<Duration>,
}

/// A container with the part of its service, and the place of its host among the nodes.
type Step<'a> = (&'a ServiceSwitch<'a>, usize, &'a ComposeContainer);

/// A container that has started again, and is not known to serve.
struct Restarted<'a> {
    host: Arc<Host>,
    container: &'a ComposeContainer,
    criteria: ReadinessCriteria,
    hold: Option<Hold>,
}

pub(super) fn run(invocation: Invocation<'_>, args: &RestartArgs) -> Result<(), Error> {
    let request = Request { verb: Verb::Restart, names: &args.services, with_related: !args.no_deps };
    switch::run(invocation, &request, |switching| Vec::from_iter(restart_all(switching, args).err()))
}

/// Restarts the containers one at a time. It stops at the first failure, so that the others go on serving.
fn restart_all(switching: &Switching<'_>, args: &RestartArgs) -> Result<(), Error> {
    let turns = switching.levels.iter().flatten();
    let queue =
        Vec::from_iter(turns.flat_map(|turn| turn.containers.iter().map(move |it| (turn, it.0, it.1))));
    let mut unproven = Vec::new();
    for (place, step) in queue.iter().enumerate() {
        let rest = &queue[place + 1..];
        let result = take_step(switching, *step, rest, &mut unproven, args);
        if result.is_err() && !rest.is_empty() {
            switching
                .clients
                .reporter
                .warn(format!("the containers after {} are not restarted", step.2.name()));
        }
        result?;
    }
    Ok(())
}

/// Restarts one container. The ports in a container's namespace may be those of a container that has joined it. So it stays among
/// the `unproven` while such a container is in the `rest`.
fn take_step<'a>(
    switching: &Switching<'_>,
    (turn, index, container): Step<'a>,
    rest: &[Step<'a>],
    unproven: &mut Vec<Restarted<'a>>,
    args: &RestartArgs,
) -> Result<(), Error> {
    let has_joiner =
        |it: &Restarted<'_>| rest.iter().any(|step| step.2.joined().any(|id| id == it.container.id));
    if container.joined().next().is_none() {
        // This container may need one of those in order to serve.
        unproven.iter_mut().filter_map(|it| it.hold.take()).for_each(|it| it.release(switching.clients));
    }
    let restarted = restart(switching, turn, switching.logins.host(index)?, container, args)?;
    let mut needs = rest.iter().flat_map(|step| &step.0.needs);
    let is_awaited = needs.any(|(service, on)| *service == turn.service && on.is_healthy);
    if has_joiner(&restarted) && is_awaited {
        let criteria =
            ReadinessCriteria { is_backend: false, awaited: Awaited::AnyPort, ..restarted.criteria.clone() };
        switching.await_start(&restarted.host, container, &criteria)?;
    }
    unproven.push(restarted);
    unproven.extract_if(.., |it| !has_joiner(it)).try_for_each(|it| prove(switching, it))
}

fn restart<'a>(
    switching: &Switching<'_>,
    turn: &ServiceSwitch<'_>,
    host: Arc<Host>,
    container: &'a ComposeContainer,
    args: &RestartArgs,
) -> Result<Restarted<'a>, Error> {
    let clients = switching.clients;
    switching.lock.check()?;
    let listened = Clients::listened([(&*host, container)].into_iter())?;
    let criteria = Switching::criteria(turn, container, &listened, args.wait_timeout);
    let mut hold = None;
    if container.is_backend() && (turn.has_substitute || turn.containers.len() > 1) {
        clients.drain(&host, &[container])?;
    } else if !listened.is_empty() && !turn.is_job {
        hold = Hold::begin(clients, &host, &[container])?;
    }
    clients.reporter.say(&host.name, format!("restarting {}", container.name()));
    clients.pre_stop(&host, &[container]);
    switch::docker(&host, "restart", args.timeout, container)?;
    clients.post_start(&host, container)?;
    Ok(Restarted { host, container, criteria, hold })
}

/// Waits until the container serves, and gives it its clients.
fn prove(switching: &Switching<'_>, restarted: Restarted<'_>) -> Result<(), Error> {
    let Restarted { host, container, criteria, mut hold } = restarted;
    // Docker's first health check may come much later than the ports open. Only a backend gets no clients before that.
    if let Some(hold) = hold.take_if(|_| !container.is_backend() && container.health().is_some()) {
        await_ports(&host, container, &criteria)?;
        hold.release(switching.clients);
    }
    let end = switching.await_start(&host, container, &criteria)?;
    if let Some(hold) = hold {
        hold.release(switching.clients);
    }
    if end == Progress::Serves { switching.clients.await_known(&host, container, true) } else { Ok(()) }
}

/// Waits until the container listens or has ended, but no longer than a hold lasts.
fn await_ports(host: &Host, container: &ComposeContainer, criteria: &ReadinessCriteria) -> Result<(), Error> {
    let start = Instant::now();
    let limit = HOLD_TIME.duration();
    while start.elapsed() < criteria.timeout.map_or(limit, |timeout| timeout.min(limit)) {
        let (now, age) = host.inspect(&container.id)?;
        let sockets = host.sockets(&host.endpoints(&container.id)?)?;
        if !now.runs() || now.health() != Some("starting") || criteria.awaited.lack(&sockets, age).is_none() {
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
