//! Examines this node, one examination at a time, and hands the results to the event loop.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use overlay_api::model::{EndpointId, Name};
use overlay_core::cluster::facts::{Report, Symptom};
use overlay_core::config::Config;
use overlay_core::diagnosis::doctor::{
    Depth, FindingKind, Flaps, History, Saturation, drop_symptoms, multicast_symptoms, reuse_symptoms,
};
use overlayd_cluster::peers::wire::{ExamineRequest, Examined};
use overlayd_cluster::store::Store;
use overlayd_kernel::bpf::EchoClient;
use overlayd_kernel::process::tasks;
use overlayd_kernel::{clock, repairs};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::host::Host;
use super::stalls::{Watches, scene};
use super::surroundings::SurroundingsObserver;
use super::{agent, endpoints, harm, paths, unsent, vrrp};
use crate::datapath::connections::Connections;
use crate::datapath::events::Events;
use crate::datapath::reconciler::Audit;
use crate::eventloop::Request;
use crate::node::state::{AgentState, Examinations};

/// The time between two routine examinations.
const INTERVAL: Duration = Duration::from_secs(15);
/// The time between two examinations while something is wrong or suspect.
const SUSPECT_INTERVAL: Duration = Duration::from_secs(4);
/// The shortest time between two routine examinations.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The time without an answer after which the event loop counts as hung.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many requests may wait. All of them get the result of one examination.
const MAX_WAITING: usize = 64;

/// Has this node examine itself thoroughly. Returns nothing if the agent stops.
pub type Examine = Arc<dyn Fn(ExamineRequest) -> BoxFuture<'static, Option<Examined>> + Send + Sync>;

type Question = (ExamineRequest, oneshot::Sender<Examined>);

/// The requests for thorough examinations.
pub struct Inbox(mpsc::Receiver<Question>);

/// Returns a way to ask for thorough examinations, and the requests, which wait until an [`Examiner`] runs.
pub fn channel() -> (Examine, Inbox) {
    let (questions, inbox) = mpsc::channel(MAX_WAITING);
    let examine: Examine = Arc::new(move |request| {
        let questions = questions.clone();
        Box::pin(async move {
            let (reply, answer) = oneshot::channel();
            questions.send((request, reply)).await.ok()?;
            answer.await.ok()
        })
    });
    (examine, Inbox(inbox))
}

/// Examines this node.
pub struct Examiner {
    state: watch::Receiver<Arc<AgentState>>,
    requests: mpsc::Sender<Request>,
    config: Config,
    store: Store,
    connections: Arc<Connections>,
    events: Arc<Events>,
    host: Host,
    surroundings_observer: SurroundingsObserver,
    watches: Watches,
    paths: paths::Prober,
    flaps: Arc<Mutex<Flaps>>,
    saturation: Saturation,
    history: History,
    /// The result of [`known`] at the last examination.
    known: (usize, usize, bool),
}

impl Examiner {
    /// Creates the examiner. `mark` is the mark of the data path's own packets.
    pub fn new(
        config: &Config,
        store: Store,
        state: watch::Receiver<Arc<AgentState>>,
        requests: mpsc::Sender<Request>,
        (connections, events): (Arc<Connections>, Arc<Events>),
        echo: EchoClient,
        mark: u32,
    ) -> Self {
        let host = Host::new(config, Arc::clone(connections.observer()));
        let paths = paths::Prober::new(echo, mark, config.data_port);
        Self {
            state,
            requests,
            config: config.clone(),
            store,
            connections,
            events,
            host,
            surroundings_observer: SurroundingsObserver::default(),
            watches: Watches::default(),
            paths,
            flaps: Arc::default(),
            saturation: Saturation::default(),
            history: History::default(),
            known: (0, 0, false),
        }
    }

    /// Runs until nobody can ask any more.
    pub async fn run(mut self, Inbox(mut inbox): Inbox) {
        tasks::spawn_finite("outages", record_outages(self.state.clone(), Arc::clone(&self.flaps)));
        let mut questions = Vec::new();
        loop {
            tokio::select! {
                count = inbox.recv_many(&mut questions, MAX_WAITING) => if count == 0 { return },
                () = self.routine() => continue,
            }
            let repair = questions.iter().any(|(request, _)| request.repair);
            let repaired = if repair { self.repair().await } else { Vec::new() };
            self.examine(Depth::Thorough).await;
            for (_, reply) in questions.drain(..) {
                let (report, admissions) =
                    (self.history.latest().clone(), Some(self.connections.admissions()));
                drop(reply.send(Examined { report, repaired: repaired.clone(), admissions }));
            }
        }
    }

    /// Examines when that is due, or when the agent has itself noticed a change.
    async fn routine(&mut self) {
        let has_repaired = !repairs::since(clock::since_boot().saturating_sub(INTERVAL)).is_empty();
        let is_uneasy = self.history.is_uneasy() || self.paths.has_suspects() || has_repaired;
        let mut harm = self.connections.watch_failing_targets();
        let due = Instant::now() + if is_uneasy { SUSPECT_INTERVAL } else { INTERVAL };
        sleep(MIN_INTERVAL).await;
        tokio::select! {
            () = sleep_until(due) => {}
            Ok(()) = harm.changed() => {}
            Ok(_) = self.state.wait_for(|state| known(state) != self.known) => {}
        }
        self.examine(Depth::Routine).await;
    }

