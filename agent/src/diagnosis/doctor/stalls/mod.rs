//! Looks into the containers for connections that stall after their handshake, and reads their counters.
//!
//! A first look lasts about as long as the probes of the paths. Only a container that is suspect then is watched for longer.

mod look;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use overlay_api::model::{EndpointId, Name, NodeId};
use overlay_core::cluster::facts::{Report, Symptom, View};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::NetnsId;
use overlay_core::diagnosis::doctor::{Container, Depth, PINGS, Reach, Scene, Watch, next_turns};
use overlayd_cluster::peers::table::BACKENDS_ANSWER;
use overlayd_cluster::peers::wire::BackendsRequest;
use overlayd_kernel::mtu::pings;
use overlayd_kernel::{clock, counters, netns};
use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout_at};

use self::look::SocketMonitor;
use crate::node::state::{AgentState, MemberHandle};

/// How long the first look lasts, and until when a node with many sockets may begin it.
const FIRST_LOOK: Duration = Duration::from_millis(600);
const TIME_TO_BEGIN: Duration = Duration::from_secs(3);

/// The interval between two listings of a suspect's sockets.
const ROUND: Duration = Duration::from_millis(1400);
const ROUNDS: usize = 2;

/// When the last listing must be done, so that the node that asks gets its answer in time.
const TIME_LIMIT: Duration = Duration::from_secs(8);

/// How long backends are watched for an answer. The result must arrive within the rounds.
const SIBLING_LOOK: Duration = Duration::from_millis(2500);

/// The limits of one examination: containers that are watched for longer, ports that are compared, and addresses that get pings.
const MAX_SUSPECTS: usize = 32;
const MAX_COMPARED: usize = 16;
const MAX_PINGED: usize = 4;

/// The number of unsuspected containers whose counters a routine reads. Each costs a thread.
const MAX_SAMPLED: usize = 16;

/// The number of these readings that cost as much as a look, and make way for it.
const SAMPLES_PER_TURN: usize = 2;

/// The socket watches of this node's containers, by namespace.
#[derive(Default)]
pub(super) struct Watches(BTreeMap<NetnsId, Arc<Mutex<Watch>>>);

impl Watches {
    pub(super) async fn observe(
        &mut self,
        state: &AgentState,
        before: &Report,
        depth: Depth,
    ) -> Vec<Symptom> {
        let Some(member) = &state.member else { return Vec::new() };
        let intent = member.intent();
        let snapshot = member.snapshot();
        let start = Instant::now();
        let scene = scene(state, member, &intent, &snapshot.view);
        let mut containers = Container::all(&scene);
        // A crowded node may not get to all of them, so the next examination begins with the others.
        containers.sort_by_cached_key(|it| {
            let listed_at = self.0.get(&it.netns.id).and_then(|watch| watch.lock().activity.listed_at);
            (!it.is_due(before, Depth::Routine), listed_at, it.service.is_none())
        });
        let present = BTreeSet::from_iter(containers.iter().map(|it| it.netns.id));
        self.0.retain(|id, _| present.contains(id));
        let all = Vec::from_iter(containers.into_iter().map(|container| {
            let watch = Arc::clone(self.0.entry(container.netns.id).or_default());
            (container, watch)
        }));
        let (due, others): (Vec<_>, Vec<_>) =
            all.iter().partition(|(container, _)| container.is_due(before, depth));
        let turns =
            next_turns(others.into_iter().map(|entry| (entry, entry.1.lock().activity)), clock::since_boot());
        let samples = MAX_SAMPLED.saturating_sub(SAMPLES_PER_TURN * turns.len());
        let due = due.into_iter().chain(turns).cloned().collect();
        let looks = SocketMonitor::begin_all(due, start + TIME_TO_BEGIN).await;
        SocketMonitor::follow(&looks, start + FIRST_LOOK, || false).await;

        let (mut suspects, mut looks): (Vec<_>, Vec<_>) =
            looks.into_iter().partition(SocketMonitor::is_suspect);
        // Further suspects are not judged, because one listing cannot show that a queue stands still.
        suspects.sort_by_cached_key(|look| !look.watch.lock().has_suspect_sockets(clock::since_boot()));
        suspects.truncate(MAX_SUSPECTS);
        looks.retain(|look| !look.watch.lock().paths_to_measure(clock::since_boot()).is_empty());
        let comparison = compare(state, member, &scene, doubts(&suspects));
        looks.extend(tokio::select! {
            suspects = watch_longer(suspects, start + TIME_LIMIT) => suspects,
            never = comparison => match never {},
        });

        let paths = looks.iter().flat_map(|look| look.watch.lock().paths_to_measure(clock::since_boot()));
        let reaches = measure(BTreeMap::from_iter(paths)).await;
        if depth == Depth::Routine {
            sample(&all, samples).await;
        }
        let now = clock::since_boot();
        let mut symptoms = Vec::new();
        for (container, watch) in &all {
            let watch = watch.lock();
            if depth == Depth::Thorough && netns::exists(&container.netns) {
                symptoms.extend(container.unexamined(&watch, now));
            }
            let is_judged = looks.iter().any(|look| look.container.netns.id == container.netns.id);
            let stalls =
                if is_judged { container.symptoms(&scene, &watch, &reaches, now) } else { Vec::new() };
            // The sockets tell more than the counters, such as the port and the clients.
            symptoms.extend(if stalls.is_empty() { container.counted_symptoms(&watch, now) } else { stalls });
        }
        symptoms
    }
}

