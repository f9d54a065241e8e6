//! Starts and stops the Raft library on this node, as the intent makes the node a manager or a worker.
//!
//! If the library fails, for instance because of a full disk, it is started again every few seconds. The reason is in
//! [`RaftNodeStatus::last_error`] until then, and the rest of the agent keeps running.

use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, Raft, SnapshotPolicy};
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use overlayd_kernel::process::tasks;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::connections::ManagerConnections;
use super::elections::{self, LEADER_LEASE_MS, RaftContact};
use super::role::{ManagerRole, Metrics, RaftNodeStatus, RunningRaft, leader};
use super::runtime::Runtime;
use super::storage::{Journal, LogStore, StateMachine};
use super::types::{BlockingRuntime as _, TypeConfig};
use super::{majority, voters};
use crate::follower::{Majority, watch_stream};
use crate::identity::Credentials;
use crate::peers::RaftGroupStatus;
use crate::peers::table::READ;
use crate::store::{Key, NEW_LOG_HINT, Store, StoreError};

/// The pause before a failed library is started again.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);
/// How often a demoted manager asks the others whether the Raft group still lists it.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the leader sends a heartbeat.
const HEARTBEAT_INTERVAL_MS: u64 = 250;
/// The shortest time that a manager waits for the leader before it starts an election.
const MIN_ELECTION_TIMEOUT_MS: u64 = 500;
/// How much longer each manager waits than the previous one in the list, so that seldom two start an election together.
const ELECTION_TIMEOUT_STEP_MS: u64 = 100;
/// How long the transfer of one chunk of a snapshot may take.
const SNAPSHOT_CHUNK_TIMEOUT_MS: u64 = 10_000;
/// The size of a chunk of a snapshot, in bytes.
const SNAPSHOT_CHUNK_SIZE: u64 = 1 << 20;
/// The number of log entries after which a manager makes a snapshot.
const ENTRIES_PER_SNAPSHOT: u64 = 1000;
/// How many of the entries that a snapshot covers stay in the log.
const KEPT_ENTRIES: u64 = 500;
/// A manager that is more entries behind than this is sent a snapshot.
const MAX_REPLICATION_LAG: u64 = 2000;

/// The task that starts and stops the Raft library. Dropping this ends it; [`ManagerRoleTask::stop`] also waits for the
/// end.
pub struct ManagerRoleTask {
    stop: watch::Sender<()>,
    task: JoinHandle<()>,
}

impl ManagerRoleTask {
    /// Stops the Raft library. Its file is closed afterwards.
    pub async fn stop(self) {
        drop(self.stop);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "the task of the manager role panicked");
        }
    }
}

impl ManagerRole {
    /// Runs the Raft library for as long as `intent`, this node's replica, has the node as a manager. Its file is in
    /// the store's directory. `credentials` identify this node to the other managers, which accept it once its
    /// certificate is a manager's.
    pub fn start(
        credentials: Arc<Credentials>,
        store: Store,
        intent: watch::Receiver<Arc<Intent>>,
    ) -> (Self, ManagerRoleTask) {
        let me = credentials.current().identity.node;
        let (running, status) = (watch::Sender::new(None), watch::Sender::new(RaftNodeStatus::default()));
        let (published, majority) = watch::channel(Majority::default());
        let role = Self {
            me,
            replica: intent.clone(),
            running: running.subscribe(),
            status: status.subscribe(),
            majority,
        };
        let (stop, stopped) = watch::channel(());
        let connections = ManagerConnections::new(credentials, intent.clone());
        let supervisor = Supervisor { me, store, connections, intent, stopped, running, status };
        // Both tasks end with the supervisor, which holds the sender of the status that they wait for.
        tasks::spawn_finite("majority", majority::monitor(role.clone(), published));
        tasks::spawn_finite("voters", role.clone().while_leading(role.clone(), voters::keep_in_sync));
        (role, ManagerRoleTask { stop, task: tasks::spawn_finite("manager role", supervisor.run()) })
    }
}

struct Supervisor {
    me: NodeId,
    store: Store,
    connections: ManagerConnections,
    intent: watch::Receiver<Arc<Intent>>,
    stopped: watch::Receiver<()>,
    running: watch::Sender<Option<RunningRaft>>,
    status: watch::Sender<RaftNodeStatus>,
}

/// Why the library stops.
enum StopReason {
    /// This node is not a manager any more, and the Raft group has removed it.
    Removed,
    /// The library failed, mostly because of its storage.
    Failed(String),
}

