//! Commands and reads. The leader processes them. Any other manager forwards them to the leader, which does not forward
//! them again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use openraft::error::{CheckIsLeaderError, ClientWriteError, RaftError};
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::{Command, Intent, State};
use overlay_core::cluster::upgrade;
use overlay_core::projects;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::error::RaftRequestError;
use super::role::{ManagerRole, RunningRaft, is_listed, leader};
use super::types::{CommandResult, PROPOSE};
use crate::peers::client::ClientError;
use crate::peers::table::RAFT_READ;
use crate::peers::{RaftGroupStatus, Route};

/// How long a command or a read may take. An election takes up to half of this time.
const TIMEOUT: Duration = Duration::from_millis(4500);
/// The pause before a request is sent to the leader again, or to its successor.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl ManagerRole {
    /// Has the leader execute a command.
    ///
    /// # Errors
    /// Every kind of [`RaftRequestError`], within a few seconds.
    pub async fn propose(&self, command: &Command) -> Result<CommandResult, RaftRequestError> {
        if let Some(refusal) = self.refuse_if_behind(command) {
            return Ok(refusal);
        }
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let running = self.running()?;
            let leader = running.leader(deadline).await?;
            let result = if leader == self.me {
                running.execute(command, deadline).await
            } else {
                running.forward(leader, PROPOSE, command, deadline).await
            };
            match result {
                Err(RaftRequestError::NotExecuted(cause)) => running.wait_to_retry(deadline, cause).await?,
                result => return result,
            }
        }
    }

    /// Executes a command if this manager is the leader.
    pub(super) async fn propose_as_leader(
        &self,
        command: &Command,
    ) -> Result<CommandResult, RaftRequestError> {
        self.running_as_leader()?.execute(command, Instant::now() + TIMEOUT).await
    }

    /// The state of the Raft group. Its version covers every change that was confirmed to a client before the call.
    ///
    /// # Errors
    /// This node is not a manager, or the managers have no majority. The error comes within a few seconds.
    pub async fn read(&self) -> Result<RaftGroupStatus, RaftRequestError> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let running = self.running()?;
            let leader = running.leader(deadline).await?;
            let status = if leader == self.me {
                running.group_status(self.me, deadline).await
            } else {
                running.forward(leader, RAFT_READ, &(), deadline).await
            };
            match status {
                Ok(status) => return Ok(status),
                Err(RaftRequestError::NotExecuted(cause) | RaftRequestError::OutcomeUnknown(cause)) => {
                    running.wait_to_retry(deadline, cause).await?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// The managers' state, with every change that was confirmed to a client before the call.
    ///
    /// # Errors
    /// As [`ManagerRole::read`], or this manager does not catch up.
    pub(in crate::managers) async fn latest_state(&self) -> Result<Arc<State>, RaftRequestError> {
        self.intent_at(self.read().await?.version, TIMEOUT).await?;
        self.state()
    }

    /// This manager's intent, as soon as it has at least this version. It waits up to `limit`.
    pub(in crate::managers) async fn intent_at(
        &self,
        version: u64,
        limit: Duration,
    ) -> Result<Arc<Intent>, RaftRequestError> {
        let mut intents = self.running()?.intent;
        match timeout(limit, intents.wait_for(|intent| intent.version >= version)).await {
            Ok(Ok(intent)) => Ok(Arc::clone(&intent)),
            _ => Err(RaftRequestError::NotExecuted("this manager is behind the leader".to_owned())),
        }
    }

    /// As [`ManagerRole::read`], if this manager is the leader.
    pub(super) async fn read_as_leader(&self) -> Result<RaftGroupStatus, RaftRequestError> {
        self.running_as_leader()?.group_status(self.me, Instant::now() + TIMEOUT).await
    }

    fn running_as_leader(&self) -> Result<RunningRaft, RaftRequestError> {
        let running = self.running()?;
        let metrics = running.raft.metrics().borrow().clone();
        if leader(&metrics, &running.contact.borrow()) == Some(self.me) {
            Ok(running)
        } else if metrics.current_leader == Some(self.me) {
            Err(RaftRequestError::NotExecuted(running.describe_failure()))
        } else {
            Err(RaftRequestError::NotExecuted("this manager is not the leader".to_owned()))
        }
    }
}

impl RunningRaft {
    /// Waits until this manager knows the leader. A manager that the group does not list receives nothing from
    /// the leader, so it does not wait. Neither does one that the leader cannot reach.
    async fn leader(&self, deadline: Instant) -> Result<NodeId, RaftRequestError> {
        let (mut metrics, mut contact) = (self.raft.metrics(), self.contact.clone());
        loop {
            let now = metrics.borrow_and_update().clone();
            if let Some(leader) = leader(&now, &contact.borrow_and_update()) {
                return Ok(leader);
            }
            let may_come = is_listed(&now, now.id) && !contact.borrow().is_left_out;
            let changed = async {
                tokio::select! {
                    changed = metrics.changed() => changed,
                    changed = contact.changed() => changed,
                }
            };
            if !may_come || !matches!(timeout_at(deadline, changed).await, Ok(Ok(()))) {
                return Err(RaftRequestError::NotExecuted(self.describe_failure()));
            }
        }
    }

    async fn forward<Q: Serialize, A: DeserializeOwned>(
        &self,
        leader: NodeId,
        route: Route<Q, A>,
        query: &Q,
        deadline: Instant,
    ) -> Result<A, RaftRequestError> {
        let name = || self.connections.display_name(leader);
        match timeout_at(deadline, self.connections.post(leader, route, query)).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) if error.is_unprocessed() => Err(RaftRequestError::NotExecuted(format!(
                "the leader {} cannot be reached: {error}",
                name()
            ))),
            // The leader rejects this manager with "forbidden" if it already knows that this node was demoted.
            Ok(Err(ClientError::Status {
                status: StatusCode::SERVICE_UNAVAILABLE | StatusCode::FORBIDDEN,
                cause,
            })) => Err(RaftRequestError::NotExecuted(cause)),
            Ok(Err(ClientError::Status { status: StatusCode::CONFLICT, cause })) => {
                Err(RaftRequestError::WouldLoseMajority(cause))
            }
            Ok(Err(error)) => {
                Err(RaftRequestError::OutcomeUnknown(format!("the leader {}: {error}", name())))
            }
            Err(_) => Err(RaftRequestError::OutcomeUnknown(format!("the leader {} does not answer", name()))),
        }
    }

    /// Pauses before a retry. Fails with `cause` if there is no time for one.
    async fn wait_to_retry(&self, deadline: Instant, cause: String) -> Result<(), RaftRequestError> {
        let next = Instant::now() + RETRY_INTERVAL;
        if next >= deadline {
            return Err(RaftRequestError::NotExecuted(cause));
        }
        sleep_until(next).await;
        Ok(())
    }

    async fn execute(&self, command: &Command, deadline: Instant) -> Result<CommandResult, RaftRequestError> {
        // A leader that removes itself leads until that is committed, and would never learn the outcome of a later entry.
        let me = self.raft.metrics().borrow().id;
        if !self.is_in_raft_group(me) {
            return Err(RaftRequestError::NotExecuted("this manager is handing over the lead".to_owned()));
        }
        if command.level() > self.intent.borrow().level() {
            let rise = self.raise_level_for(command, deadline).await?;
            if rise.outcome.is_err() {
                return Ok(rise);
            }
        }
        let command = &upgrade::options::as_labels(command.clone(), self.intent.borrow().level());
        let _removal = match leaving_manager(command) {
            None => None,
            Some(leaving) => {
                let removal = timeout_at(deadline, self.removal.lock()).await;
                let removal = removal.map_err(|_| RaftRequestError::NotExecuted(self.describe_failure()))?;
                self.check_majority_without(leaving)?;
                Some(removal)
            }
        };
        let records = projects::before_removal(&self.intent.borrow(), command);
        let revocation = self.intent.borrow().revocation_before(command);
        for record in records.iter().chain(&revocation) {
            self.write(record, deadline).await?;
        }
        if let Some((id, true)) = command.removal() {
            self.remove_from_group(id, deadline).await?;
        }
        self.write(command, deadline).await
    }

    /// Raises the cluster to the level that a command needs.
    async fn raise_level_for(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> Result<CommandResult, RaftRequestError> {
        // A new leader has not applied all entries before it has answered a read.
        let me = self.raft.metrics().borrow().id;
        let version = self.group_status(me, deadline).await?.version;
        let state = State::clone(&self.state.borrow());
        match state.rise_for(command) {
            Ok(rise) => self.write(&rise, deadline).await,
            Err(refusal) => Ok(CommandResult { version, outcome: Err(refusal) }),
        }
    }

    /// Demotes a manager before its node is removed from the cluster, and waits until the Raft group has removed it.
    /// Nodes reject a node that was removed from the cluster, but the group needs its vote to change if it is the
    /// leader, or if there are only two managers.
    async fn remove_from_group(&self, node: NodeId, deadline: Instant) -> Result<(), RaftRequestError> {
        let mut metrics = self.raft.metrics();
        let me = metrics.borrow().id;
        // An unreachable manager could not take part in the change anyway.
        if !self.is_in_raft_group(node) || node != me && !self.connections.is_reachable(node) {
            return Ok(());
        }
        let demoted = self.write(&Command::SetRole { node, manager: false }, deadline).await?;
        if demoted.outcome.is_err() {
            // The removal of the node will be refused for the same reason.
            return Ok(());
        }
        match timeout_at(deadline, metrics.wait_for(|metrics| !is_listed(metrics, node))).await {
            Ok(Ok(_)) if node != me => Ok(()),
            Ok(_) => {
                Err(RaftRequestError::NotExecuted("this manager has just handed over the lead".to_owned()))
            }
            Err(_) => Err(RaftRequestError::NotExecuted(format!(
                "the managers do not go on without {} yet",
                self.connections.display_name(node)
            ))),
        }
    }

    async fn write(&self, command: &Command, deadline: Instant) -> Result<CommandResult, RaftRequestError> {
        match timeout_at(deadline, self.raft.client_write(command.clone())).await {
            Ok(Ok(response)) => Ok(response.data),
            // This manager may have replicated the command before it lost the lead.
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(RaftRequestError::OutcomeUnknown("this manager has just lost the lead".to_owned()))
            }
            Ok(Err(error)) => Err(RaftRequestError::OutcomeUnknown(error.to_string())),
            Err(_) => Err(RaftRequestError::OutcomeUnknown(self.describe_failure())),
        }
    }

    async fn group_status(&self, me: NodeId, deadline: Instant) -> Result<RaftGroupStatus, RaftRequestError> {
        match timeout_at(deadline, self.raft.ensure_linearizable()).await {
            Ok(Ok(_)) => {}
            Ok(Err(RaftError::APIError(CheckIsLeaderError::ForwardToLeader(_)))) => {
                return Err(RaftRequestError::NotExecuted("this manager is not the leader".to_owned()));
            }
            Ok(Err(RaftError::APIError(CheckIsLeaderError::QuorumNotEnough(_)))) | Err(_) => {
                return Err(RaftRequestError::NotExecuted(self.describe_failure()));
            }
            Ok(Err(error)) => return Err(RaftRequestError::NotExecuted(error.to_string())),
        }
        let metrics = self.raft.metrics().borrow().clone();
        if !is_listed(&metrics, me) {
            // The group may never agree on the membership that this manager knows.
            return Err(RaftRequestError::NotExecuted(
                "this manager has just handed over the lead".to_owned(),
            ));
        }
        let membership = metrics.membership_config.membership();
        let is_reachable = |id: NodeId| id == me || self.connections.is_reachable(id);
        Ok(RaftGroupStatus {
            version: self.intent.borrow().version,
            leader: me,
            term: metrics.current_term,
            voters: membership.voter_ids().map(|id| (id, is_reachable(id))).collect(),
            learners: membership.learner_ids().collect(),
        })
    }

    /// The managers that vote, and those of them that answer this manager.
    fn voters(&self) -> (BTreeSet<NodeId>, BTreeSet<NodeId>) {
        let metrics = self.raft.metrics().borrow().clone();
        let voters: BTreeSet<NodeId> = metrics.membership_config.membership().voter_ids().collect();
        let is_reachable = |id: &NodeId| *id == metrics.id || self.connections.is_reachable(*id);
        let reachable = voters.iter().copied().filter(is_reachable).collect();
        (voters, reachable)
    }

    /// Refuses to remove a manager unless more than half of the remaining ones answer. Managers that are already being
    /// removed do not count as remaining.
    fn check_majority_without(&self, leaving: NodeId) -> Result<(), RaftRequestError> {
        let (voters, reachable) = self.voters();
        let intent = Arc::clone(&self.intent.borrow());
        // The intent itself refuses to lose its last manager, with a better error.
        let is_last = intent.managers().all(|node| node.id == leaving);
        if is_last || !voters.contains(&leaving) {
            return Ok(());
        }
        let remains = |id: &&NodeId| **id != leaving && intent.is_manager(**id);
        let left = voters.iter().filter(remains).count();
        let reachable = reachable.iter().filter(remains).count();
        if reachable > left / 2 {
            return Ok(());
        }
        if left == 0 {
            let cause = "no other manager has caught up yet".to_owned();
            return Err(RaftRequestError::WouldLoseMajority(cause));
        }
        Err(RaftRequestError::WouldLoseMajority(format!(
            "of the {left} managers that would be left, only {reachable} can be reached, which is no majority"
        )))
    }

    /// Says why the managers do not agree, and which of them do not answer.
    fn describe_failure(&self) -> String {
        let contact = self.contact.borrow().clone();
        let me = self.raft.metrics().borrow().id;
        let me = self.connections.display_name(me);
        if contact.is_stalled {
            return format!("the manager {me} waits for its disk");
        } else if contact.is_left_out {
            return format!("the managers have a leader, but it cannot connect to {me}");
        }
        let (voters, reachable) = self.voters();
        let silent: Vec<String> =
            voters.difference(&reachable).map(|id| self.connections.display_name(*id)).collect();
        let silent = match silent.split_last() {
            None => return "the managers have not agreed on a leader yet".to_owned(),
            Some((last, [])) => format!("{last} does"),
            Some((last, others)) => format!("{} and {last} do", others.join(", ")),
        };
        let reachable = reachable.len();
        let all = voters.len();
        if reachable > all / 2 {
            return format!("the managers have not agreed in time; {silent} not answer");
        }
        format!("no majority of the managers answers ({reachable} of {all}): {silent} not")
    }
}

/// The manager that the command demotes or removes, if the node is a manager.
fn leaving_manager(command: &Command) -> Option<NodeId> {
    match command {
        Command::SetRole { node, manager: false } => Some(*node),
        _ => command.removal().map(|(node, _)| node),
    }
}
