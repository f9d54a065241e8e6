//! Carries out the steps of a move, in the order that [`MoveState`] gives.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::text::list;
use overlay_deploy::compose::{
    ClusterSurvey, ComposeContainer, Footprint, MoveEvent, MoveOutcome, MovePlan, MoveState, MoveStep,
    PolicyPlan, ProjectPlan, UpOptions, placeholder, plan,
};

use super::data;
use super::helper::Helper;
use super::old::OldContainers;
use super::places::Origin;
use crate::commands::compose::clients::Clients;
use crate::commands::compose::hosts::{Host, Logins};
use crate::commands::compose::interrupt::{self, OnSignal, Pause};
use crate::commands::compose::lock::ProjectLock;
use crate::commands::compose::source::Source;
use crate::commands::compose::up::{Deployer, Deployment};
use crate::error::{Error, failure};

/// How long a source that is cut off is awaited, and the time between two attempts to reach it.
const RECONNECT_TIME: Duration = Duration::from_secs(60);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);

/// A move that is under way.
pub(super) struct Transfer<'a> {
    source: &'a Source<'a>,
    logins: &'a Logins<'a>,
    clients: Clients<'a>,
    lock: &'a ProjectLock,
    /// The cluster before the move.
    before: &'a ClusterSurvey,
    /// The footprints that have changed since.
    footprints: BTreeMap<usize, Footprint>,
    old: OldContainers,
    /// The data on the source, and the way to its copy. A move without data has neither.
    origin: Option<Origin>,
    receiver: Option<Helper>,
    state: MoveState,
    errors: Vec<Error>,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(
        deployer: &'a Deployer<'a>,
        source: &'a Source<'a>,
        clients: Clients<'a>,
        before: &'a ClusterSurvey,
        origin: Option<Origin>,
        first: MoveStep,
    ) -> Self {
        Self {
            source,
            logins: &deployer.logins,
            clients,
            lock: deployer.held_lock(),
            before,
            footprints: BTreeMap::new(),
            old: OldContainers::default(),
            origin,
            receiver: None,
            state: MoveState::at(first),
            errors: Vec::new(),
        }
    }

    /// Takes the steps before the pause. `moving` then has the placeholders that the target has got.
    pub(super) fn prepare(&mut self, moving: &mut MovePlan) -> Result<(), Error> {
        while let MoveState::At(step, _) = self.state
            && step.is_preparation()
        {
            let result = match step {
                MoveStep::Create => self.create(moving),
                _ => self.record(moving, step),
            };
            self.advance(result, false);
        }
        self.errors.pop().map_or(Ok(()), Err)
    }

    /// Takes the other steps. The target gets its files, and the plan is made, before any client waits.
    pub(super) fn switch(mut self, moving: &MovePlan, deployment: &Deployment<'_>) -> Result<(), Error> {
        let options = MovePlan::options(&moving.started);
        let started = arrival(self.source, moving, &options)?;
        if started.networks.is_empty() {
            deployment.prepare(moving.target, &started)?;
        }
        let mut pause = Some(Pause::begin(&list(&moving.services, 10), OnSignal::Defer));
        let outcome = loop {
            let (step, failures) = match self.state {
                MoveState::At(step, failures) => (step, failures),
                MoveState::Ended(outcome) => break outcome,
            };
            let signal = interrupt::signal();
            let result = match step {
                _ if signal.is_some() && step.can_be_cancelled() && failures == 0 => Err(interrupted()),
                MoveStep::Start => self.start(moving, deployment, &started),
                MoveStep::Withdraw => self.withdraw(moving),
                _ => self.perform(moving, step),
            };
            let is_signalled = interrupt::signal() != signal;
            let has_reconnected = (result.is_err() || is_signalled) && self.reconnect(moving, step);
            let is_cut = has_reconnected || is_signalled;
            if result.is_ok() && matches!(step, MoveStep::Start | MoveStep::Restart) {
                pause = None;
            }
            let is_cancelled = is_signalled && step.can_be_cancelled();
            self.advance(result.map_err(|error| if is_cancelled { interrupted() } else { error }), is_cut);
        };
        if self.errors.is_empty() {
            return Ok(());
        }
        self.errors.push(describe_failure(moving, outcome, pause.is_some() && !moving.started.is_empty()));
        Err(Error::Several(self.errors))
    }

    /// Logs in again where that is needed, because Ctrl-C also ends `ssh`. Returns whether the source was cut off, and answers
    /// again. It is awaited only while the services depend on it, and the target must not delay their restart.
    fn reconnect(&self, moving: &MovePlan, step: MoveStep) -> bool {
        let Ok(source) = self.logins.host(moving.source) else { return false };
        let was_cut_off = source.is_cut_off();
        let deadline = Instant::now() + RECONNECT_TIME;
        while was_cut_off && source.reconnect().is_err() {
            if !step.can_be_cancelled() || Instant::now() > deadline {
                return false;
            }
            self.clients
                .reporter
                .say(&source.name, "does not answer; trying again, to start the old containers");
            thread::sleep(RECONNECT_INTERVAL);
        }
        // The steps that need the manager report its failure.
        if self.clients.manager.is_cut_off() {
            self.clients.manager.reconnect().ok();
        }
        was_cut_off
    }

    fn advance(&mut self, result: Result<(), Error>, is_cut: bool) {
        let event = match &result {
            Ok(()) => MoveEvent::Done,
            Err(_) if self.lock.is_lost() => MoveEvent::LockLost,
            Err(_) if is_cut => MoveEvent::Cut,
            Err(_) => MoveEvent::Failed,
        };
        let before = self.state;
        self.state = before.after(event);
        let is_repeated =
            matches!((before, self.state), (MoveState::At(one, _), MoveState::At(next, _)) if one == next);
        self.errors.extend(result.err().filter(|_| !is_repeated));
    }

    fn perform(&mut self, moving: &MovePlan, step: MoveStep) -> Result<(), Error> {
        let clients = self.clients;
        let logins = self.logins;
        let source = || logins.host(moving.source);
        match (step, self.origin.as_ref().zip(self.receiver.as_ref())) {
            (MoveStep::Hold, _) => {
                self.lock.check().and_then(|()| self.old.hold(clients, &source()?, moving))
            }
            (MoveStep::Stop, _) => self.old.stop(clients, &*source()?, moving),
            (MoveStep::Copy, Some((origin, to))) => {
                data::copy(&origin.helper, to, &moving.copies, origin.bytes(), clients.reporter)
            }
            (MoveStep::Verify, Some((origin, to))) => {
                data::verify(&origin.helper, to, &moving.copies, clients.reporter)
            }
            (MoveStep::Seal, _) => {
                self.lock.check()?;
                let running = self.old.seal(&*source()?)?;
                let real_paths = self.origin.as_ref().map_or(&[][..], |it| &it.real_paths);
                moving
                    .check_users(moving.source, &running, real_paths)
                    .map_err(|error| self.source.blame(&error))
            }
            (MoveStep::RemoveOld, _) if !moving.old.is_empty() => {
                self.lock.check()?;
                clients
                    .remove(&*source()?, &Vec::from_iter(moving.old.iter().map(|old| self.old.latest(old))))
            }
            (MoveStep::Restart, _) => self.old.restart(clients, &*source()?, moving),
            (MoveStep::Discard, _) => {
                self.lock.check()?;
                logins.host(moving.target)?.reconnect()?;
                if let Some(to) = &mut self.receiver {
                    clients.reporter.say(&to.host.name, "deleting the unused copy");
                    to.revive(&moving.project.name)?;
                    data::empty(to, &Vec::from_iter(0..moving.copies.len()))?;
                }
                self.remove_placeholders(moving, &*logins.host(moving.target)?)?;
                self.record(moving, step)
            }
            (MoveStep::Close, _) => {
                // The deployment may have changed the footprint.
                let nodes = clients.manager.members()?.hosts(&moving.project.name);
                let id = self.before.hosts[moving.source].node.id;
                if let Some(latest) = nodes.into_iter().find(|host| host.node.id == id) {
                    latest.record.damage.map_or(Ok(()), |damage| Err(Error::Step(damage)))?;
                    self.footprints.insert(moving.source, latest.footprint);
                }
                self.record(moving, step)
            }
            _ => self.record(moving, step),
        }
    }

    /// Writes what a step changes in a footprint, if anything.
    fn record(&mut self, moving: &MovePlan, step: MoveStep) -> Result<(), Error> {
        let Some(index) = moving.recorded_by(step) else { return Ok(()) };
        let host = &self.before.hosts[index];
        let footprint = self.footprints.entry(index).or_insert_with(|| host.footprint.clone());
        moving.record(step, footprint);
        if let (MoveStep::MarkOld | MoveStep::Close, Some(time)) = (step, &self.old.stopped_at) {
            moving.record_stop(time, footprint);
        }
        self.lock.check()?;
        self.lock.record_footprint(self.logins, host, footprint, self.clients.reporter)
    }

    fn create(&mut self, moving: &mut MovePlan) -> Result<(), Error> {
        let to = self.logins.host(moving.target)?;
        self.remove_placeholders(moving, &to)?;
        if let Some(origin) = &self.origin {
            self.receiver =
                Some(origin.make_room(self.source, moving, &to, self.clients.reporter, self.lock)?);
        }
        for old in &moving.old {
            let image = &moving.project.services[old.service()].image;
            if let Some(words) = placeholder(old, image) {
                let words =
                    Vec::from_iter(["docker", "create"].into_iter().chain(words.iter().map(String::as_str)));
                to.run(&format!("keep the volumes of {}", old.name()), &words)?;
            }
        }
        moving.set_placeholders(to.containers(&moving.project.name, None)?);
        Ok(())
    }

    /// Removes the placeholders, and also the stopped containers that an earlier move from that host has left.
    fn remove_placeholders(&self, moving: &MovePlan, to: &Host) -> Result<(), Error> {
        let containers = to.containers(&moving.project.name, None)?;
        let is_moving =
            |it: &&ComposeContainer| moving.services.iter().any(|service| service == it.service());
        self.clients.remove(to, &Vec::from_iter(containers.iter().filter(is_moving)))
    }

    fn start(
        &mut self,
        moving: &MovePlan,
        deployment: &Deployment<'_>,
        started: &ProjectPlan<'_>,
    ) -> Result<(), Error> {
        let to = self.logins.host(moving.target)?;
        for (service, mut hold) in std::mem::take(&mut self.old.holds) {
            // The data has moved, so the service must start, with its former addresses or without.
            match hold.pass_to(self.clients, &to) {
                Ok(()) => deployment.adopt_hold(&service, hold),
                Err(error) => {
                    self.clients.reporter.warn(format!("the clients of {service} no longer wait: {error}"));
                }
            }
        }
        if started.services.is_empty() { Ok(()) } else { deployment.run(started, &[].into()) }
    }

    /// Removes the new containers, if they have changed nothing.
    fn withdraw(&mut self, moving: &MovePlan) -> Result<(), Error> {
        let project = &moving.project.name;
        let to = self.logins.host(moving.target)?;
        to.reconnect()?;
        let mut new = to.containers(project, None)?;
        new.extend(to.hooks(project, &[])?);
        new.retain(|it| moving.services.iter().any(|service| service == it.service()));
        if let Some(cause) = moving.forbids_return(&new) {
            return Err(no_return(&cause));
        }
        self.clients.reporter.say(&to.name, "the start has failed; going back if nothing was written");
        self.check_unwritten(moving)?;
        if new.is_empty() {
            return Ok(());
        }
        self.lock.check()?;
        self.clients.remove(&to, &Vec::from_iter(&new))?;
        // Docker may have started one of them during the first comparison.
        self.check_unwritten(moving)
    }

    fn check_unwritten(&mut self, moving: &MovePlan) -> Result<(), Error> {
        let Some((origin, to)) = self.origin.as_mut().zip(self.receiver.as_mut()) else { return Ok(()) };
        origin.helper.revive(&moving.project.name)?;
        to.revive(&moving.project.name)?;
        data::verify(&origin.helper, to, &moving.copies, self.clients.reporter)
            .map_err(|error| no_return(&error.to_string()))
    }
}

