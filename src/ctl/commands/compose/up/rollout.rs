//! Runs the operations that a [`Rollout`] asks for, each in a thread, and tells it their ends. It decides nothing.

use std::collections::BTreeSet;
use std::panic::{self, AssertUnwindSafe};
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use overlay_api::text::list;
use overlay_deploy::compose::{
    Answer, ComposeContainer, ContainerAction, Event, FailureState, HOOK_LABEL, Operation, Progress,
    ProjectPlan, Rollout, marks_of_removal,
};

use super::containers::ServiceOnHost;
use super::deployment::Deployment;
use crate::commands::compose::clients::Clients;
use crate::error::{Error, failure};

const SLOW_HINT: &str = "it goes on running, because it may be writing data, and gets no clients until it serves. \
                         `overlayctl compose up` waits for it again, and for longer with --wait-timeout. If it will never \
                         serve, deploy a corrected file or run `overlayctl compose rollback`";

const LATE_HINT: &str = "if the program only needs more time, raise --wait-timeout; if it is not meant to listen there, \
                         let `ports` and `expose` name only the ports on which it does";

const RETRY_HINT: &str = "correct the file, and run this again";

const ROLLBACK_HINT: &str = "`overlayctl compose rollback` goes back to the last release that has succeeded, and \
                             `overlayctl compose up` goes on, as with a corrected file";

/// The end of a rollout that leaves nothing for the user to repair.
pub(super) enum Ending {
    Deployed,
    /// It has failed with these errors, and the caller must deploy the last release again.
    NeedsRollback(Vec<Error>),
}

/// A failure during a rollout.
enum Fault {
    Operation(Error),
    /// A container does not serve. The hint depends on what becomes of its service on that host.
    Container {
        service: usize,
        host: usize,
        cause: String,
        is_late: bool,
    },
}

