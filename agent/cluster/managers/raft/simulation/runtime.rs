//! The simulation's runtime: tokio on one thread, with a clock that jumps to the next event. Blocking code runs on the
//! same thread.

use std::io::Cursor;
use std::time::Duration;

use openraft::{EmptyNode, Entry};
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Command;

use crate::managers::raft::runtime::Runtime;
use crate::managers::raft::types::{BlockingRuntime, CommandResult};

openraft::declare_raft_types!(
    /// The managers' type parameters, with simulated time.
    pub(super) SimulatedTypeConfig:
        D = Command,
        R = CommandResult,
        NodeId = NodeId,
        Node = EmptyNode,
        Entry = Entry<SimulatedTypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = SimulatedRuntime,
);

impl crate::managers::raft::types::IntentTypeConfig for SimulatedTypeConfig {}

/// The time of each disk access.
const DISK_LATENCY: Duration = Duration::from_millis(2);

/// Runs a future to completion, in simulated time.
pub(super) fn run<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.unwrap().block_on(future)
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct OnOneThread;

type SimulatedRuntime = Runtime<OnOneThread>;

impl BlockingRuntime for SimulatedRuntime {
    async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
        tokio::time::sleep(DISK_LATENCY).await;
        Ok(work())
    }
}
