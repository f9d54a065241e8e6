//! The Raft library's client side: sends its requests to the other managers.

use openraft::error::{InstallSnapshotError, NetworkError, RPCError, RaftError, RemoteError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse,
    VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, RaftNetwork, RaftNetworkFactory};
use overlay_api::model::NodeId;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::connections::ManagerConnections;
use super::types::{APPEND, SNAPSHOT, TypeConfig, VOTE};
use crate::peers::Route;

type RpcError<E> = RPCError<NodeId, EmptyNode, RaftError<NodeId, E>>;

impl RaftNetworkFactory<TypeConfig> for ManagerConnections {
    type Network = RaftClient;

    async fn new_client(&mut self, target: NodeId, _: &EmptyNode) -> RaftClient {
        RaftClient { connections: self.clone(), target }
    }
}

/// Sends the Raft library's requests to one manager.
pub(crate) struct RaftClient {
    connections: ManagerConnections,
    target: NodeId,
}

impl RaftClient {
    async fn call<Q: Serialize, A: DeserializeOwned, E>(
        &self,
        route: Route<Q, Result<A, E>>,
        query: &Q,
    ) -> Result<A, RpcError<E>>
    where
        E: std::error::Error + DeserializeOwned,
    {
        match self.connections.post(self.target, route, query).await {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => {
                Err(RPCError::RemoteError(RemoteError::new(self.target, RaftError::APIError(error))))
            }
            // The library pauses before it calls an unreachable manager again. After other errors, it retries at once.
            Err(error) if error.is_unprocessed() => Err(RPCError::Unreachable(Unreachable::new(&error))),
            Err(error) => Err(RPCError::Network(NetworkError::new(&error))),
        }
    }
}

impl RaftNetwork<TypeConfig> for RaftClient {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<NodeId>, RpcError<openraft::error::Infallible>> {
        self.call(APPEND, &request).await
    }

    async fn install_snapshot(
        &mut self,
        request: InstallSnapshotRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<InstallSnapshotResponse<NodeId>, RpcError<InstallSnapshotError>> {
        self.call(SNAPSHOT, &request).await
    }

    async fn vote(
        &mut self,
        request: VoteRequest<NodeId>,
        _: RPCOption,
    ) -> Result<VoteResponse<NodeId>, RpcError<openraft::error::Infallible>> {
        self.call(VOTE, &request).await
    }
}
