//! The hosts of the simulated managers.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft::Raft;
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Intent;
use tokio::sync::watch;

use super::disk::{Disk, PowerSwitch};
use super::runtime::SimulatedTypeConfig;

/// A manager's host.
pub(super) struct Host {
    pub(super) id: NodeId,
    pub(super) disk: Disk,
    pub(super) boot: Option<Boot>,
}

/// One boot of a host.
#[derive(Clone)]
pub(super) struct Boot {
    pub(super) raft: Raft<SimulatedTypeConfig>,
    pub(super) intent: watch::Receiver<Arc<Intent>>,
    /// Cuts the power of this boot.
    pub(super) power: PowerSwitch,
    /// Whether this boot is still running.
    pub(super) running: Arc<AtomicBool>,
}