fn interrupted() -> Error {
    failure("the move was interrupted", "`overlayctl compose ps` shows what runs")
}

fn no_return(cause: &str) -> Error {
    failure(format!("the move is not taken back: {cause}"), "`overlayctl compose ps` shows what runs")
}

/// Says where the data is after a failure. With `is_paused`, the services are not known to run.
fn describe_failure(moving: &MovePlan, outcome: MoveOutcome, is_paused: bool) -> Error {
    let [source, target] = moving.names();
    let services = list(&moving.services, 10);
    let started = Vec::from_iter(moving.started.iter().map(String::as_str));
    let cause = match outcome {
        MoveOutcome::Stayed => format!("nothing has moved: the data of {services} is still on {source}"),
        MoveOutcome::Unknown => format!("the move of {services} has not ended"),
        MoveOutcome::Moved => {
            format!("the data of {services} is on {target} now, and the copy on {source} is old")
        }
    };
    let hint = match outcome {
        MoveOutcome::Stayed if is_paused => {
            format!("run `overlayctl compose start {}`, or this command again", started.join(" "))
        }
        MoveOutcome::Stayed | MoveOutcome::Unknown => "run this command again".to_owned(),
        MoveOutcome::Moved if is_paused => format!(
            "`overlayctl compose up` does the rest; `overlayctl compose move {} {source} --replace-old-copy` brings the data back",
            started[0]
        ),
        MoveOutcome::Moved => "`overlayctl compose up` does the rest".to_owned(),
    };
    failure(if is_paused { format!("{cause}; {} may be stopped", list(&started, 10)) } else { cause }, hint)
}

/// The plan by which services start on the target. The project's policies stay as they are.
pub(super) fn arrival<'a>(
    source: &Source<'_>,
    moving: &'a MovePlan,
    options: &'a UpOptions,
) -> Result<ProjectPlan<'a>, Error> {
    let mut plan = plan(&moving.project, &moving.after, options).map_err(|error| source.blame(&error))?;
    plan.policies = PolicyPlan::default();
    Ok(plan)
}