    async fn examine(&mut self, depth: Depth) {
        let state = self.state();
        self.read_policers(&state, &[]);
        let before = self.history.latest();
        self.known = known(&state);
        let has_differed = before.symptoms.iter().any(|symptom| FindingKind::KernelDiffers.is(&symptom.kind));
        let audit = async {
            let is_due = depth == Depth::Thorough || has_differed;
            if is_due { ask_for_audit(&self.requests, Audit::Compare).await } else { Some(Vec::new()) }
        };
        // With a reading at each end, one examination can show that the host keeps stalling.
        self.host.count();
        let failing_targets = self.connections.failing_targets();
        let (audited, harm, unsent, stalls, surroundings, mut host, endpoints, mut paths) = tokio::join!(
            audit,
            harm::observe(&self.connections, &self.events, &state, depth),
            unsent::observe(&self.events, &state, before, depth),
            self.watches.observe(&state, before, depth),
            self.surroundings_observer.observe(
                &state,
                before,
                &failing_targets,
                self.connections.outsiders(),
                depth
            ),
            self.host.observe(&state, before, depth),
            endpoints::observe(&self.config, &state, before, depth),
            self.paths.probe(&self.state, before, depth),
        );
        host.hangs = audited.is_none();
        host.damaged_tables = audited.unwrap_or_default();
        host.harm = [harm, unsent, stalls].concat();
        host.of_endpoints.extend(self.read_policers(&state, &host.harm));
        self.flaps.lock().apply(&mut paths, clock::since_boot());
        host.of_counters = self.host.count();
        host.surroundings = surroundings;
        let now = clock::unix_seconds();
        if let Some((intent, me)) = state.member.as_ref().map(|member| (member.intent(), member.node)) {
            host.of_endpoints.extend(endpoints.iter().filter_map(|(attachment, observed)| {
                observed.symptom(&intent, me, &attachment.endpoint, now)
            }));
            let drops = self.connections.lasting_drops();
            let dropped = drop_symptoms(&intent, &state.attachments, &drops, &host.of_endpoints);
            host.of_endpoints.extend(dropped);
            host.of_endpoints.extend(multicast_symptoms(
                &intent,
                &state.attachments,
                &drops,
                &state.local.in_too_many_groups,
            ));
            host.of_endpoints.extend(vrrp::observe(&state).await);
            host.of_endpoints.extend(reuse_symptoms(&state.quarantine.lock(), &intent, &state.attachments));
        }
        let symptoms = host.symptoms(&agent::observe(&state, &self.store));
        self.history.record(Report { symptoms, paths }, depth, now);
        let examined =
            Examinations { history: self.history.clone(), host, paths: self.paths.measured().clone() };
        // A loop that hangs must not keep the answer from those who ask.
        drop(self.requests.try_send(Request::Examined(Arc::new(examined))));
    }

    /// Records which containers are at their bandwidth limits. Returns the symptoms of the limits that explain harm.
    fn read_policers(&mut self, state: &AgentState, harm: &[Symptom]) -> Vec<Symptom> {
        let Some(member) = &state.member else { return Vec::new() };
        let (intent, snapshot) = (member.intent(), member.snapshot());
        let scene = scene(state, member, &intent, &snapshot.view);
        match self.connections.observer().policers() {
            Ok(policers) => self.saturation.record(
                &scene,
                &policers,
                &self.connections.lasting_drops(),
                clock::since_boot(),
            ),
            Err(error) => tracing::debug!(error = format!("{error:#}"), "cannot read the bandwidth limits"),
        }
        self.saturation.symptoms(&scene, harm)
    }

    /// Has the reconciler put back what it does not put back by itself. Returns what that was, as texts for users.
    async fn repair(&self) -> Vec<String> {
        let state = self.state();
        let Some(intent) = state.member.as_ref().map(|member| member.intent()) else { return Vec::new() };
        let observed = endpoints::observe(&self.config, &state, self.history.latest(), Depth::Thorough).await;
        let changed = observed.iter().filter(|(it, observed)| observed.needs_repair(&intent, &it.endpoint));
        let changed: BTreeMap<EndpointId, &Name> =
            changed.map(|(it, _)| (it.endpoint.id, &it.endpoint.name)).collect();
        let audit = Audit::Repair(changed.keys().copied().collect());
        let Some(tables) = ask_for_audit(&self.requests, audit).await else { return Vec::new() };
        changed.keys().for_each(|endpoint| self.connections.forget_drops(*endpoint));
        let interfaces = changed.values().map(|name| format!("the interface of {name}"));
        interfaces.chain(tables.iter().map(|name| format!("the table of the backends of {name}"))).collect()
    }

    fn state(&self) -> Arc<AgentState> {
        Arc::clone(&self.state.borrow())
    }
}

/// Records each outage of a path, also those between two examinations.
async fn record_outages(mut states: watch::Receiver<Arc<AgentState>>, flaps: Arc<Mutex<Flaps>>) {
    while states.changed().await.is_ok() {
        flaps.lock().record(&states.borrow_and_update().local.reachability, clock::since_boot());
    }
}

/// The faults that the agent notices by itself: missing endpoints, failing steps, and a Docker that is down.
fn known(state: &AgentState) -> (usize, usize, bool) {
    let missing = state.missing.values().filter(|it| !it.netns.is_reservation());
    (missing.count(), state.local.failures.len(), state.local.is_docker_down)
}

/// Returns the services whose tables were found changed, or nothing if the event loop does not answer.
async fn ask_for_audit(requests: &mpsc::Sender<Request>, audit: Audit) -> Option<Vec<Name>> {
    let (reply, answer) = oneshot::channel();
    let ask = async {
        requests.send(Request::Audit(audit, reply)).await.ok()?;
        answer.await.ok()?.ok()
    };
    timeout(AUDIT_TIMEOUT, ask).await.ok()?
}