impl Supervisor {
    async fn run(mut self) {
        let mut stopped = self.stopped.clone();
        tokio::select! {
            _ = stopped.changed() => {}
            () = self.supervise() => {}
        }
        self.close().await;
    }

    async fn supervise(&mut self) {
        loop {
            if !self.is_manager() && !self.has_log() {
                if self.intent.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let reason = match self.open().await {
                Ok(running) => self.serve_until_stopped(running).await,
                // The log cannot be opened, but the group does not depend on it. This node may become a manager again
                // soon.
                Err(_) if self.group().await.is_some_and(|group| !group.voters.contains_key(&self.me)) => {
                    self.delete_log().await;
                    sleep(MEMBERSHIP_CHECK_INTERVAL).await;
                    continue;
                }
                Err(cause) => StopReason::Failed(cause),
            };
            self.close().await;
            match reason {
                // This is checked again now that no manager can reach this one: the group may have added the node again
                // in the meantime.
                StopReason::Removed if self.is_unlisted().await => {
                    self.delete_log().await;
                    sleep(MEMBERSHIP_CHECK_INTERVAL).await;
                }
                StopReason::Removed => {}
                StopReason::Failed(cause) => {
                    self.set_failed(cause);
                    sleep(RESTART_INTERVAL).await;
                }
            }
        }
    }

    fn is_manager(&self) -> bool {
        self.intent.borrow().is_manager(self.me)
    }

    /// Whether this node has a log, or should have one.
    fn has_log(&self) -> bool {
        Journal::exists(self.store.dir()) || self.store.get::<()>(Key::RaftLog).is_ok_and(|log| log.is_some())
    }

    async fn open(&self) -> Result<RunningRaft, String> {
        let store = self.store.clone();
        let opened = <Runtime>::run_blocking(move || {
            let journal = open_journal(&store)?;
            let machine = StateMachine::<TypeConfig>::open(journal.clone())?;
            Ok((journal, machine))
        });
        let (journal, machine) = opened.await?.map_err(|error| describe(&error))?;
        let (intent, state, trail) = (machine.intent(), machine.watch_state(), machine.trail());
        let config = config(self.rank()).validate().map_err(|error| error.to_string())?;
        let connections = self.connections.clone();
        let log_store = LogStore::new(self.me, journal);
        let raft = Raft::new(self.me, Arc::new(config), connections.clone(), log_store, machine);
        let raft = raft.await.map_err(|error| error.to_string())?;
        let published = watch_stream::publish(intent.clone());
        let (sender, contact) = watch::channel(RaftContact::default());
        tasks::spawn_finite("elections", elections::run(raft.clone(), connections.clone(), sender));
        Ok(RunningRaft {
            raft,
            intent,
            state,
            trail,
            dissent: Arc::default(),
            published,
            connections,
            contact,
            removal: Arc::default(),
        })
    }

    /// The number of managers whose ids are lower than this one's.
    fn rank(&self) -> u64 {
        let intent = self.intent.borrow();
        intent.managers().filter(|node| node.id < self.me).count().try_into().unwrap_or(0)
    }

    /// Makes the running library available to the rest of the agent, until the library has to stop.
    async fn serve_until_stopped(&mut self, running: RunningRaft) -> StopReason {
        let (mut metrics, mut contact) = (running.raft.metrics(), running.contact.clone());
        self.running.send_replace(Some(running));
        loop {
            let now = metrics.borrow_and_update().clone();
            if let Err(error) = &now.running_state {
                return StopReason::Failed(error.to_string());
            }
            self.publish_status(&now, &contact.borrow_and_update());
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() {
                    return StopReason::Failed("the Raft library ended".to_owned());
                },
                Ok(()) = contact.changed() => {}
                () = self.removed() => return StopReason::Removed,
            }
        }
    }

    fn publish_status(&self, metrics: &Metrics, contact: &RaftContact) {
        let status = RaftNodeStatus {
            running: true,
            leader: leader(metrics, contact),
            term: metrics.current_term,
            voters: metrics.membership_config.membership().voter_ids().collect(),
            last_error: None,
        };
        self.status.send_if_modified(|published| {
            if *published == status {
                return false;
            }
            if !published.running {
                tracing::info!("this node is a manager now");
            }
            if published.leader != status.leader {
                let leader = status.leader.map(|leader| self.connections.display_name(leader));
                tracing::info!(leader, term = status.term, "the managers' leader has changed");
            }
            *published = status;
            true
        });
    }

