//! Runs the operations that a [`Rollout`] asks for, each in a thread, and tells it their ends. It decides nothing.

use std::collections::BTreeSet;
use std::panic::{self, AssertUnwindSafe};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use overlay_deploy::compose::{
    Answer, ContainerAction, Event, FailureState, HOOK_LABEL, Operation, Progress, ProjectPlan, Rollout,
};

use super::containers::ServiceOnHost;
use super::deployment::Deployment;
use crate::commands::compose::clients::Clients;
use crate::error::{Error, failure};

const SLOW_HINT: &str = "it goes on running, because it may be writing data, and gets no clients until it serves. \
                         `overlayctl compose up` waits for it again, and for longer with --wait-timeout. If it will never \
                         serve, deploy a corrected file or run `overlayctl compose rollback`";

const LATE_HINT: &str = "if the program only needs more time, raise --wait-timeout, or give it a health check with a start_period";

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
        if rollout.has_succeeded() {
            return Ok(());
        }
        if plan.policies.takes_away() {
            self.clients
                .reporter
                .warn("the policies and rules that the file no longer has stay until a run succeeds");
        }
        Err(Error::Several(errors(&rollout, faults)))
    }

    fn attempt(&self, plan: &ProjectPlan<'_>, operation: Operation) -> (Event, Option<Fault>) {
        let (answer, fault) = match self.perform(plan, &operation) {
            Ok(answer) => {
                let fault = self.fault_of_container(&operation, &answer);
                (answer, fault)
            }
            Err(error) => (Answer::Unknown, Some(Fault::Operation(error))),
        };
        (Event { operation, answer }, fault)
    }

    fn perform(&self, plan: &ProjectPlan<'_>, operation: &Operation) -> Result<Answer, Error> {
        // The open requests of an application may still wait for the database that was replaced before it.
        if matches!(
            operation,
            Operation::Containers { action: ContainerAction::Hold(_) | ContainerAction::Drain(_), .. }
        ) {
            let retried = *self.retried.lock();
            thread::sleep(
                retried.map_or(Duration::ZERO, |time| time.saturating_duration_since(Instant::now())),
            );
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
        }
    }

    /// Reads the last lines of a container that does not serve, while it is still there.
    fn fault_of_container(&self, operation: &Operation, answer: &Answer) -> Option<Fault> {
        let Operation::Containers { service, host, action: ContainerAction::Await(container, _) } = operation
        else {
            return None;
        };
        let (why, is_late) = match answer {
            Answer::Progress(Progress::Failed(why)) => (why, false),
            Answer::Progress(Progress::TimedOut(why)) => (why, true),
            _ => return None,
        };
        let cause = Clients::cause_of_failure(&*self.logins.host(*host).ok()?, container, why);
        if is_late && !container.label(HOOK_LABEL).is_empty() {
            let hint = format!(
                "it goes on running, because it may be writing data, and `overlayctl compose up` waits for it again. If it hangs, \
                 run `docker stop {}` on {}",
                container.name(),
                self.cluster.hosts[*host].name()
            );
            return Some(Fault::Operation(failure(cause, hint)));
        }
        Some(Fault::Container { service: *service, host: *host, cause, is_late })
    }
}

/// The errors for the user. One cause, such as a lost lock, fails many operations.
fn errors(rollout: &Rollout<'_>, faults: Vec<Fault>) -> Vec<Error> {
    let mut told = BTreeSet::new();
    let errors = faults.into_iter().map(|fault| match fault {
        Fault::Operation(error) => error,
        Fault::Container { service, host, cause, is_late } => {
            failure(cause, hint(rollout.failure_state(service, host), is_late))
        }
    });
    let mut errors = Vec::from_iter(errors.filter(|error| told.insert(error.to_string())));
    if errors.is_empty() {
        errors.push(failure("a container has gone while it was deployed", "run the command again"));
    }
    errors
}

fn hint(failure_state: Option<FailureState>, is_late: bool) -> String {
    let state = match failure_state {
        Some(FailureState::Slow) if is_late => return SLOW_HINT.to_owned(),
        Some(FailureState::Slow) => {
            "nothing was taken back, because another new container may be writing data"
        }
        Some(FailureState::OldServes) => "the containers before it go on serving",
        Some(FailureState::Restored) => "the container before it runs again",
        Some(FailureState::Down | FailureState::Unknown) | None => {
            "it was left as it is; correct the file, and run this again"
        }
    };
    if is_late { format!("{state}; {LATE_HINT}") } else { state.to_owned() }
}
