//! What the agent asks of the managers by itself: it returns unused addresses, and claims what its endpoints use.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{Attachment, EndpointId};
use overlay_core::cluster::intent::{Command, Intent};
use overlay_core::containers::attach;
use overlay_core::services::declared;
use overlayd_cluster::follower::retry_until_accepted;
use tracing::debug;

use super::EventLoop;

impl EventLoop {
    /// Finds granted addresses that no local endpoint has used for a while. They are left over if no manager was
    /// reached when an endpoint was detached. Missing endpoints ask for their addresses again when they come back.
    pub(super) fn find_unused_grants(&mut self) {
        if let Some(member) = &self.member {
            let attachments = self.attachments.with_reserved().chain(self.holds.kept());
            self.unused_grants.scan(member.node(), &member.intent(), attachments);
        }
        self.check_majority();
        while self.proposals.try_join_next().is_some() {}
    }

    /// Asks whether a majority of the managers answers, if there are addresses to return. A command that a manager
    /// accepts without a majority may be applied much later, and until then nobody could use the addresses.
    pub(super) fn check_majority(&mut self) {
        if let Some(member) =
            self.member.as_ref().filter(|_| self.unused_grants.is_due() && self.majority_check.is_empty())
        {
            let log = member.handle().log;
            self.majority_check.spawn(async move { log.read().await.is_ok() });
        }
    }

    pub(super) fn return_unused_grants(&mut self, has_majority: bool) {
        if let Some(member) = self.member.as_ref().filter(|_| has_majority) {
            let attachments = self.attachments.with_reserved().chain(self.holds.kept());
            let commands = self.unused_grants.take_commands(member.node(), &member.intent(), attachments);
            self.propose(commands, Duration::ZERO);
        }
    }

    /// Requests what local endpoints use, but the managers do not know about: grants for addresses, and the ports and networks
    /// that containers declare. Each request is sent once, and the next pass repeats it if necessary.
    pub(super) fn reclaim(&mut self, intent: &Intent) {
        while self.reclaims.try_join_next().is_some() {}
        let Some(member) = self.member.as_ref().filter(|_| self.reclaims.is_empty()) else { return };
        let present = self.attachments.present();
        let requests = |visited: &[(&EndpointId, &Attachment)]| {
            let endpoints = visited.iter().map(|(_, attachment)| &attachment.endpoint);
            let counted = endpoints.filter(|it| intent.why_ignored(member.node(), it).is_none());
            let mut commands =
                attach::reclaim(member.node(), intent, visited.iter().copied().chain(self.holds.kept()));
            commands.extend(declared::missing(intent, counted));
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
    pub(super) fn abandon_proposals(&mut self) {
        self.proposals.abort_all();
        self.reclaims.abort_all();
        self.reclaimed = None;
        self.majority_check.abort_all();
        self.unused_grants = attach::UnusedGrants::default();
    }

    /// Proposes these commands after a delay, and repeats each one until a manager accepts or refuses it.
    pub(super) fn propose(&mut self, commands: Vec<Command>, delay: Duration) {
        let Some(member) = &self.member else { return };
        for command in commands {
            let log = member.handle().log;
            self.proposals.spawn(async move {
                tokio::time::sleep(delay).await;
                retry_until_accepted(log, command).await;
            });
        }
    }
}
