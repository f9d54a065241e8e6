//! The routes between managers: the Raft library's server side, and the requests that only the leader answers.

use axum::http::StatusCode;
use openraft::error::RaftError;
use overlay_api::model::NodeId;

use super::elections;
use super::role::ManagerRole;
use super::types::{APPEND, PROPOSE, SNAPSHOT, VOTE};
use crate::peers::{AnswerError, Answers, table};

/// Adds the handlers of the Raft protocol, and of the requests that managers forward to their leader.
pub(in crate::managers) fn add_answers(answers: &mut Answers, role: &ManagerRole) {
    answers.add(APPEND, role, |role, request, _| async move {
        respond(role.running()?.raft.append_entries(request).await)
    });
    answers.add(
        VOTE,
        role,
        |role, request, _| async move { respond(role.running()?.raft.vote(request).await) },
    );
    answers.add(SNAPSHOT, role, |role, request, _| async move {
        respond(role.running()?.raft.install_snapshot(request).await)
    });
    answers.add(table::RAFT_ELECT, role, |role, (), asker| async move { Ok(role.elect(asker.id()).await?) });
    answers.add(table::RAFT_PROBE, role, |role, (), asker| async move {
        // A manager of 0.6.0 would take the usual 404 of a node that is no manager for a release without probes.
        let running = role.running().map_err(anyhow::Error::new)?;
        let answer = elections::answer(&running.raft, &running.contact, asker.node()?.id).await;
        Ok(answer.map_err(anyhow::Error::new)?)
    });
    answers.add(PROPOSE, role, |role, command, _| async move { Ok(role.propose_as_leader(&command).await?) });
    answers.add(table::RAFT_READ, role, |role, (), _| async move { Ok(role.read_as_leader().await?) });
}

/// The library's result for the library at the other end, errors included. A library that has stopped gives no result.
fn respond<A, E>(outcome: Result<A, RaftError<NodeId, E>>) -> Result<Result<A, E>, AnswerError> {
    match outcome {
        Ok(response) => Ok(Ok(response)),
        Err(RaftError::APIError(error)) => Ok(Err(error)),
        Err(RaftError::Fatal(error)) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string()).into()),
    }
}
