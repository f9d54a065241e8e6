//! Asks every peer over the data port whether VXLAN packets reach it and replies come back, and how large they may be.
//! Gossip cannot tell: it uses other ports, and two nodes that cannot reach each other still get each other's gossip
//! through other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{NodeId, TunnelStage};
use overlay_core::cluster::facts::NodeFact;
use overlay_core::cluster::reachability::{Peer, Reachability, ReachabilityReport, SMALL_ECHO};
use overlay_core::datapath::reconcile::links::Underlay;
use overlayd_kernel::bpf::EchoClient;
use overlayd_kernel::clock;
use overlayd_kernel::mtu::path_mtus::PathMtus;
use overlayd_kernel::mtu::too_big::{TooBig, TooBigSocket};
use overlayd_kernel::process::alarm::Alarm;
use overlayd_kernel::process::tasks;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tracing::{info, warn};

/// The pause after each ICMP error. A flood of them must not keep the agent busy.
const ICMP_ERROR_INTERVAL: Duration = Duration::from_millis(1);

/// A change of the difference between the host's clock and the monotonic clock counts as a clock step only above this
/// limit.
const CLOCK_STEP: Duration = Duration::from_secs(5);

/// Sends echo requests to all peers in the background, and keeps the results.
pub struct Monitor {
    shared: Arc<Shared>,
    changed: watch::Receiver<ReachabilityReport>,
    /// They end with the monitor.
    _tasks: JoinSet<()>,
}

struct Shared {
    state: Mutex<EchoState>,
    /// Wakes the task when there are new peers to ask, or new MTUs to try.
    wake: Notify,
}

struct EchoState {
    echo: EchoClient,
    /// The mark of the data path's own packets.
    mark: u32,
    data_port: u16,
    /// The device that requests leave by. Without one, none are sent.
    underlay: Option<Underlay>,
    peers: Reachability,
    kernel_mtus: PathMtus,
    /// The time of the host's boot, since the Unix epoch.
    boot_time: Duration,
}

impl Monitor {
    /// Starts the monitor. It has no peers until [`Monitor::set_peers`] is called.
    pub fn start(echo: EchoClient, mark: u32, data_port: u16) -> Self {
        let state = EchoState {
            echo,
            mark,
            data_port,
            underlay: None,
            peers: Reachability::default(),
            kernel_mtus: PathMtus::default(),
            boot_time: Duration::ZERO,
        };
        let shared = Arc::new(Shared { state: Mutex::new(state), wake: Notify::new() });
        let (results, changed) = watch::channel(ReachabilityReport::default());
        let mut tasks = JoinSet::new();
        tasks.spawn(tasks::endless("echoes", run(Arc::clone(&shared), results)));
        for ipv6 in [false, true] {
            let shared = Arc::clone(&shared);
            tasks.spawn(tasks::finite("ICMP errors", async move {
                let Err(error) = follow_routers(&shared, ipv6).await;
                info!(ipv6, %error, "cannot read ICMP errors; the MTUs of paths are found without them");
            }));
        }
        Self { shared, changed, _tasks: tasks }
    }

