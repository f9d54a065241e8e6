//! The routes between managers: the Raft library's server side, and the requests that only the leader answers.

use axum::Router;
use axum::extract::{DefaultBodyLimit, Extension, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::post;
use bytes::Bytes;
use openraft::error::RaftError;
use overlay_api::model::NodeId;
use overlay_core::cluster::intent::Command;
use serde::Serialize;

use super::role::ManagerRole;
use crate::peers::access::Requester;
use crate::peers::body::{HttpError, decode, decode_exact, encode};
use crate::peers::wire::{
    MAX_RAFT_REQUEST, RAFT_APPEND, RAFT_ELECT, RAFT_PROPOSE, RAFT_READ, RAFT_SNAPSHOT, RAFT_VOTE,
};

/// The Raft protocol's routes. They must be open only to managers, and to nodes that the Raft group still lists.
pub(in crate::managers) fn protocol_routes(role: ManagerRole) -> Router {
    Router::new()
        .route(RAFT_APPEND, post(append_entries))
        .route(RAFT_ELECT, post(elect))
        .route(RAFT_VOTE, post(vote))
        .route(RAFT_SNAPSHOT, post(install_snapshot))
        .layer(DefaultBodyLimit::max(MAX_RAFT_REQUEST))
        .with_state(role)
}

/// The routes on which managers forward requests to their leader. They must be open to managers only.
pub(in crate::managers) fn leader_routes(role: ManagerRole) -> Router {
    Router::new()
        .route(RAFT_PROPOSE, post(propose))
        .route(RAFT_READ, post(read))
        .layer(DefaultBodyLimit::max(MAX_RAFT_REQUEST))
        .with_state(role)
}

async fn append_entries(State(role): State<ManagerRole>, body: Bytes) -> Result<Response, HttpError> {
    respond(role.running()?.raft.append_entries(decode_exact(&body)?).await)
}

async fn vote(State(role): State<ManagerRole>, body: Bytes) -> Result<Response, HttpError> {
    respond(role.running()?.raft.vote(decode(&body)?).await)
}

async fn elect(
    State(role): State<ManagerRole>,
    Extension(requester): Extension<Requester>,
) -> Result<Response, HttpError> {
    role.elect(requester.node()).await?;
    encode(&())
}

async fn install_snapshot(State(role): State<ManagerRole>, body: Bytes) -> Result<Response, HttpError> {
    respond(role.running()?.raft.install_snapshot(decode(&body)?).await)
}

async fn propose(State(role): State<ManagerRole>, body: Bytes) -> Result<Response, HttpError> {
    let command: Command = decode_exact(&body)?;
    encode(&role.propose_as_leader(&command).await?)
}

async fn read(State(role): State<ManagerRole>) -> Result<Response, HttpError> {
    encode(&role.read_as_leader().await?)
}

/// Encodes the library's result for the library at the other end, errors included. A library that has stopped gives no
/// result.
fn respond<A: Serialize, E: Serialize>(
    outcome: Result<A, RaftError<NodeId, E>>,
) -> Result<Response, HttpError> {
    match outcome {
        Ok(response) => encode(&Ok::<A, E>(response)),
        Err(RaftError::APIError(error)) => encode(&Err::<A, E>(error)),
        Err(RaftError::Fatal(error)) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}
