//! A simulated network between the managers. It delays every message and loses some. Each direction between two
//! managers can be cut.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::error::{InstallSnapshotError, RPCError, RaftError, RemoteError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, Raft, RaftNetwork, RaftNetworkFactory};
use overlay_api::model::NodeId;
use overlay_core::cluster::leadership::ProbeAnswer;
use rand::RngExt as _;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::runtime::SimulatedTypeConfig;
use crate::managers::raft::elections::{self, Prober, RaftContact};

/// The longest delay of most messages, and of a few slow ones, in ms.
const MAX_DELAY_MS: u64 = 20;
const MAX_SLOW_DELAY_MS: u64 = 400;
/// A server closes a connection that has been idle for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// The network. Clones share it.
#[derive(Clone)]
pub(super) struct SimulatedNetwork(pub(super) Arc<Mutex<NetworkState>>);

pub(super) struct NetworkState {
    pub(super) rng: SmallRng,
    /// The running managers.
    pub(super) running: BTreeMap<NodeId, Raft<SimulatedTypeConfig>>,
    /// The cut directions: no message of the first node reaches the second.
    pub(super) cut: BTreeSet<(NodeId, NodeId)>,
    /// The closed ports: the first node cannot send requests to the second, but answers those of the second.
    pub(super) closed: BTreeSet<(NodeId, NodeId)>,
    /// What the last boot of each manager knows of the others.
    pub(super) contacts: BTreeMap<NodeId, watch::Receiver<RaftContact>>,
    /// The share of messages that are lost.
    pub(super) loss: f64,
    /// What distance adds to each round trip.
    round_trip: Duration,
}

type RpcError<E> = RPCError<NodeId, EmptyNode, RaftError<NodeId, E>>;

impl SimulatedNetwork {
    pub(super) fn new(rng: SmallRng, round_trip: Duration) -> Self {
        Self(Arc::new(Mutex::new(NetworkState {
            rng,
            running: BTreeMap::new(),
            cut: BTreeSet::new(),
            closed: BTreeSet::new(),
            contacts: BTreeMap::new(),
            loss: 0.0,
            round_trip,
        })))
    }

    pub(super) fn round_trip(&self) -> Duration {
        self.0.lock().unwrap().round_trip
    }

    /// Delays a message. Returns whether it arrives.
    async fn deliver(&self, from: NodeId, to: NodeId) -> bool {
        let (delay, lost) = {
            let state = &mut *self.0.lock().unwrap();
            let longest = if state.rng.random_bool(0.05) { MAX_SLOW_DELAY_MS } else { MAX_DELAY_MS };
            let delay = Duration::from_millis(state.rng.random_range(1..=longest));
            (delay + state.round_trip / 2, state.rng.random_bool(state.loss))
        };
        sleep(delay).await;
        let state = self.0.lock().unwrap();
        !lost && !state.cut.contains(&(from, to)) && state.running.contains_key(&to)
    }
}

/// The connection of one boot of a manager to the network.
#[derive(Clone)]
pub(super) struct NetworkPort {
    pub(super) network: SimulatedNetwork,
    pub(super) me: NodeId,
    /// Whether this boot is still running.
    pub(super) running: Arc<AtomicBool>,
    /// Since when the connection to each manager is idle.
    pub(super) idle: Arc<Mutex<BTreeMap<NodeId, Instant>>>,
}

impl RaftNetworkFactory<SimulatedTypeConfig> for NetworkPort {
    type Network = SimulatedRaftClient;

    async fn new_client(&mut self, target: NodeId, _: &EmptyNode) -> SimulatedRaftClient {
        SimulatedRaftClient { port: self.clone(), to: target }
    }
}

impl Prober for NetworkPort {
    async fn ask(&self, to: NodeId) -> Option<ProbeAnswer> {
        let (from, contact) = (self.me, self.network.0.lock().unwrap().contacts.get(&to)?.clone());
        let answer = async move |raft: Raft<SimulatedTypeConfig>| {
            elections::answer(&raft, &contact, from).await.map_err(RaftError::<NodeId>::Fatal)
        };
        SimulatedRaftClient { port: self.clone(), to }.call(answer).await.ok()
    }

    async fn knock(&self, to: NodeId) -> bool {
        self.network.deliver(self.me, to).await && self.network.deliver(to, self.me).await
    }
}

/// Sends the Raft library's requests from one manager to another.
pub(super) struct SimulatedRaftClient {
    port: NetworkPort,
    to: NodeId,
}

impl SimulatedRaftClient {
    /// Delivers a request, and returns the response. The target processes the request even if this future is dropped. A
    /// request whose message is lost never returns, because the library has its own timeouts.
    async fn call<A, E, F>(
        &self,
        process: impl FnOnce(Raft<SimulatedTypeConfig>) -> F + Send + 'static,
    ) -> Result<A, RpcError<E>>
    where
        A: Send + 'static,
        E: std::error::Error + Send + 'static,
        F: Future<Output = Result<A, RaftError<NodeId, E>>> + Send,
    {
        let (NetworkPort { network, me: from, running, idle }, to) = (self.port.clone(), self.to);
        let response = tokio::spawn(async move {
            if idle.lock().unwrap().remove(&to).is_none_or(|since| since.elapsed() > IDLE_TIMEOUT) {
                // The handshakes of TCP and TLS.
                sleep(2 * network.round_trip()).await;
            }
            let is_closed = network.0.lock().unwrap().closed.contains(&(from, to));
            if is_closed || !running.load(Ordering::Relaxed) || !network.deliver(from, to).await {
                return None;
            }
            let raft = network.0.lock().unwrap().running.get(&to)?.clone();
            let response = process(raft).await;
            network.deliver(to, from).await.then_some(response)
        });
        let response = response.await.unwrap_or(None);
        if response.is_some() {
            self.port.idle.lock().unwrap().insert(to, Instant::now());
        }
        match response {
            Some(Ok(response)) => Ok(response),
            Some(Err(error)) => Err(RPCError::RemoteError(RemoteError::new(self.to, error))),
            None => std::future::pending().await,
        }
    }
}

impl RaftNetwork<SimulatedTypeConfig> for SimulatedRaftClient {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<SimulatedTypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, RpcError<openraft::error::Infallible>> {
        self.call(async move |raft: Raft<SimulatedTypeConfig>| raft.append_entries(request).await).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<SimulatedTypeConfig>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<NodeId>, RpcError<InstallSnapshotError>> {
        self.call(async move |raft: Raft<SimulatedTypeConfig>| raft.install_snapshot(request).await).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<NodeId>,
        _: RPCOption,
    ) -> Result<VoteResponse<NodeId>, RpcError<openraft::error::Infallible>> {
        self.call(async move |raft: Raft<SimulatedTypeConfig>| raft.vote(request).await).await
    }
}
