//! Reads every second what has become of attempts to open connections, and gives it to the core's [`Ledger`] and [`Detector`].

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use overlay_api::model::{EndpointId, NetworkId, Protocol};
use overlay_core::cluster::facts::Trouble;
use overlay_core::cluster::intent::Intent;
use overlay_core::datapath::attempts::{
    AdmissionLog, Admissions, AttemptOutcome, Detector, DetectorInput, FailingTarget, HeldServers, Ledger,
    Subject, Target, Verdicts,
};
use overlay_core::datapath::traffic::Traffic;
use overlay_core::diagnosis::events::Roster;
use overlayd_kernel::bpf::Observer;
use overlayd_kernel::process::alarm::Alarm;
use overlayd_kernel::{clock, netns, ports};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tracing::{debug, info, warn};

use crate::node::attachments::Endpoints;
use crate::node::state::AgentState;

const INTERVAL: Duration = Duration::from_secs(1);
/// The minimum age of an attempt that is read, because the programs' clock is coarse.
const CLOCK_SLACK: Duration = Duration::from_millis(20);
/// The number of attempts that can be read in less time than another thread needs to wake.
const FEW_ATTEMPTS: usize = 16;

/// The outcomes of this node's connection attempts.
pub struct Connections {
    observer: Arc<Observer>,
    ledger_state: Mutex<LedgerState>,
    /// The targets whose handshakes keep failing.
    failing: watch::Sender<BTreeSet<(Subject, Target)>>,
}

/// The ledger, and the state of its latest reading.
#[derive(Default)]
struct LedgerState {
    ledger: Ledger,
    detector: Detector,
    held: HeldServers,
    admissions: AdmissionLog,
    intent: Arc<Intent>,
    attachments: Arc<Endpoints>,
}

impl Connections {
    /// Creates an empty record. Nothing is counted before [`Connections::follow`].
    pub fn new(observer: Arc<Observer>) -> Arc<Self> {
        Arc::new(Self { observer, ledger_state: Mutex::default(), failing: watch::Sender::default() })
    }

    /// The observer of the data path.
    pub const fn observer(&self) -> &Arc<Observer> {
        &self.observer
    }

    /// Reads this node's traffic counters. This blocks.
    ///
    /// # Errors
    /// The data path's maps cannot be read.
    pub fn traffic(&self) -> Result<Traffic> {
        let mut traffic = self.observer.traffic()?;
        let LedgerState { ledger, intent, attachments, .. } = &*self.ledger_state.lock();
        ledger.add_figures(&mut traffic, intent, attachments);
        Ok(traffic)
    }

    /// Whether the clients of published services get in at this node. The counters may be some seconds old.
    pub(crate) fn admissions(&self) -> Admissions {
        let LedgerState { admissions, intent, .. } = &*self.ledger_state.lock();
        admissions.admissions(intent, clock::since_boot())
    }

    /// Returns the targets whose handshakes keep failing.
    pub(crate) fn failing_targets(&self) -> Vec<FailingTarget> {
        let ledger_state = self.ledger_state.lock();
        let mut failing_targets = ledger_state.ledger.failing_targets();
        ledger_state.detector.complete(&mut failing_targets);
        failing_targets
    }

    /// The clients of published ports that get no answer, each with the network that has its address.
    pub(crate) fn outsiders(&self) -> Vec<(NetworkId, IpAddr)> {
        self.ledger_state.lock().ledger.outsiders.unanswered(clock::since_boot())
    }

    /// The endpoints whose packets keep being dropped, with the reasons.
    pub(crate) fn lasting_drops(&self) -> Vec<(EndpointId, &'static str)> {
        self.ledger_state.lock().ledger.streaks.lasting()
    }

    /// Forgets the drops of an endpoint that was repaired.
    pub(crate) fn forget_drops(&self, endpoint: EndpointId) {
        self.ledger_state.lock().ledger.streaks.forget(endpoint);
    }

    /// Returns a receiver that is notified when a target begins or ceases to fail.
    pub(crate) fn watch_failing_targets(&self) -> watch::Receiver<BTreeSet<(Subject, Target)>> {
        self.failing.subscribe()
    }

    /// Forgets the failures of a target that has recovered.
    pub(crate) fn forget(&self, FailingTarget { subject, target, .. }: &FailingTarget) {
        let mut ledger_state = self.ledger_state.lock();
        ledger_state.ledger.forget(*subject, *target);
        ledger_state.detector.forget(*subject, *target);
    }

