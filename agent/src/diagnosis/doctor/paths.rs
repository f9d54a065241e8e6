//! Probes the paths to other nodes: with echoes on the data port, and by knocking at the agent's ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{Path, Report, Reporters, View};
use overlay_core::cluster::model::Node;
use overlay_core::cluster::reachability::{Liveness, SMALL_ECHO};
use overlay_core::datapath::reconcile::links::Underlay;
use overlay_core::diagnosis::doctor::{self, BURST, Depth, SAMPLE};
use overlayd_kernel::bpf::{EchoClient, Probes};
use overlayd_kernel::clock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::node::state::{AgentState, MeasuredPath, MemberHandle};

/// How many echoes of full size show whether a path is still narrow.
const FULL_SIZE_ECHOES: u32 = 5;
/// The pause between two echoes to one peer. A burst should not be the cause of a loss.
const PACE: Duration = Duration::from_millis(2);
/// How long replies are awaited, and how often they are counted meanwhile.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time within which packets arrive that were in flight when a path fell silent.
const IN_FLIGHT: Duration = Duration::from_millis(300);

/// Probes paths, and remembers the measurements.
pub(super) struct Prober {
    echo: EchoClient,
    mark: u32,
    data_port: u16,
    round: usize,
    measured: BTreeMap<NodeId, MeasuredPath>,
    /// The peers that have answered some of the last echoes, but not all.
    suspects: BTreeSet<NodeId>,
}

/// The echoes to one peer in one examination.
#[derive(Clone, Copy)]
struct Echoes {
    vtep: IpAddr,
    size: u16,
    sent: u32,
    before: Probes,
    after: Probes,
}

impl Echoes {
    fn new(vtep: IpAddr, size: u16, sent: u32) -> Self {
        Self { vtep, size, sent, before: Probes::default(), after: Probes::default() }
    }

    fn received(&self) -> u32 {
        self.after.replies.saturating_sub(self.before.replies).min(self.sent.into()) as u32
    }
}

impl Prober {
    pub(super) fn new(echo: EchoClient, mark: u32, data_port: u16) -> Self {
        let (round, measured, suspects) = Default::default();
        Self { echo, mark, data_port, round, measured, suspects }
    }

    pub(super) const fn measured(&self) -> &BTreeMap<NodeId, MeasuredPath> {
        &self.measured
    }

    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// Measures the round trip to all peers, and examines the paths to some of them.
    pub(super) async fn probe(
        &mut self,
        states: &watch::Receiver<Arc<AgentState>>,
        before: &Report,
        depth: Depth,
    ) -> Vec<Path> {
        let state = Arc::clone(&states.borrow());
        let member = state.member.as_ref().filter(|member| member.speaks_for_node());
        let (Some(member), Some(underlay)) = (member, &state.local.underlay) else {
            (self.measured, self.suspects) = Default::default();
            return Vec::new();
        };
        let (intent, snapshot) = (member.intent(), member.snapshot());
        let peers: Vec<NodeId> = intent.nodes.keys().copied().filter(|node| *node != member.node).collect();
        let faulty = before.paths.iter().filter(|path| path.is_faulty()).map(|path| path.to);
        let mut suspects: BTreeSet<NodeId> = self.suspects.iter().copied().chain(faulty).collect();
        let reporters = Reporters::new(&snapshot.view);
        let is_covered = |node: &NodeId| reporters.cover_path(member.node, *node);
        suspects.retain(|node| !is_covered(node));
        if depth == Depth::Thorough {
            let is_missed = |node: &&NodeId| !snapshot.alive.contains(node) || !answers(&state, **node);
            suspects.extend(peers.iter().filter(is_missed).chain(intent.managers().map(|node| &node.id)));
        }
        self.round += 1;
        let chosen = doctor::peers_to_probe(member.node, &peers, &suspects, depth, self.round);
        let counts = snapshot.view.nodes().filter(|(node, _)| *node != member.node).map(|(node, fact)| {
            let is_measured =
                chosen.contains(&node) && (depth == Depth::Thorough || suspects.contains(&node));
            (node, Echoes::new(fact.vtep, SMALL_ECHO, if is_measured { BURST } else { SAMPLE }))
        });
        let knocks = join_all(chosen.iter().map(|node| knock(member, &intent.nodes[node])));
        let (echoes, mut paths) = tokio::join!(self.send_echoes(underlay, counts.collect()), knocks);

        // A path that has just failed or come back has lost a part of the burst, and is not lossy.
        let later = Arc::clone(&states.borrow());
        let is_steady = |node: NodeId| answers(&state, node) && answers(&later, node);
        for path in &mut paths {
            let echoes = echoes.get(&path.to);
            judge(path, echoes, &later, &snapshot.view, underlay);
            path.loss_percent = echoes
                .filter(|_| is_steady(path.to))
                .and_then(|it| doctor::loss_percent(it.sent, it.received()));
        }
        self.remember(&echoes, is_steady);
        // Bursts from all nodes would add to a host's loss.
        for node in self.suspects.extract_if(.., is_covered) {
            self.measured.entry(node).and_modify(|path| path.loss = None);
        }
        self.check_narrow(&mut paths, &snapshot.view, underlay).await;
        paths
    }

