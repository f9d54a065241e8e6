//! Starts, restarts and ends this node's membership in a cluster.

use std::net::SocketAddr;
use std::time::Duration;

use overlay_api::ApiError;
use overlay_core::cluster::reachability::ReachabilityReport;
use overlayd_cluster::managers;

use super::pass::PassInput;
use super::{EventLoop, StoreChange};
use crate::node::member::Member;

impl EventLoop {
    pub(super) async fn join(&mut self, seeds: Vec<SocketAddr>) -> Result<(), ApiError> {
        if let Some(member) = &self.member {
            return Err(crate::error::already_member(&member.intent()));
        }
        self.member = Member::start(&self.config, &self.store, seeds, self.answers.clone()).await?;
        self.reconcile().await;
        Ok(())
    }

    /// Stops the membership for a change of the store, and starts it again. The data path stays.
    pub(super) async fn restart(
        &mut self,
        change: StoreChange,
        seeds: Vec<SocketAddr>,
    ) -> Result<(), ApiError> {
        if let Some(member) = self.member.take() {
            member.stop(Duration::ZERO).await;
        }
        let store = self.store.clone();
        let changed = tokio::task::spawn_blocking(move || change(&store)).await;
        self.containers.proposals.abandon();
        self.join(seeds).await?;
        changed.map_err(crate::error::internal)
    }

    /// Starts the membership again if the node has taken a new address, or if this host has turned out to be a clone.
    pub(super) async fn follow_address(&mut self) {
        if self.member.as_ref().is_some_and(Member::needs_restart)
            && let Err(error) = self.restart(Box::new(|_| {}), Vec::new()).await
        {
            tracing::error!(%error, "cannot start the membership again; restart the agent");
        }
    }

    pub(super) async fn leave(&mut self) -> Result<(), ApiError> {
        if self.member.is_none() {
            return Err(crate::error::not_member());
        }
        self.containers.attachments.clear();
        self.containers.holds = Default::default();
        self.containers.attachments.save()?;
        self.reconcile().await;
        if let Some(member) = self.member.take() {
            member.gossip().wait_until_pushed().await;
            member.stop(Duration::ZERO).await;
        }
        self.containers.proposals.abandon();
        self.addresses.clear();
        self.policies.enforced = None;
        self.reconciler.bans.keeper.clear();
        self.connectivity.clear();
        self.next_pass = None;
        managers::delete_membership(&self.store)?;
        let (empty, paths) = (PassInput::outside_of_cluster(), ReachabilityReport::default());
        let input = empty.with(&self.containers, &self.connectivity, &self.addresses, &self.groups, &paths);
        self.reconciler.run(&input).await;
        self.publish();
        Ok(())
    }
}
