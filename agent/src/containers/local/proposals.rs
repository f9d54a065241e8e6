//! What the agent asks of the managers by itself: it returns unused addresses, and claims what its endpoints use.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::EndpointId;
use overlay_core::cluster::intent::{Command, Intent};
use overlay_core::cluster::model::Attachment;
use overlay_core::containers::attach;
use overlay_core::containers::holds::Holds;
use overlay_core::services::declared;
use overlayd_cluster::follower::retry_until_accepted;
use tokio::task::JoinSet;
use tracing::debug;

use crate::node::attachments::{Attachments, Endpoints};
use crate::node::member::Member;

/// The requests to the managers that are due or under way.
#[derive(Default)]
pub(crate) struct Proposals {
    /// Granted addresses that no endpoint uses any more, until they are returned to the managers.
    pub(crate) unused_grants: attach::UnusedGrants,
    running: JoinSet<()>,
    /// The running check whether a majority of the managers answers.
    majority_check: JoinSet<bool>,
    /// Running requests for what local endpoints already use.
    reclaims: JoinSet<()>,
    /// The version of the intent and the endpoints with which no such request was needed.
    reclaimed: Option<(u64, Arc<Endpoints>)>,
}

impl Proposals {
    /// Finds granted addresses that no local endpoint has used for a while. They are left over if no manager was
    /// reached when an endpoint was detached. Missing endpoints ask for their addresses again when they come back.
    pub(super) fn find_unused_grants(&mut self, member: &Member, attachments: &Attachments, holds: &Holds) {
        let in_use = attachments.with_reserved().chain(holds.kept());
        self.unused_grants.scan(member.node(), &member.intent(), in_use);
        self.check_majority(member);
        while self.running.try_join_next().is_some() {}
    }

    /// Asks whether a majority of the managers answers, if there are addresses to return. A command that a manager
    /// accepts without a majority may be applied much later, and until then nobody could use the addresses.
    pub(super) fn check_majority(&mut self, member: &Member) {
        if self.unused_grants.is_due() && self.majority_check.is_empty() {
            let log = member.handle().log;
            self.majority_check.spawn(async move { log.read().await.is_ok() });
        }
    }

    /// Waits for the end of that check, and returns whether a majority has answered. Without a check, it returns `None` at once.
    pub(crate) async fn majority_checked(&mut self) -> Option<bool> {
        Some(self.majority_check.join_next().await?.unwrap_or(false))
    }

    /// Returns the unused grants. A majority of the managers must just have answered.
    pub(crate) fn return_unused_grants(&mut self, member: &Member, attachments: &Attachments, holds: &Holds) {
        let in_use = attachments.with_reserved().chain(holds.kept());
        let commands = self.unused_grants.take_commands(member.node(), &member.intent(), in_use);
        self.propose(member, commands, Duration::ZERO);
    }

    /// Requests what local endpoints use, but the managers do not know about: grants for addresses, and the ports, networks
    /// and restrictions that containers declare. Each request is sent once, and the next pass repeats it if necessary.
    pub(crate) fn reclaim(
        &mut self,
        member: &Member,
        intent: &Intent,
        present: &Arc<Endpoints>,
        holds: &Holds,
    ) {
        while self.reclaims.try_join_next().is_some() {}
        if !self.reclaims.is_empty() {
            return;
        }
        let requests = |visited: &[(&EndpointId, &Attachment)]| {
            let endpoints = visited.iter().map(|(_, attachment)| &attachment.endpoint);
            let counted = endpoints.filter(|it| intent.why_ignored(member.node(), it).is_none());
            let mut commands =
                attach::reclaim(member.node(), intent, visited.iter().copied().chain(holds.kept()));
            commands.extend(declared::missing(intent, member.node(), counted));
            commands
        };
        let needs_none = self.reclaimed.take().is_some_and(|(version, before)| {
            let new = present.changes_since(&before).filter_map(|(id, _, new)| Some((id, new?)));
            version == intent.version && requests(&Vec::from_iter(new)).is_empty()
        });
        let commands = if needs_none { Vec::new() } else { requests(&Vec::from_iter(present.iter())) };
        self.reclaimed = commands.is_empty().then(|| (intent.version, Arc::clone(present)));
        for command in commands {
            let log = member.handle().log;
            self.reclaims.spawn(async move {
                let outcome = log.propose(command.clone()).await;
                debug!(?command, ?outcome, "requested what a local endpoint already uses");
            });
        }
    }

    /// Ends all requests that are under way. They hold the log of a membership that has stopped.
    pub(crate) fn abandon(&mut self) {
        *self = Self::default();
    }

    /// Proposes these commands after a delay, and repeats each one until a manager accepts or refuses it.
    pub(super) fn propose(&mut self, member: &Member, commands: Vec<Command>, delay: Duration) {
        for command in commands {
            let log = member.handle().log;
            self.running.spawn(async move {
                tokio::time::sleep(delay).await;
                retry_until_accepted(log, command).await;
            });
        }
    }
}