    /// Replaces the peers to ask.
    pub fn set_peers(&self, underlay: Option<&Underlay>, peers: &BTreeMap<NodeId, Peer>) {
        let mut state = self.shared.state();
        state.underlay = underlay.cloned();
        for vtep in state.peers.set_peers(peers) {
            if let Err(error) = state.echo.forget(vtep) {
                warn!(error = format!("{error:#}"), "cannot forget a peer's replies");
            }
        }
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Replaces those of the `peers` whose round trips are measured.
    pub fn measure(&self, nodes: &BTreeSet<NodeId>, peers: &BTreeMap<NodeId, Peer>) {
        let vteps = nodes.iter().filter_map(|node| Some((*node, peers.get(node)?.vtep))).collect();
        self.shared.state().peers.distances.set_peers(&vteps);
        self.shared.wake.notify_one();
    }

    /// Sets the MTUs of the peers that are asked already.
    pub fn set_mtus(&self, peers: &BTreeMap<NodeId, Peer>) {
        self.shared.state().peers.set_mtus(peers);
    }

    /// The current results.
    pub fn report(&self) -> ReachabilityReport {
        self.shared.state().peers.reached(clock::since_boot())
    }

    /// Adds the peers that do not reply, and the lossy ones, to this node's fact.
    pub fn add_observations(&self, fact: &mut NodeFact) {
        let mut state = self.shared.state();
        let now = clock::since_boot();
        // The announced times must not change with every call. But the two clocks are not read at the same moment, and
        // the host's clock is corrected by small amounts all the time.
        let boot_time = clock::since_epoch().saturating_sub(now);
        if boot_time.abs_diff(state.boot_time) > CLOCK_STEP {
            state.boot_time = boot_time;
        }
        let ReachabilityReport { unreached, lossy, .. } = state.peers.reached(now);
        fact.lossy = lossy;
        fact.unreached =
            unreached.into_iter().map(|(node, since)| (node, (state.boot_time + since).as_secs())).collect();
    }

    /// Waits until the results have changed since the last call.
    pub async fn changed(&mut self) {
        // The sender lives as long as the task, which ends with the monitor.
        let _ = self.changed.changed().await;
    }
}

/// The next agent may be of a release that takes only VXLAN. No packet is lost to that if the peers learn it beforehand.
impl Drop for Monitor {
    fn drop(&mut self) {
        let mut state = self.shared.state();
        // Without an underlay, no further request follows.
        if let Some(underlay) = state.underlay.take().filter(|it| it.tunnel >= TunnelStage::Sending)
            && let Err(error) = state.echo.withdraw_offers(&underlay, state.data_port, state.mark)
        {
            warn!(error = format!("{error:#}"), "cannot tell all peers to return to VXLAN");
        }
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, EchoState> {
        self.state.lock()
    }
}

async fn run(shared: Arc<Shared>, results: watch::Sender<ReachabilityReport>) {
    let mut alarm = Alarm::default();
    loop {
        let next = shared.state().poll(&results);
        tokio::select! {
            () = shared.wake.notified() => {}
            () = alarm.sleep(next.unwrap_or_default()), if next.is_some() => {}
        }
    }
}

/// Lets the monitor try the MTUs that routers report.
async fn follow_routers(shared: &Shared, ipv6: bool) -> io::Result<Infallible> {
    let socket = TooBigSocket::open(ipv6)?;
    loop {
        if let Some(TooBig { destination, port, mtu }) = socket.receive().await? {
            let mut state = shared.state();
            if port == state.data_port && state.peers.too_big(destination, mtu) {
                shared.wake.notify_one();
            }
        }
        tokio::time::sleep(ICMP_ERROR_INTERVAL).await;
    }
}

fn publish(peers: &mut Reachability, results: &watch::Sender<ReachabilityReport>, now: Duration) {
    if peers.has_news(now) {
        let report = peers.reached(now);
        results.send_if_modified(|results| {
            log_changes(results, &report);
            std::mem::replace(results, report) != *results
        });
    }
}

fn log_changes(before: &ReachabilityReport, now: &ReachabilityReport) {
    for node in now.unreached.keys().filter(|node| !before.unreached.contains_key(node)) {
        warn!(node = %node.short(), "the node's data port does not reply");
    }
    for node in before.unreached.keys().filter(|node| !now.unreached.contains_key(node)) {
        info!(node = %node.short(), "the node's data port replies again, or the node is gone");
    }
    for node in now.lossy.difference(&before.lossy) {
        warn!(node = %node.short(), "the node loses many echoes");
    }
    for (vtep, mtu) in &now.path_mtus {
        if before.path_mtus.get(vtep).is_some_and(|before| before != mtu) {
            info!(%vtep, mtu, "the MTU of the path to a node has changed");
        }
    }
}

impl EchoState {
    /// Reads replies and sends the requests that are due. Publishes the results, and returns the delay until the next round.
    fn poll(&mut self, results: &watch::Sender<ReachabilityReport>) -> Option<Duration> {
        // Replies contain the time in milliseconds.
        let now = Duration::from_millis(clock::since_boot().as_millis() as u64);
        for (node, vtep) in self.peers.awaited(now).collect::<Vec<_>>() {
            match self.echo.latest_replies(vtep) {
                Ok(latest) => self.peers.replied(node, latest, now),
                Err(error) => warn!(error = format!("{error:#}"), "cannot read replies"),
            }
        }
        let Some(underlay) = &self.underlay else {
            publish(&mut self.peers, results, now);
            return None;
        };
        for requests in &self.peers.due(now) {
            // A request that the kernel does not send gets no reply, and that is what users are told.
            if let Err(error) = self.echo.request(underlay, self.data_port, self.mark, requests, now) {
                tracing::debug!(error = format!("{error:#}"), "cannot send an echo request");
            }
        }
        for (node, vtep) in self.peers.distances.due(now) {
            let probed = self.echo.probes(vtep).and_then(|probes| {
                self.peers.distances.replied(node, probes.replies, probes.round_trip);
                self.echo.probe(underlay, self.data_port, self.mark, vtep, SMALL_ECHO)
            });
            if let Err(error) = probed {
                tracing::debug!(error = format!("{error:#}"), "cannot measure a round trip");
            }
        }
        publish(&mut self.peers, results, now);
        if let Err(error) = self.kernel_mtus.update(underlay, &results.borrow().path_mtus, now) {
            warn!(%error, "cannot tell the kernel the MTUs of paths; datagrams that exceed them may be lost");
        }
        self.peers.next(now).map(|next| next.saturating_sub(now))
    }
}
