//! Carries out the operations for the containers of one service on one host.

use std::process::Command;
use std::sync::Arc;
use std::time::Instant;
use std::{panic, thread};

use overlay_core::services::stand_in::Awaited;
use overlay_deploy::compose::{
    Answer, ComposeContainer, ContainerAction, Creation, Goal, Progress, ReadinessCriteria, ServicePlan,
    Wait, retry_time, with_image, with_volumes,
};

use super::copies::Folder;
use super::deployment::Deployment;
use super::{edits, hooks};
use crate::commands::compose::clients::Clients;
use crate::commands::compose::hold::Hold;
use crate::commands::compose::hosts::Host;
use crate::commands::compose::interrupt::{OnSignal, Pause};
use crate::commands::compose::{count, source};
use crate::error::Error;
use crate::shell::process::capture_both;

/// Says whether the container `$1` has a TCP connection whose other end is not on loopback. It fails if it cannot tell.
const HAS_CONNECTION: &str = r#"net=/proc/$(docker container inspect -f '{{.State.Pid}}' "$1")/net
    sockets=$(cat "$net/tcp"; [ ! -e "$net/tcp6" ] || cat "$net/tcp6")
    [ -n "$sockets" ]
    echo "$sockets" | while read -r _ _ peer state _; do
        case $peer in *7F:* | *01000000:*) ;; *) [ "$state" != 01 ] || echo yes ;; esac
    done"#;

/// Prints when the container `$1` has ended, as long as Docker remembers that.
const END_TIME: &str = r#"docker events --since 1 --until "$(date +%s.%N)" -f "container=$1" -f event=die --format '{{.TimeNano}}' |
    tail -n 1 | sed -E 's/(.{9})$/.\1/'"#;

/// Prints a file that has got new content after the time `$1`, in one of the other arguments.
const NEWER_FILE: &str = r#"time=$1; shift
    find -H "$@" -xdev -ignore_readdir_race -type f -newermt "@$time" -print -quit"#;

/// A service on one host.
pub(super) struct ServiceOnHost<'a> {
    deployment: &'a Deployment<'a>,
    clients: Clients<'a>,
    plan: &'a ServicePlan<'a>,
    name: &'a str,
    index: usize,
    host: Arc<Host>,
}

impl<'a> ServiceOnHost<'a> {
    pub(super) fn new(
        deployment: &'a Deployment<'a>,
        plan: &'a ServicePlan<'a>,
        index: usize,
    ) -> Result<Self, Error> {
        let host = deployment.logins.host(index)?;
        Ok(Self { deployment, clients: deployment.clients, plan, name: &plan.service.name, index, host })
    }

    pub(super) fn perform(&self, action: &ContainerAction) -> Result<Answer, Error> {
        let Self { deployment, clients, plan, host, .. } = self;
        match action {
            ContainerAction::List => return self.containers().map(Answer::Containers),
            ContainerAction::Create { creation, starts } => {
                self.create(*creation, *starts)?;
                return self.containers().map(Answer::Containers);
            }
            ContainerAction::Restore { former, count, awaited } => {
                self.restore(former, *count, awaited)?;
                return self.containers().map(Answer::Containers);
            }
            ContainerAction::StartHook { number, created } => {
                let (hook, _) =
                    host.inspect(&hooks::start(deployment, self.index, plan, *number, created)?)?;
                return Ok(Answer::Containers(vec![hook]));
            }
            ContainerAction::Await(container, criteria) => return self.await_start(container, criteria),
            ContainerAction::AskConnections(container) => {
                let answer = host.script("look for connections", HAS_CONNECTION, &[&container.id])?;
                return Ok(Answer::Connected(!answer.trim().is_empty()));
            }
            ContainerAction::AskWrites { former, new } => {
                return self.has_written(former, new).map(Answer::Written);
            }
            ContainerAction::ClearHooks => {
                hooks::remove_finished(host, &deployment.project.name, &[self.name.to_owned()])?;
            }
            ContainerAction::Introduce(container) => clients.await_known(host, container, false)?,
            ContainerAction::Admit(container) => self.admit(container)?,
            ContainerAction::Drain(containers) => clients.drain(host, &Vec::from_iter(containers))?,
            ContainerAction::Hold(containers) => {
                let hold = Hold::begin(*clients, host, &Vec::from_iter(containers))?;
                self.keep_hold(hold, self.index);
            }
            ContainerAction::PassHold(target) => {
                let mut hold = self.take_hold();
                if let Some(hold) = &mut hold {
                    hold.pass_to(*clients, &deployment.logins.host(*target)?)?;
                }
                self.keep_hold(hold, *target);
            }
            ContainerAction::Release => self.release(),
            ContainerAction::Remove(containers) => clients.remove(host, &Vec::from_iter(containers))?,
        }
        Ok(Answer::Done)
    }