impl Deployment<'_> {
    /// Carries out a plan. The containers of the `orphans` go last, unless another service needs their ports.
    pub(crate) fn run(&self, plan: &ProjectPlan<'_>, orphans: &BTreeSet<String>) -> Result<(), Error> {
        self.run_release(plan, orphans, false).map(drop)
    }

    /// As [`Self::run`], for a caller that `can_go_back` to the last release.
    pub(super) fn run_release(
        &self,
        plan: &ProjectPlan<'_>,
        orphans: &BTreeSet<String>,
        can_go_back: bool,
    ) -> Result<Ending, Error> {
        let mut rollout = Rollout::new(self.project, self.cluster, plan, orphans, self.timeout);
        let mut faults = Vec::new();
        thread::scope(|scope| {
            let (sender, ends) = mpsc::channel();
            let mut operations = rollout.start();
            let mut open = 0;
            loop {
                open += operations.len();
                for operation in operations {
                    let sender = sender.clone();
                    scope.spawn(move || {
                        sender
                            .send(panic::catch_unwind(AssertUnwindSafe(|| self.attempt(plan, operation))))
                            .ok();
                    });
                }
                let Some(end) = (open > 0).then(|| ends.recv().ok()).flatten() else { break };
                let (event, fault) = end.unwrap_or_else(|panic| panic::resume_unwind(panic));
                open -= 1;
                faults.extend(fault);
                operations = rollout.step(event);
            }
        });
        self.holds.lock().clear();
        // The containers have changed, whatever happens here.
        if let Err(error) = self.lock.record(|record| rollout.record_wanted(record)) {
            self.clients.reporter.warn(format!(
                "{error}; until the next `overlayctl compose up`, `doctor` may expect other containers"
            ));
        }
        let settled = self.settle_restrictions(plan);
        if rollout.has_succeeded() {
            let marks = marks_of_removal(&self.project.name, &self.cluster.hosts, |it| orphans.contains(it));
            return self.mark(marks).and(settled).map(|()| Ending::Deployed);
        }
        if can_go_back && rollout.needs_rollback() {
            let hint = |_, _, is_late| if is_late { LATE_HINT } else { RETRY_HINT }.to_owned();
            return Ok(Ending::NeedsRollback(errors(faults, hint)));
        }
        if plan.policies.takes_away() {
            self.clients
                .reporter
                .warn("the policies and rules that the file no longer has stay until a run succeeds");
        }
        let mut errors = errors(faults, |service, host, is_late| {
            let is_update = plan.services[service].hosts.values().any(|it| it.reason.is_some());
            let is_half_way = rollout.releases()[0].iter().any(|(other, _)| *other == service);
            hint(rollout.failure_state(service, host), is_late, is_update, is_half_way)
        });
        errors.extend(settled.err().into_iter().chain(self.half_way(&rollout, plan)));
        Err(Error::Several(errors))
    }

    /// The error that says where each release serves, if the rollout has left two, or that it has left less than it found.
    fn half_way(&self, rollout: &Rollout<'_>, plan: &ProjectPlan<'_>) -> Option<Error> {
        let place = |(service, hosts): &(usize, Vec<usize>)| {
            let hosts = Vec::from_iter(hosts.iter().map(|host| self.cluster.hosts[*host].name()));
            format!("\n  {} on {}", plan.services[*service].service.name, list(&hosts, 10))
        };
        let [new, former] = rollout.releases().map(|services| String::from_iter(services.iter().map(place)));
        let cause = format!(
            "the deployment has stopped half way, so two releases serve\nThe new one:{new}\nThe one before it:{former}"
        );
        if new.is_empty() {
            let cause =
                "the deployment has stopped half way, and containers of the release before it are gone";
            return rollout.has_removed_any().then(|| failure(cause, ROLLBACK_HINT));
        }
        Some(failure(cause, ROLLBACK_HINT))
    }

    fn attempt(&self, plan: &ProjectPlan<'_>, operation: Operation) -> (Event, Vec<Fault>) {
        let mut faults = Vec::new();
        let answer = self.perform(plan, &operation).unwrap_or_else(|error| {
            faults.push(Fault::Operation(error));
            Answer::Unknown
        });
        match (&operation, &answer) {
            (
                Operation::Containers { service, host, action: ContainerAction::Await(container, _) },
                Answer::Progress(progress),
            ) => faults.extend(self.fault_of_container(*service, *host, container, progress)),
            (_, Answer::Relapsed(all)) => faults.extend(all.iter().filter_map(|(it, progress)| {
                self.fault_of_container(it.service, it.host, &it.container, progress)
            })),
            _ => {}
        }
        (Event { operation, answer }, faults)
    }

    fn perform(&self, plan: &ProjectPlan<'_>, operation: &Operation) -> Result<Answer, Error> {
        // The open requests of an application may still wait for the database that was replaced before it.
        if let Operation::Containers { action, .. } = operation
            && matches!(action, ContainerAction::Hold(_) | ContainerAction::Drain(_))
        {
            let retried = self.retried.lock().unwrap_or_else(Instant::now);
            thread::sleep(retried.saturating_duration_since(Instant::now()));
        }
        if operation.needs_lock() {
            self.lock.check()?;
        }
        match operation {
            Operation::Cluster(action) => self.in_cluster(plan, *action).map(|()| Answer::Done),
            Operation::Host(host, action) => self.on_host(plan, *host, action).map(|()| Answer::Done),
            Operation::Service(service, action) => self.for_service(&plan.services[*service], action),
            Operation::Containers { service, host, action } => {
                ServiceOnHost::new(self, &plan.services[*service], *host)?.perform(action)
            }
            Operation::Watch(_, watched) => self.watch(watched),
        }
    }

    /// Reads the last lines of a container that does not serve, while it is still there.
    fn fault_of_container(
        &self,
        service: usize,
        host: usize,
        container: &ComposeContainer,
        progress: &Progress,
    ) -> Option<Fault> {
        let (why, is_late) = match progress {
            Progress::Failed(why) => (why, false),
            Progress::TimedOut(why) => (why, true),
            _ => return None,
        };
        let cause = Clients::cause_of_failure(&*self.logins.host(host).ok()?, container, why);
        if is_late && !container.label(HOOK_LABEL).is_empty() {
            let hint = format!(
                "it goes on running, because it may be writing data, and `overlayctl compose up` waits for it again. If it hangs, \
                 run `docker stop {}` on {}",
                container.name(),
                self.cluster.hosts[host].name()
            );
            return Some(Fault::Operation(failure(cause, hint)));
        }
        Some(Fault::Container { service, host, cause, is_late })
    }
}

/// The errors for the user. One cause, such as a lost lock, fails many operations.
fn errors(faults: Vec<Fault>, hint: impl Fn(usize, usize, bool) -> String) -> Vec<Error> {
    let mut told = BTreeSet::new();
    let errors = faults.into_iter().map(|fault| match fault {
        Fault::Operation(error) => error,
        Fault::Container { service, host, cause, is_late } => failure(cause, hint(service, host, is_late)),
    });
    let mut errors = Vec::from_iter(errors.filter(|error| told.insert(error.to_string())));
    if errors.is_empty() {
        errors.push(failure("a container has gone while it was deployed", "run the command again"));
    }
    errors
}

fn hint(failure_state: Option<FailureState>, is_late: bool, is_update: bool, is_half_way: bool) -> String {
    let state = match failure_state {
        Some(FailureState::Slow) if is_late => return SLOW_HINT.to_owned(),
        Some(FailureState::Slow) => {
            "nothing was taken back, because another new container may be writing data"
        }
        Some(FailureState::OldServes) if is_half_way => "it was removed",
        Some(FailureState::OldServes) => "the containers before it go on serving",
        Some(FailureState::Restored) => "the container before it runs again",
        Some(FailureState::Written) => {
            "the container before it was not started, because the new image has written to its data. If the former image can \
             read that, run `overlayctl compose rollback`; otherwise deploy a corrected release"
        }
        _ if is_update => {
            "it was left as it is; correct the file and run this again, or run `overlayctl compose rollback`"
        }
        Some(FailureState::Down | FailureState::Unknown) | None => {
            "it was left as it is; correct the file, and run this again"
        }
    };
    if is_late { format!("{state}; {LATE_HINT}") } else { state.to_owned() }
}
