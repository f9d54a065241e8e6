//! The type parameters of the Raft library. Log store and state machine are generic over them, so that tests can run
//! both in simulated time.

use std::io::Cursor;

use openraft::error::{Infallible, InstallSnapshotError};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, EmptyNode, Entry, RaftTypeConfig};
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::{Command, IntentError, Reply};
use serde::{Deserialize, Serialize};

use super::runtime::Runtime;
use crate::peers::{Route, table};

openraft::declare_raft_types!(
    /// The type parameters that managers use.
    pub(crate) TypeConfig:
        D = Command,
        R = CommandResult,
        NodeId = NodeId,
        Node = EmptyNode,
        Entry = Entry<TypeConfig>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime = Runtime,
);

// The requests between nodes whose types belong to the Raft log.
pub(super) const APPEND: Route<
    AppendEntriesRequest<TypeConfig>,
    Result<AppendEntriesResponse<NodeId>, Infallible>,
> = table::RAFT_APPEND.with_types().without_unknown_fields();
pub(super) const VOTE: Route<VoteRequest<NodeId>, Result<VoteResponse<NodeId>, Infallible>> =
    table::RAFT_VOTE.with_types();
pub(super) const SNAPSHOT: Route<
    InstallSnapshotRequest<TypeConfig>,
    Result<InstallSnapshotResponse<NodeId>, InstallSnapshotError>,
> = table::RAFT_SNAPSHOT.with_types();
pub(super) const PROPOSE: Route<Command, CommandResult> =
    table::RAFT_PROPOSE.with_types().without_unknown_fields();

/// The result of a command. It is the same on every manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandResult {
    /// The version of the intent after the command.
    pub version: u64,
    /// The command's reply, or why it was refused.
    pub outcome: Result<Reply, IntentError>,
}

/// Type parameters of a Raft log that carries commands on the intent. `Node` is empty, because the intent tells a
/// node's address.
pub(crate) trait IntentTypeConfig:
    RaftTypeConfig<
        D = Command,
        R = CommandResult,
        Node = EmptyNode,
        Entry = Entry<Self>,
        SnapshotData = Cursor<Vec<u8>>,
        AsyncRuntime: BlockingRuntime,
    >
{
}

impl IntentTypeConfig for TypeConfig {}

/// An asynchronous runtime that can also run blocking code.
pub(crate) trait BlockingRuntime: AsyncRuntime {
    /// Runs `work`, which may block. It runs to its end even if the future is dropped. The error tells that `work`
    /// panicked.
    fn run_blocking<T: Send + 'static>(
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = Result<T, String>> + Send;
}

impl BlockingRuntime for Runtime {
    async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, String> {
        tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())
    }
}
