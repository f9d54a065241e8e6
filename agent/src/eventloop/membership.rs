//! Starts, restarts and ends this node's membership in a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use overlay_api::ApiError;
use overlay_api::model::NodeId;
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::reachability::ReachabilityReport;
use overlayd_cluster::managers;
use overlayd_kernel::clock;

use super::{EventLoop, StoreChange};
use crate::datapath::reconciler::ReconcileInput;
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
        self.abandon_proposals();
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
        self.attachments.clear();
        self.holds = Default::default();
        self.attachments.save()?;
        self.reconcile().await;
        if let Some(member) = self.member.take() {
            member.gossip().wait_until_pushed().await;
            member.stop(Duration::ZERO).await;
        }
        self.abandon_proposals();
        self.addresses.clear();
        self.enforced = None;
        self.underlay = None;
        self.underlay_error = None;
        self.next_pass = None;
        self.is_serving = false;
        self.is_booting = false;
        self.monitor.set_peers(None, &BTreeMap::new());
        self.monitor.measure(&BTreeSet::new(), &BTreeMap::new());
        managers::delete_membership(&self.store)?;
        let empty = ReconcileInput {
            me: NodeId::from_bytes([0; 16]),
            intent: &Intent::default(),
            view: &View::default(),
            complete: true,
            attachments: self.attachments.present(),
            shown: &self.shown,
            underlay: None,
            reachability: &ReachabilityReport::default(),
            tunnel_secret: None,
            floating: self.addresses.desired(),
            memberships: &self.groups.memberships,
            is_booting: false,
            now: clock::since_epoch(),
        };
        self.reconciler.run(&empty).await;
        self.publish();
        Ok(())
    }
}
