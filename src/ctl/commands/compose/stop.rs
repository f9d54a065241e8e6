//! `compose stop`.

use std::time::Duration;

use clap::Args;
use overlay_deploy::compose::{Located, ServiceSwitch, Verb};

use super::Invocation;
use super::switch::{self, Request, Switching};
use crate::error::Error;
use crate::parse;
use crate::steps;

#[derive(Debug, Args)]
pub(super) struct StopArgs {
    /// Services of the Compose file [default: all]
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// How long a container may take to exit before it is killed [default: its stop_grace_period]
    #[arg(short, long, value_name = "TIME", value_parser = parse::seconds)]
    timeout: Option<Duration>,
}

pub(super) fn run(invocation: Invocation<'_>, args: &StopArgs) -> Result<(), Error> {
    let request = Request { verb: Verb::Stop, names: &args.services, with_related: false };
    switch::run(invocation, &request, |switching| {
        let mut errors = Vec::new();
        for level in switching.levels {
            let due = Vec::from_iter(
                level.iter().flat_map(|turn| turn.containers.iter().map(move |it| (turn, *it))),
            );
            if due.is_empty() {
                continue;
            }
            if let Err(error) = switching.lock.check() {
                errors.push(error);
                break;
            }
            let results = steps::map(&due, |(turn, located)| stop(switching, turn, *located, args.timeout));
            errors.extend(results.into_iter().filter_map(Result::err));
        }
        errors
    })
}

fn stop(
    &Switching { logins, clients, .. }: &Switching<'_>,
    turn: &ServiceSwitch<'_>,
    (index, container): Located<'_>,
    grace: Option<Duration>,
) -> Result<(), Error> {
    let host = logins.host(index)?;
    if turn.has_substitute {
        clients.drain(&host, &[container])?;
    }
    clients.reporter.say(&host.name, format!("stopping {}", container.name()));
    clients.pre_stop(&host, &[container]);
    switch::docker(&host, "stop", grace, container)
}
