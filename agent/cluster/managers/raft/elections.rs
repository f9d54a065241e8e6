//! Probes the other managers, and carries out what [`Leadership`] decides. The library has no pre-vote, so its elections are
//! turned on only while they are wanted.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use openraft::error::Fatal;
use openraft::raft::VoteRequest;
use openraft::{Instant as _, LogId, Raft, Vote};
use overlay_api::model::NodeId;
use overlay_core::cluster::leadership::{Leadership, Probe, ProbeAnswer};
use overlayd_kernel::process::tasks;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::runtime::MIN_REQUEST_TIMEOUT;
use super::types::IntentTypeConfig;

/// The leader's lease, in ms. For this long after its last message, managers vote for no other leader. It is also the
/// longest time that a manager waits for the leader before it starts an election.
pub(super) const LEADER_LEASE_MS: u64 = 1000;
/// A leader that no majority has answered for this long does not count as the leader any more, in ms.
pub(super) const QUORUM_TIMEOUT_MS: u64 = 2 * LEADER_LEASE_MS;
const LEASE: Duration = Duration::from_millis(LEADER_LEASE_MS);
/// The least time between two probes of a manager, as a rule and while an election may depend on them.
const PROBE_INTERVAL: Duration = Duration::from_millis(1500);
const URGENT_PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// The library answers nothing while it waits for the disk. After this time, what it has reported last does not count.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// The way to the other managers.
pub(super) trait Prober: Clone + Send + Sync + 'static {
    /// Sends a probe.
    fn ask(&self, to: NodeId) -> impl Future<Output = Option<ProbeAnswer>> + Send;

    /// Tries whether a new connection can be opened.
    fn knock(&self, to: NodeId) -> impl Future<Output = bool> + Send;
}

/// A manager's contact with the others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct RaftContact {
    /// The vote for a leader that has fallen silent. The library keeps that leader until an election starts.
    pub(super) silent: Option<Vote<NodeId>>,
    /// Whether the library does not answer.
    pub(super) is_stalled: bool,
    /// Whether the others have a leader that does not reach this manager.
    pub(super) is_left_out: bool,
    pub(super) probes: BTreeMap<NodeId, Probe>,
    links: usize,
}

/// Runs until the library has stopped.
pub(super) async fn run<C: IntentTypeConfig<NodeId = NodeId>>(
    raft: Raft<C>,
    prober: impl Prober,
    contact: watch::Sender<RaftContact>,
) -> Result<Infallible, Fatal<NodeId>> {
    let (me, start) = (raft.metrics().borrow().id, Instant::now());
    let mut leadership = Leadership::default();
    let mut probes = JoinSet::new();
    // A manager is probed again when its last probe has ended, and is old enough.
    let (mut pending, mut sent) = (BTreeSet::new(), BTreeMap::<NodeId, Instant>::new());
    loop {
        let Ok(state) = timeout(STALL_TIMEOUT, LibraryState::read(&raft)).await else {
            raft.runtime_config().elect(false);
            contact.send_modify(|contact| contact.is_stalled = true);
            continue;
        };
        let LibraryState { vote, silence, leader, configs } = state?;
        let decision = leadership.decide(me, leader, &configs, start.elapsed());
        raft.runtime_config().elect(decision.may_campaign);
        if decision.steps_down {
            tracing::warn!(
                hint = "open the manager API's port between all managers, in both directions",
                "giving up the lead, because another manager is connected to more of the others"
            );
            // The library steps down only for a higher vote. This one is for no node, so any candidate of its term outbids it.
            let nobody = Vote::new(vote.leader_id.term + 1, NodeId::from_bytes([0; 16]));
            let request = VoteRequest::new(nobody, Some(LogId::new(vote.leader_id, u64::MAX)));
            if let Err(error) = raft.vote(request).await {
                tracing::warn!(%error, "cannot give up the lead");
            }
        }
        let new = RaftContact {
            silent: (silence >= 2 * LEASE).then_some(vote),
            is_stalled: false,
            is_left_out: decision.is_left_out,
            probes: leadership.probes.clone(),
            links: leadership.links(),
        };
        contact.send_if_modified(|old| std::mem::replace(old, new) != *old);

        let (interval, pause) = match decision.is_urgent {
            true => (URGENT_PROBE_INTERVAL, URGENT_PROBE_INTERVAL),
            false => (PROBE_INTERVAL, LEASE.checked_sub(silence).unwrap_or(LEASE) + Duration::from_millis(1)),
        };
        sent.retain(|_, at| at.elapsed() < interval);
        for to in decision.targets {
            if !sent.contains_key(&to) && pending.insert(to) {
                sent.insert(to, Instant::now());
                let prober = prober.clone();
                probes.spawn(tasks::finite(
                    "probe of a manager",
                    async move { (to, probe(&prober, to).await) },
                ));
            }
        }
        tokio::select! {
            biased;
            Some(Ok((to, probe))) = probes.join_next() => {
                pending.remove(&to);
                match probe {
                    Some(probe) => leadership.probes.insert(to, probe),
                    None => leadership.probes.remove(&to),
                };
            }
            () = tokio::time::sleep(pause) => {}
        }
    }
}

async fn probe(prober: &impl Prober, to: NodeId) -> Option<Probe> {
    let answer = timeout(MIN_REQUEST_TIMEOUT, prober.ask(to)).await.ok()??;
    let is_open = timeout(MIN_REQUEST_TIMEOUT, prober.knock(to)).await == Ok(true);
    Some(Probe { answer, is_open })
}

/// Answers the probe of another manager.
pub(super) async fn answer<C: IntentTypeConfig<NodeId = NodeId>>(
    raft: &Raft<C>,
    contact: &watch::Receiver<RaftContact>,
    from: NodeId,
) -> Result<ProbeAnswer, Fatal<NodeId>> {
    let has_leader = LibraryState::read(raft).await?.leader.is_some();
    let contact = contact.borrow();
    let reaches_you = contact.probes.get(&from).is_some_and(|probe| probe.is_open);
    Ok(ProbeAnswer { has_leader, reaches_you, links: contact.links })
}

struct LibraryState {
    vote: Vote<NodeId>,
    /// The time since the leader's last message. It is zero on the leader.
    silence: Duration,
    /// The leader, while its lease lasts. That is this manager only while a majority answers it.
    leader: Option<NodeId>,
    configs: Vec<BTreeSet<NodeId>>,
}

impl LibraryState {
    async fn read<C: IntentTypeConfig<NodeId = NodeId>>(raft: &Raft<C>) -> Result<Self, Fatal<NodeId>> {
        let metrics = raft.metrics();
        let read = raft.with_raft_state(move |state| {
            let (vote, leads) = (*state.vote_ref(), state.server_state.is_leader());
            let age = state.vote_last_modified().map_or(Duration::MAX, |at| at.elapsed());
            let has_majority =
                metrics.borrow().millis_since_quorum_ack.is_some_and(|since| since < QUORUM_TIMEOUT_MS);
            let is_heard = vote.committed && (age < LEASE || leads && has_majority);
            Self {
                vote,
                silence: if leads { Duration::ZERO } else { age },
                leader: is_heard.then_some(vote.leader_id.node_id),
                configs: state.membership_state.effective().membership().get_joint_config().clone(),
            }
        });
        read.await
    }
}
