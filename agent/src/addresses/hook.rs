//! Makes the calls of the user's hook that an election asks for, and keeps their answers.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use overlay_core::addresses::{HookVerb, TestResult};
use overlayd_kernel::address_hook::{self, HookFailure};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tracing::{debug, warn};

/// The calls for one floating address.
#[derive(Clone)]
pub(super) struct HookCalls {
    program: Option<PathBuf>,
    ips: BTreeSet<IpAddr>,
    answers: Arc<Mutex<Vec<(HookVerb, TestResult)>>>,
    news: Arc<Notify>,
}

impl HookCalls {
    /// Prepares calls of `program` for these IP addresses. `news` is notified of each answer.
    pub(super) fn new(program: Option<PathBuf>, ips: BTreeSet<IpAddr>, news: Arc<Notify>) -> Self {
        Self { program, ips, answers: Arc::default(), news }
    }

    /// Runs the hook for each IP address, as long as it says yes.
    pub(super) fn start(&self, verb: HookVerb) {
        let this = self.clone();
        spawn_blocking(move || {
            let answer = this.run(verb);
            this.answers.lock().push((verb, answer));
            this.news.notify_one();
        });
    }

    /// The answers since the last call.
    pub(super) fn take_answers(&self) -> Vec<(HookVerb, TestResult)> {
        std::mem::take(&mut self.answers.lock())
    }

    fn run(&self, verb: HookVerb) -> TestResult {
        let Some(program) = &self.program else { return TestResult::No };
        let Err(HookFailure { answer, message }) =
            self.ips.iter().try_for_each(|ip| address_hook::run(program, verb, *ip))
        else {
            return TestResult::Yes;
        };
        match (verb, answer) {
            (HookVerb::Claim, _) => warn!(error = message, "cannot move a floating IP to this host"),
            (HookVerb::Check, TestResult::No) => {
                debug!(said = message, "a floating IP may lead to another host");
            }
            (HookVerb::Check, _) => warn!(error = message, "cannot tell where a floating IP leads"),
        }
        answer
    }
}