    fn containers(&self) -> Result<Vec<ComposeContainer>, Error> {
        self.host.containers(&self.deployment.project.name, Some(self.name))
    }

    /// Creates containers from the rendered file. The host keeps the file: a later change that cannot leave the container running
    /// goes back to it, and stopping the container needs the hooks in it. Clients may be waiting, so Compose does not wait for
    /// that.
    fn create(&self, creation: Creation, starts: bool) -> Result<(), Error> {
        let file = self.deployment.file(self.plan, self.index)?;
        let with_data = with_volumes(&file, &self.plan.hosts[&self.index].anonymous)
            .ok_or_else(|| self.host.error(&format!("start {}", self.name), "its settings are invalid"))?;
        let is_needed = self.plan.stops_first.is_some() || self.plan.service.has_exec_hooks();
        thread::scope(|scope| {
            let keeper = scope.spawn(|| self.folder()?.keep_revision(&self.plan.revision, &file));
            self.create_from(&with_data, creation, if starts { "--detach" } else { "--no-start" })?;
            match keeper.join().unwrap_or_else(|panic| panic::resume_unwind(panic)) {
                // A full disk must not stop the deployment that mends it.
                Err(error) if !is_needed => self.clients.reporter.warn(error.to_string()),
                kept => kept?,
            }
            Ok(())
        })
    }

    fn create_from(&self, file: &str, creation: Creation, start: &str) -> Result<(), Error> {
        let name = self.name;
        match creation {
            Creation::Add(number) => {
                let what = if number == 0 {
                    name.to_owned()
                } else {
                    format!("{} of {name}", count(number, "container"))
                };
                self.say(format!("starting {what}"));
                self.compose(file, &[start, "--no-recreate"], self.containers()?.len() + number)
            }
            Creation::Recreate(number) => {
                let _pause = Pause::begin(self.name, OnSignal::Warn);
                self.say(format!("stopping and replacing {name}"));
                let mut waiting = self.clients.reporter.waiting(&self.host.name);
                waiting.remind(&format!("Docker to stop and replace {name}"));
                let old = Vec::from_iter(self.deployment.cluster.hosts[self.index].containers_of(name));
                self.clients.pre_stop(&self.host, &old);
                let renew = format!("--renew-anon-volumes={}", self.plan.renews_volumes);
                self.compose(file, &[start, "--force-recreate", &renew], number)
            }
        }
    }

    fn has_written(&self, former: &ComposeContainer, new: &ComposeContainer) -> Result<bool, Error> {
        let doing = format!("find out whether {} has written to its data", new.name());
        // The start of a container that Docker has restarted is later than its first writes.
        let ended = self.host.script(&doing, END_TIME, &[&former.id])?;
        let started = new.started().unwrap_or_default();
        let started = format!("{}.{:03}", started / 1000, started % 1000);
        let since = ended.lines().next().unwrap_or(&started);
        let paths = former.data_shared_with(new).filter_map(|path| path.to_str());
        let arguments = Vec::from_iter([since].into_iter().chain(paths));
        Ok(!self.host.script_as_root(&doing, NEWER_FILE, &arguments)?.is_empty())
    }

    fn restore(&self, former: &ComposeContainer, count: usize, awaited: &Awaited) -> Result<(), Error> {
        let mut file = with_image(&self.folder()?.revision(former.revision())?, former);
        // Compose passes on only the volumes that the failed container has had.
        let volumes = if count == 1 { former.anonymous_volumes() } else { Vec::new() };
        // A container that it has joined may have been replaced since.
        let surveyed = self.deployment.cluster.hosts[self.index].containers();
        for old in surveyed.iter().filter(|other| former.joined().any(|id| id == other.id)) {
            if let [new] = &self.host.containers(&self.deployment.project.name, Some(old.service()))?[..] {
                file = file.map(|file| file.replace(&old.id, &new.id));
            }
        }
        let file = file.and_then(|file| with_volumes(&file, &volumes)).ok_or_else(|| {
            self.host
                .error(&format!("go back to the former {}", self.name), "the host does not have its settings")
        })?;
        let _pause = Pause::begin(self.name, OnSignal::Warn);
        self.say(format!("going back to the former {}", self.name));
        self.take_edits_back();
        self.deployment.ensure_cluster_service(self.plan, Some(awaited))?;
        let mut command = self.deployment.source.for_rendered(&self.deployment.project.name)?;
        command.envs(self.deployment.former.and_then(|it| it.variables_of(self.name)).into_iter().flatten());
        self.run_up(command, &file, &["--detach", "--force-recreate"], count)
    }

