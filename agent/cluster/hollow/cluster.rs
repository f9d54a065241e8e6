//! The state that all hollow members share: one replica of the intent, and one gossip.

use std::net::SocketAddr;
use std::sync::Arc;

use overlay_core::cluster::intent::Intent;

use super::FleetConfig;
use crate::follower::{Follower, IntentLog as _};
use crate::gossip::hollow::HollowGossip;

/// What all members share.
pub(super) struct Cluster {
    pub(super) config: FleetConfig,
    pub(super) follower: Follower,
    pub(super) gossip: HollowGossip,
    /// The data ports of the real nodes.
    pub(super) agents: Vec<SocketAddr>,
}

impl Cluster {
    pub(super) fn intent(&self) -> Arc<Intent> {
        Arc::clone(&self.follower.watch().borrow())
    }
}