/// Reads the counters of the suspects, and of `count` other containers in turn.
async fn sample(all: &[(Container, Arc<Mutex<Watch>>)], count: usize) {
    let mut queue = Vec::from_iter(all);
    // A look has just read these.
    queue.retain(|(_, watch)| {
        watch.lock().trend.read_at().is_none_or(|at| at + 2 * FIRST_LOOK < clock::since_boot())
    });
    queue.sort_by_cached_key(|(_, watch)| watch.lock().trend.read_at());
    let (suspects, others): (Vec<_>, Vec<_>) =
        queue.into_iter().partition(|(_, watch)| watch.lock().trend.is_suspect(false, clock::since_boot()));
    for (container, watch) in suspects.into_iter().take(MAX_SUSPECTS).chain(others.into_iter().take(count)) {
        if let Ok(counters) = netns::run_in(&container.netns, || Ok(counters::read()?)).await {
            watch.lock().count(&counters, clock::since_boot());
        }
    }
}

/// Whether one of these backends on this node answers requests. It waits for one to do so.
pub(crate) async fn backends_answer(state: &AgentState, request: &BackendsRequest) -> bool {
    let Some(member) = &state.member else { return false };
    let intent = member.intent();
    let snapshot = member.snapshot();
    let end = Instant::now() + SIBLING_LOOK;
    let mut containers = Container::all(&scene(state, member, &intent, &snapshot.view));
    containers.retain(|it| request.backends.iter().take(MAX_SUSPECTS).any(|id| it.endpoints.contains(id)));
    let looks =
        SocketMonitor::begin_all(Vec::from_iter(containers.into_iter().map(|it| (it, Arc::default()))), end)
            .await;
    let answers = || looks.iter().any(|look| look.watch.lock().answers(request.port, clock::since_boot()));
    SocketMonitor::follow(&looks, end, &answers).await;
    answers()
}

pub(super) fn scene<'a>(
    state: &'a AgentState,
    member: &MemberHandle,
    intent: &'a Intent,
    view: &'a View,
) -> Scene<'a> {
    let boot = clock::since_epoch().saturating_sub(clock::since_boot());
    Scene { me: member.node, intent, view, attachments: &state.attachments, boot }
}

async fn watch_longer(mut suspects: Vec<SocketMonitor>, end: Instant) -> Vec<SocketMonitor> {
    for _ in 0..ROUNDS {
        let is_cleared = || !suspects.iter().any(SocketMonitor::is_suspect);
        SocketMonitor::follow(&suspects, Instant::now() + ROUND, is_cleared).await;
        let listings = Vec::from_iter(suspects.into_iter().map(|look| timeout_at(end, look.list_again())));
        suspects = join_all(listings).await.into_iter().flatten().flatten().collect();
        if Instant::now() + 2 * ROUND > end || !suspects.iter().any(SocketMonitor::is_suspect) {
            break;
        }
    }
    suspects
}

/// The backends on this node that may fail their clients on one port.
#[derive(Default)]
struct SuspectBackends {
    backends: BTreeSet<EndpointId>,
    watches: Vec<Arc<Mutex<Watch>>>,
}

fn doubts(suspects: &[SocketMonitor]) -> BTreeMap<(Name, u16), SuspectBackends> {
    let mut doubts = BTreeMap::<_, SuspectBackends>::new();
    for SocketMonitor { container, watch, .. } in suspects {
        let Some(service) = &container.service else { continue };
        for port in watch.lock().doubtful_ports(clock::since_boot()) {
            let doubt = doubts.entry((service.clone(), port)).or_default();
            doubt.backends.extend(&container.endpoints);
            doubt.watches.push(Arc::clone(watch));
        }
    }
    doubts
}

/// Tells the watches if other backends answer. It never ends, so that the rounds decide how long an examination takes.
async fn compare(
    state: &AgentState,
    member: &MemberHandle,
    scene: &Scene<'_>,
    doubts: BTreeMap<(Name, u16), SuspectBackends>,
) -> Infallible {
    let mut questions = FuturesUnordered::new();
    for ((service, port), doubt) in doubts.iter().take(MAX_COMPARED) {
        for (node, backends) in Container::siblings(scene, service, &doubt.backends) {
            questions.push(async move {
                if ask(state, member, scene, node, BackendsRequest { backends, port: *port }).await {
                    doubt
                        .watches
                        .iter()
                        .for_each(|watch| watch.lock().note_sibling(*port, clock::since_boot()));
                }
            });
        }
    }
    while questions.next().await.is_some() {}
    std::future::pending().await
}

/// Asks a node whether its backends answer. Returns `false` if the node is away or too old.
async fn ask(
    state: &AgentState,
    member: &MemberHandle,
    scene: &Scene<'_>,
    node: NodeId,
    request: BackendsRequest,
) -> bool {
    match scene.intent.nodes.get(&node) {
        _ if node == member.node => backends_answer(state, &request).await,
        Some(node) => member.peers.ask(node, BACKENDS_ANSWER, &request).await.unwrap_or(false),
        None => false,
    }
}

async fn measure(paths: BTreeMap<IpAddr, u16>) -> BTreeMap<IpAddr, Reach> {
    let ping = |(address, full): (IpAddr, u16)| {
        spawn_blocking(move || {
            Some((address, Reach::of(&pings::replies(address, &Reach::sizes(full), PINGS).ok()?)?))
        })
    };
    let pings = Vec::from_iter(paths.into_iter().take(MAX_PINGED).map(ping));
    join_all(pings).await.into_iter().flatten().flatten().collect()
}
