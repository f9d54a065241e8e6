//! What `stop`, `start` and `restart` share: they take the project's lock, plan with what the hosts have, and create and remove
//! no container.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use overlay_core::services::stand_in::Awaited;
use overlay_core::spares::Assignment;
use overlay_deploy::compose::{
    ComposeContainer, Excuse, Progress, ReadinessCriteria, ServiceSwitch, SurveyedHost, Switch, Verb,
};

use super::clients::Clients;
use super::hosts::{Host, Logins, check_access, containers, foreign_note};
use super::lock::ProjectLock;
use super::outdated::is_outdated;
use super::up::Deployer;
use super::{Invocation, count};
use crate::error::{Error, failure};
use crate::output::warn;
use crate::steps::Reporter;

/// A user's request to stop, start or restart services.
pub(super) struct Request<'a> {
    pub(super) verb: Verb,
    pub(super) names: &'a [String],
    pub(super) with_related: bool,
}

/// The context that the steps of `stop`, `start` and `restart` share.
pub(super) struct Switching<'a> {
    pub(super) logins: &'a Logins<'a>,
    pub(super) clients: Clients<'a>,
    pub(super) lock: &'a ProjectLock,
    /// The services in groups, one after the other. Those of a group do not need each other.
    pub(super) levels: &'a [Vec<ServiceSwitch<'a>>],
}

/// Plans a command, and lets `work` carry it out. That returns its errors.
pub(super) fn run(
    Invocation { client, source, out, progress }: Invocation<'_>,
    &Request { verb, names, with_related }: &Request<'_>,
    work: impl FnOnce(&Switching<'_>) -> Vec<Error> + Send,
) -> Result<(), Error> {
    let (project, file) = source.project_and_dependencies(names, progress)?;
    let deployer = Deployer::open(client, &project, true, progress)?;
    let (logins, lock) = (&deployer.logins, deployer.held_lock());
    let mut hosts = logins.find(&project)?;
    check_access(&hosts, None, names)?;
    if verb != Verb::Start {
        hosts.iter_mut().for_each(SurveyedHost::enlist_running_spares);
    }
    logins.warn_if_unknown(&project, &hosts, progress)?;
    warn(&Vec::from_iter(hosts.iter().filter_map(foreign_note)), progress)?;
    // This refuses a service that no host has.
    let is_empty = containers(logins, &hosts, names, &mut io::sink())?.is_empty();
    let mut outdated = BTreeSet::new();
    for (index, host) in hosts.iter().enumerate().filter(|_| verb != Verb::Stop) {
        for container in host.containers() {
            if is_outdated(&*logins.host(index)?, &hosts, &project, container)? {
                outdated.insert(container.id.clone());
            }
        }
    }
    let file = file.as_ref();
    let is_file_a_guess = source.is_file_a_guess();
    let plan =
        Switch { verb, names, with_related, file, is_file_a_guess, hosts: &hosts, outdated: &outdated }
            .plan();
    if verb == Verb::Start && is_empty && plan.failures.is_empty() {
        return Err(failure(
            format!("{project} has no container to start"),
            "`overlayctl compose up` deploys it",
        ));
    }
    warn(&plan.warnings, progress)?;

    let is_concerned = |service: &str| plan.levels.iter().flatten().any(|turn| turn.service == service);
    let set_stopped = |stopped: bool| {
        lock.record(|record| {
            for (name, service) in &mut record.services {
                if names.is_empty() || names.contains(name) || is_concerned(name) {
                    (service.stopped, service.may_be_stopped) = (stopped, false);
                }
            }
        })?;
        lock.reassign_spares(&hosts, |service, former| {
            Some(if is_concerned(service) { Assignment { stopped, ..former } } else { former })
        })
    };
    if verb == Verb::Stop {
        set_stopped(true)?;
    }
    let mut errors = Reporter::show(progress, |reporter| {
        let clients = Clients::new(&deployer.manager, reporter);
        work(&Switching { logins, clients, lock, levels: &plan.levels })
    });
    if verb != Verb::Stop {
        errors.extend(set_stopped(false).err());
    }
    errors.extend(plan.failures.iter().cloned().map(Error::Step));
    if !errors.is_empty() {
        return Err(Error::Several(errors));
    }
    let concerned = plan.levels.iter().flatten().flat_map(|turn| &turn.containers);
    let number = concerned.filter(|(_, container)| verb != Verb::Start || !container.is_up()).count();
    let done = match verb {
        Verb::Stop => "Stopped",
        Verb::Start => "Started",
        Verb::Restart => "Restarted",
    };
    Ok(writeln!(out, "{done} {} of {project}.", count(number, "container"))?)
}

/// Runs `docker stop`, `start` or `restart`. `grace` replaces the container's own `stop_grace_period`.
pub(super) fn docker(
    host: &Host,
    verb: &str,
    grace: Option<Duration>,
    container: &ComposeContainer,
) -> Result<(), Error> {
    let grace = Clients::stop_option(grace);
    let words = ["docker", verb].into_iter().chain(grace.as_deref()).chain([container.id.as_str()]);
    host.run(&format!("{verb} {}", container.name()), &Vec::from_iter(words)).map(drop)
}

impl Switching<'_> {
    /// Returns the criteria that a container must meet after its start. `listened` has the TCP ports that it, or another one of its
    /// service, has had open.
    pub(super) fn criteria(
        turn: &ServiceSwitch<'_>,
        container: &ComposeContainer,
        listened: &BTreeSet<u16>,
        timeout: Option<Duration>,
    ) -> ReadinessCriteria {
        ReadinessCriteria {
            awaited: Awaited::after(listened, &[].into(), &container.exposed()),
            excuse: if listened.is_empty() {
                Excuse::OtherPort(BTreeSet::new())
            } else {
                Excuse::HealthCheck
            },
            must_complete: turn.is_job,
            is_backend: container.is_backend(),
            may_write: container.writes_to_mount(),
            timeout,
            ..ReadinessCriteria::default()
        }
    }

    /// Waits until a container serves or has done its work, and returns which. One that does neither is left as it is.
    pub(super) fn await_start(
        &self,
        host: &Host,
        container: &ComposeContainer,
        criteria: &ReadinessCriteria,
    ) -> Result<Progress, Error> {
        match self.clients.await_start(host, &container.id, criteria)? {
            Progress::Failed(why) => {
                Err(Clients::failed(host, container, &why, "fix that, and run the command again"))
            }
            Progress::TimedOut(why) => {
                let hint =
                    "it goes on running; `overlayctl compose start` waits for it again, and starts the rest";
                Err(Clients::failed(host, container, &why, hint))
            }
            end => Ok(end),
        }
    }
}
