//! Carries out the steps of a move, in the order that [`MoveState`] gives.

use std::collections::BTreeMap;

use overlay_api::routes;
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
use crate::commands::compose::hosts::{Host, Logins, record};
use crate::commands::compose::lock::ProjectLock;
use crate::commands::compose::source::Source;
use crate::commands::compose::up::Deployment;
use crate::error::{Error, failure};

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
        source: &'a Source<'a>,
        logins: &'a Logins<'a>,
        clients: Clients<'a>,
        lock: &'a ProjectLock,
        before: &'a ClusterSurvey,
        origin: Option<Origin>,
        first: MoveStep,
    ) -> Self {
        Self {
            source,
            logins,
            clients,
            lock,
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
            self.advance(result);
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
        let outcome = loop {
            let result = match self.state {
                MoveState::At(MoveStep::Start, _) => self.start(moving, deployment, &started),
                MoveState::At(step, _) => self.perform(moving, step),
                MoveState::Ended(outcome) => break outcome,
            };
            self.advance(result);
        };
        if self.errors.is_empty() {
            return Ok(());
        }
        let [source, target] = moving.names();
        let services = list(&moving.services, 10);
        let again = "run this command again".to_owned();
        let (cause, hint) = match outcome {
            MoveOutcome::Stayed => {
                (format!("nothing has moved: the data of {services} is still on {source}"), again)
            }
            MoveOutcome::Unknown => (format!("the move of {services} has not ended"), again),
            MoveOutcome::Moved => (
                format!("the data of {services} is on {target} now, and the copy on {source} is old"),
                "`overlayctl compose up` does the rest".to_owned(),
            ),
        };
        self.errors.push(failure(cause, hint));
        Err(Error::Several(self.errors))
    }

    fn advance(&mut self, result: Result<(), Error>) {
        let event = match &result {
            Ok(()) => MoveEvent::Done,
            Err(_) if self.lock.is_lost() => MoveEvent::LockLost,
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
            (MoveStep::Discard, sides) => {
                self.lock.check()?;
                if let Some((_, to)) = sides {
                    data::empty(to, &Vec::from_iter(0..moving.copies.len()))?;
                }
                self.remove_placeholders(moving, &*logins.host(moving.target)?)?;
                self.record(moving, step)
            }
            (MoveStep::Close, _) => {
                // The deployment may have changed the footprint.
                let nodes = clients.manager.call(routes::LIST_NODE_DETAILS.request())?;
                let id = self.before.hosts[moving.source].node.id;
                let latest = nodes
                    .iter()
                    .filter(|node| node.row.id == id)
                    .map(|node| Footprint::of(&moving.project.name, &node.labels));
                self.footprints.extend(latest.map(|footprint| (moving.source, footprint)));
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
        self.lock.check()?;
        record(self.clients.manager, &moving.project.name, host, footprint)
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