    /// Keeps reading attempts, and tells the event loop which backends fail their clients. Returns when the event loop ends.
    pub async fn follow(
        self: Arc<Self>,
        states: watch::Receiver<Arc<AgentState>>,
        requests: mpsc::Sender<impl From<Verdicts>>,
    ) {
        let mut announced = Verdicts::default();
        let mut alarm = Alarm::default();
        let mut was_quiet = false;
        let mut read_until = clock::since_boot();
        while !requests.is_closed() {
            alarm.next_multiple(INTERVAL).await;
            let this = Arc::clone(&self);
            let state = Arc::clone(&states.borrow());
            let until = clock::since_boot().saturating_sub(CLOCK_SLACK).max(read_until);
            let ended = std::mem::replace(&mut read_until, until)..until;
            let of_reading = Arc::clone(&state);
            let read = move || this.read(&of_reading, ended);
            // To wake another thread costs more than to read nothing.
            let count =
                if was_quiet { read() } else { spawn_blocking(read).await.map_err(Into::into).flatten() };
            let count = count.inspect_err(|error| debug!("cannot read the attempts to connect: {error:#}"));
            was_quiet = count.is_ok_and(|attempts| attempts <= FEW_ATTEMPTS);
            self.look_for_listeners(&state, until).await;
            let verdicts = self.judge(&state, until);
            let failing = self.failing_targets().into_iter().map(|it| (it.subject, it.target)).collect();
            self.failing.send_if_modified(|before| std::mem::replace(before, failing) != *before);
            if verdicts != announced {
                log_ejections(&announced, &verdicts, &state.attachments);
                announced.clone_from(&verdicts);
                drop(requests.send(verdicts.into()).await);
            }
        }
    }

    fn judge(&self, state: &AgentState, now: Duration) -> Verdicts {
        let Some(member) = &state.member else { return Verdicts::default() };
        let snapshot = member.snapshot();
        let LedgerState { ledger, detector, intent, .. } = &mut *self.ledger_state.lock();
        for (subject, target) in detector.take_recovered() {
            ledger.forget(subject, target);
        }
        let input =
            DetectorInput { me: member.node, intent, view: &snapshot.view, attachments: &state.attachments };
        detector.judge(input, &ledger.failing_targets(), now)
    }

    /// Reads the attempts that have `ended` in this time, and returns their number.
    fn read(&self, state: &AgentState, ended: std::ops::Range<Duration>) -> Result<usize> {
        let intent = state.member.as_ref().map(|member| member.intent()).unwrap_or_default();
        let has_clients = !state.attachments.is_empty() || !intent.services.is_empty();
        let mut reading =
            has_clients.then(|| self.observer.attempts(ended.clone())).transpose()?.unwrap_or_default();
        let count = reading.attempts.len();
        let has_failures =
            reading.attempts.iter().any(|attempt| attempt.outcome == AttemptOutcome::Unanswered);
        let mut denied = Vec::new();
        if let Some(member) = state.member.as_ref().filter(|_| has_failures && !intent.policies.is_empty()) {
            let snapshot = member.snapshot();
            let roster = Roster::new(member.node, &intent, &snapshot.view, &state.attachments);
            denied.extend(reading.attempts.extract_if(.., |attempt| roster.is_denied(attempt)));
        }
        let is_due = self.ledger_state.lock().admissions.is_due(&intent, ended.end);
        let traffic = is_due.then(|| self.observer.traffic()).and_then(Result::ok);
        let mut ledger_state = self.ledger_state.lock();
        ledger_state.admissions.read_attempts(&reading.attempts, &denied, &intent, ended.end);
        if let Some(traffic) = traffic {
            ledger_state.admissions.read_counters(&traffic, &intent, ended.end);
        }
        if let Some(member) = &state.member {
            ledger_state.held.follow(&member.snapshot().view, ended.end);
            reading.attempts.retain(|attempt| !ledger_state.held.explain(attempt, &intent));
        }
        let samples = ledger_state.ledger.record(&reading, &intent, &state.attachments, ended.end);
        ledger_state.detector.record(&samples, &state.attachments, ended.end);
        ledger_state.intent = intent;
        ledger_state.attachments = Arc::clone(&state.attachments);
        Ok(count)
    }

    async fn look_for_listeners(&self, state: &AgentState, now: Duration) {
        let unexamined = {
            let LedgerState { ledger, detector, .. } = &*self.ledger_state.lock();
            &ledger.unexamined() | &detector.unexamined(&ledger.failing_targets(), now)
        };
        for (id, attachment) in unexamined.iter().filter_map(|id| state.attachments.get_key_value(id)) {
            let Ok(listeners) = netns::run_in(&attachment.netns, || Ok(ports::listeners()?)).await else {
                continue;
            };
            let tcp = listeners.iter().filter(|it| it.protocol == Protocol::Tcp).map(|it| it.port).collect();
            let reachable = listeners.iter().filter(|it| !it.address.is_loopback());
            let mut ledger_state = self.ledger_state.lock();
            ledger_state.ledger.set_listeners(*id, &tcp);
            ledger_state.detector.set_listeners(
                *id,
                reachable.map(|it| (it.protocol, it.port)).collect(),
                now,
            );
        }
    }
}

fn log_ejections(before: &Verdicts, now: &Verdicts, attachments: &Endpoints) {
    let [before, now] = [before, now].map(|verdicts| {
        let ejected = verdicts.troubles.iter().filter(|(_, trouble)| **trouble == Trouble::Ejected);
        BTreeSet::from_iter(ejected.map(|(place, _)| *place))
    });
    for place @ (id, port) in before.symmetric_difference(&now) {
        let Some(attachment) = attachments.get(id) else { continue };
        let backend = &attachment.endpoint.name;
        if now.contains(place) {
            warn!(%backend, port, "ejecting a backend that leaves clients unanswered");
        } else {
            info!(%backend, port, "an ejected backend gets clients again");
        }
    }
}