    /// Tests whether narrow paths still are narrow, because the search for a larger MTU runs only once a minute.
    async fn check_narrow(&mut self, paths: &mut [Path], view: &View, underlay: &Underlay) {
        let narrow = paths.iter().filter(|path| path.narrow.is_some()).filter_map(|path| {
            let fact = view.node(path.to)?;
            Some((path.to, Echoes::new(fact.vtep, fact.underlay_mtu.min(underlay.mtu), FULL_SIZE_ECHOES)))
        });
        let echoes = self.send_echoes(underlay, narrow.collect()).await;
        for path in paths.iter_mut().filter(|path| echoes.get(&path.to).is_some_and(|it| it.received() > 0)) {
            path.narrow = None;
        }
    }

    fn remember(&mut self, echoes: &BTreeMap<NodeId, Echoes>, is_steady: impl Fn(NodeId) -> bool) {
        let is_suspect = |(node, it): &(&NodeId, &Echoes)| {
            it.sent == SAMPLE && it.received() < SAMPLE && is_steady(**node)
        };
        self.suspects = echoes.iter().filter(is_suspect).map(|(node, _)| *node).collect();
        let measured = echoes.iter().map(|(node, it)| {
            // A sample is too small for a share. It leads to a burst, and the last figure stays until then.
            let loss = if self.suspects.contains(node) {
                self.measured.get(node).and_then(|before| before.loss)
            } else {
                Some(1.0 - it.received() as f32 / it.sent as f32)
            };
            (*node, MeasuredPath { round_trip: (it.received() > 0).then_some(it.after.round_trip), loss })
        });
        self.measured = measured.collect();
    }

    async fn send_echoes(
        &mut self,
        underlay: &Underlay,
        mut all: BTreeMap<NodeId, Echoes>,
    ) -> BTreeMap<NodeId, Echoes> {
        all.retain(|_, echoes| self.echo.probes(echoes.vtep).map(|probes| echoes.before = probes).is_ok());
        let most = all.values().map(|echoes| echoes.sent).max().unwrap_or(0);
        for number in 0..most {
            for echoes in all.values().filter(|echoes| number < echoes.sent) {
                if let Err(error) =
                    self.echo.probe(underlay, self.data_port, self.mark, echoes.vtep, echoes.size)
                {
                    tracing::debug!(error = format!("{error:#}"), "cannot send a probe");
                }
            }
            sleep(PACE).await;
        }
        let end = Instant::now() + REPLY_TIMEOUT;
        loop {
            let is_last = Instant::now() >= end;
            for echoes in all.values_mut().filter(|echoes| echoes.received() < echoes.sent) {
                echoes.after = self.echo.probes(echoes.vtep).unwrap_or(echoes.after);
            }
            if is_last || all.values().all(|echoes| echoes.received() == echoes.sent) {
                return all;
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Adds to `path` what the data port says.
fn judge(path: &mut Path, echoes: Option<&Echoes>, state: &AgentState, view: &View, underlay: &Underlay) {
    let reachability = &state.local.reachability;
    let is_lost = matches!(reachability.liveness.get(&path.to), Some(Liveness::Silent | Liveness::Lost));
    // A peer that is not watched is missed only after seconds. A burst shows it at once, if the programs count replies.
    path.is_silent = echoes
        .map_or(is_lost, |it| it.received() == 0 && (is_lost || it.sent == BURST && it.before.replies > 0));
    let since = reachability.unreached.get(&path.to).filter(|_| path.is_silent);
    if let Some(since) = since {
        path.since =
            Some(clock::since_epoch().saturating_sub(clock::since_boot().saturating_sub(*since)).as_secs());
        path.hears = echoes.map(|echoes| echoes.after.last_request > *since + IN_FLIGHT);
    }
    // Where nothing passes, nobody can tell whether the path is still narrow.
    path.narrow = view.node(path.to).filter(|_| !path.is_silent).and_then(|fact| {
        reachability
            .path_mtus
            .get(&fact.vtep)
            .copied()
            .filter(|mtu| *mtu < fact.underlay_mtu.min(underlay.mtu))
    });
}

fn answers(state: &AgentState, node: NodeId) -> bool {
    state.local.reachability.liveness.get(&node) == Some(&Liveness::Answers)
}

/// Tries the ports of a node's agent, and reads its clock.
async fn knock(member: &MemberHandle, node: &Node) -> Path {
    let start = clock::since_epoch();
    let ask_time = async {
        let (knock, time) = member.peers.knock_at_api(node).await;
        (knock, time.and_then(|time| doctor::clock_ahead(start..=clock::since_epoch(), time)))
    };
    let ((api, clock_ahead), gossip_tcp, gossip_udp) =
        tokio::join!(ask_time, member.peers.knock_at_gossip(node), member.pinger.ping(node.id));
    Path { api, gossip_tcp, gossip_udp, clock_ahead, ..Path::new(node.id) }
}