    /// Gives the former containers their files back, since an edit may be what has failed. One that other services see stays.
    fn take_edits_back(&self) {
        let surveyed = &self.deployment.cluster.hosts[self.index];
        let is_own = |id: &String| surveyed.containers_of(self.name).any(|container| container.id == *id);
        for folder in &self.plan.hosts[&self.index].folders {
            let Some(edit) = folder.edit.as_ref().filter(|edit| edit.containers.iter().all(is_own)) else {
                continue;
            };
            let written = self
                .folder()
                .and_then(|own| edits::write(&self.host.files(own.path), folder, &edit.reversed()));
            if let Err(error) = written {
                self.clients.reporter.warn(error.to_string());
            }
        }
    }

    /// Runs `compose up` for `scale` containers.
    pub(super) fn compose(&self, file: &str, options: &[&str], scale: usize) -> Result<(), Error> {
        self.run_up(self.deployment.source.for_rendered(&self.deployment.project.name)?, file, options, scale)
    }

    fn run_up(&self, mut command: Command, file: &str, options: &[&str], scale: usize) -> Result<(), Error> {
        let Self { clients, host, name, .. } = self;
        host.lend_docker(&mut command)?.args(["--progress=quiet", "up", "--no-build", "--pull=never"]);
        command.args(Clients::stop_option(clients.stop_timeout)).args(options);
        command.arg(format!("--scale={name}={scale}"));
        let output = capture_both(&mut command, &mut |input| input.write_all(file.as_bytes()));
        let output = output.map_err(|cause| host.error(&format!("start {name}"), &cause))?;
        for line in output.iter().flat_map(|text| text.lines()).filter(|line| !line.trim().is_empty()) {
            // Compose looks for the host's copy of a secret on this machine.
            if line.contains("secret file ") && line.contains(" does not exist") {
                continue;
            }
            // Compose gets no answer to this question, and so keeps the volume.
            let line = line.replace("Recreate (data will be lost)?", "It stays as it is.");
            clients.reporter.warn(format!("{}: {}", host.name, source::message(&line)));
        }
        Ok(())
    }

    fn await_start(
        &self,
        container: &ComposeContainer,
        criteria: &ReadinessCriteria,
    ) -> Result<Answer, Error> {
        let Self { deployment, clients, plan, .. } = self;
        let mut wait = Wait::new(criteria.clone());
        let start = Instant::now();
        let correct = |awaited: &Awaited| match plan.has_changes() {
            true => deployment.ensure_cluster_service(plan, Some(awaited)),
            false => Ok(()),
        };
        let progress = clients.follow(&self.host, &container.id, &mut wait, start, correct)?;
        deployment.waits.lock().insert(container.id.clone(), (wait, start));
        let is_kept =
            self.plan.hosts[&self.index].kept.iter().any(|kept| kept.id == container.id && !kept.runs());
        if progress == Progress::Completed && !is_kept && criteria.goal == Goal::Serving {
            self.say(format!("{} has done its work", container.name()));
        }
        Ok(Answer::Progress(progress))
    }

    fn admit(&self, container: &ComposeContainer) -> Result<(), Error> {
        self.clients.await_known(&self.host, container, true)?;
        let _turn = self.deployment.retargeting.lock();
        self.deployment.retarget(container)?;
        self.say(format!("{} serves", container.name()));
        Ok(())
    }

    fn release(&self) {
        let Some(hold) = self.take_hold() else { return };
        let mut retried = self.deployment.retried.lock();
        *retried = (*retried).max(Some(Instant::now() + retry_time(hold.age())));
        drop(retried);
        hold.release(self.clients);
    }

    fn keep_hold(&self, hold: Option<Hold>, host: usize) {
        self.deployment.holds.lock().extend(hold.map(|hold| ((self.name.to_owned(), Some(host)), hold)));
    }

    fn take_hold(&self) -> Option<Hold> {
        let mut holds = self.deployment.holds.lock();
        [Some(self.index), None].into_iter().find_map(|host| holds.remove(&(self.name.to_owned(), host)))
    }

    fn folder(&self) -> Result<Folder<'_>, Error> {
        Ok(Folder { host: &self.host, path: &self.deployment.survey(self.index)?.folder })
    }

    fn say(&self, text: String) {
        self.clients.reporter.say(&self.host.name, text);
    }
}
