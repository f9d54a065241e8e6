//! The facts that other nodes announce, without the endpoints that claim addresses which the intent does not grant
//! them, and without VTEPs that are not their nodes'. The whole agent reads facts through this filter.

use std::sync::Arc;

use overlay_api::model::NodeId;
use overlay_core::cluster::facts::{CheckedVteps, GrantedView, UngrantedEndpoints};
use overlay_core::cluster::intent::Intent;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::gossip::Snapshot;

/// Filters the announced facts by the intent.
#[derive(Clone)]
pub struct GrantedFacts {
    announced: watch::Receiver<Arc<Snapshot>>,
    intent: watch::Receiver<Arc<Intent>>,
    vteps: Arc<Mutex<CheckedVteps>>,
    view: Arc<Mutex<GrantedView>>,
}

impl GrantedFacts {
    /// Filters the facts from gossip by the intent from the managers.
    pub fn new(announced: watch::Receiver<Arc<Snapshot>>, intent: watch::Receiver<Arc<Intent>>) -> Self {
        Self { announced, intent, vteps: Arc::default(), view: Arc::default() }
    }

    /// The newest facts, filtered by the newest intent.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        let (announced, intent) = (Arc::clone(&self.announced.borrow()), Arc::clone(&self.intent.borrow()));
        let checked = self.vteps.lock().update(&intent, &announced.view);
        // A panic may leave the view incomplete. The next update makes it complete again.
        let view = self.view.lock().update(&intent, &checked);
        if Arc::ptr_eq(&view, &announced.view) {
            return announced;
        }
        Arc::new(Snapshot { view, ..Snapshot::clone(&announced) })
    }

    /// The nodes that announce endpoints with claims that were not granted to them, as of the latest snapshot.
    pub fn ungranted_endpoints(&self) -> Vec<(NodeId, UngrantedEndpoints)> {
        self.view.lock().ungranted_endpoints().map(|(node, endpoints)| (node, endpoints.clone())).collect()
    }

    /// Waits until `condition` is true for the snapshot from gossip, or until gossip has ended.
    pub async fn wait_for(&mut self, condition: impl Fn(&Snapshot) -> bool) {
        drop(self.announced.wait_for(|snapshot| condition(snapshot)).await);
    }

    /// Waits until gossip has published a snapshot that was not seen yet.
    pub async fn changed(&mut self) {
        // The sender lives as long as the membership, so the channel is never closed here.
        drop(self.announced.changed().await);
    }

    /// Marks the current snapshot from gossip as seen.
    pub fn mark_unchanged(&mut self) {
        self.announced.mark_unchanged();
    }
}