    /// Completes when this node is not a manager any more, and the Raft group has removed it.
    async fn removed(&self) {
        let mut intent = self.intent.clone();
        let me = self.me;
        let is_demoted = |intent: &Arc<Intent>| !intent.is_manager(me);
        loop {
            if intent.wait_for(is_demoted).await.is_err() {
                return std::future::pending().await;
            }
            if self.is_unlisted().await {
                return;
            }
            sleep(MEMBERSHIP_CHECK_INTERVAL).await;
        }
    }

    /// The state of the Raft group, according to the leader. `None` if no other manager answers.
    async fn group(&self) -> Option<RaftGroupStatus> {
        let managers: Vec<NodeId> = self.intent.borrow().managers().map(|node| node.id).collect();
        for manager in managers.into_iter().filter(|manager| *manager != self.me) {
            if let Ok(group) = self.connections.post(manager, READ, &()).await {
                return Some(group);
            }
        }
        None
    }

    /// Whether the leader says that this node is neither a voter nor a learner.
    async fn is_unlisted(&self) -> bool {
        let group = self.group().await;
        group.is_some_and(|group| !group.voters.contains_key(&self.me) && !group.learners.contains(&self.me))
    }

    async fn close(&self) {
        self.status.send_modify(|status| {
            *status = RaftNodeStatus { last_error: status.last_error.take(), ..RaftNodeStatus::default() };
        });
        let Some(running) = self.running.send_replace(None) else { return };
        if let Err(error) = running.raft.shutdown().await {
            tracing::warn!(%error, "the Raft library panicked");
        }
    }

    /// Deletes the log of a former manager, because it contains secrets that only managers may know.
    async fn delete_log(&mut self) {
        let store = self.store.clone();
        let deleted = <Runtime>::run_blocking(move || {
            // If the agent stops between the two steps, it finds the file after its restart, and deletes it then.
            store.remove(Key::RaftLog)?;
            Journal::remove(store.dir())
        });
        match deleted.await {
            Ok(Ok(())) => {
                self.status.send_replace(RaftNodeStatus::default());
                tracing::info!("this node is not a manager any more");
            }
            Ok(Err(error)) => self.set_failed(error.to_string()),
            Err(cause) => self.set_failed(cause),
        }
    }

    /// Publishes why the library does not run, and logs it if it is a new reason.
    fn set_failed(&self, cause: String) {
        let is_known = self.status.borrow().last_error.as_ref() == Some(&cause);
        if !is_known {
            tracing::error!(%cause, "this node cannot work as a manager; everything else keeps running");
            self.status.send_replace(RaftNodeStatus { last_error: Some(cause), ..RaftNodeStatus::default() });
        }
    }
}

/// Opens the log, or creates it if this node has never had one. A log that is lost must not be replaced by a new one:
/// this node would forget how it has voted and which entries it has confirmed, and the managers could lose what they
/// had agreed on.
fn open_journal(store: &Store) -> Result<Journal, StoreError> {
    if store.get::<()>(Key::RaftLog)?.is_some() {
        return Journal::open_existing(store.dir());
    }
    let journal = Journal::open(store.dir())?;
    store.put(Key::RaftLog, &())?;
    Ok(journal)
}

/// Why the log cannot be used, and what the user can do about it.
fn describe(error: &StoreError) -> String {
    match error {
        StoreError::Damaged { .. } | StoreError::Missing { .. } => format!("{error}; {NEW_LOG_HINT}"),
        StoreError::Busy { .. } | StoreError::Newer { .. } | StoreError::Io { .. } => error.to_string(),
    }
}

fn config(rank: u64) -> Config {
    Config {
        cluster_name: "overlay".to_owned(),
        heartbeat_interval: HEARTBEAT_INTERVAL_MS,
        election_timeout_min: (MIN_ELECTION_TIMEOUT_MS + ELECTION_TIMEOUT_STEP_MS * rank)
            .min(LEADER_LEASE_MS - 1),
        election_timeout_max: LEADER_LEASE_MS,
        install_snapshot_timeout: SNAPSHOT_CHUNK_TIMEOUT_MS,
        snapshot_max_chunk_size: SNAPSHOT_CHUNK_SIZE,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(ENTRIES_PER_SNAPSHOT),
        max_in_snapshot_log_to_keep: KEPT_ENTRIES,
        replication_lag_threshold: MAX_REPLICATION_LAG,
        ..Config::default()
    }
}
