//! Why a manager's request has no result.

use axum::http::StatusCode;

use crate::peers::{AnswerError, HttpError};

/// Why a command or a read has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftRequestError {
    /// This node is not a manager, so another node has to be asked.
    #[error("this node is not a manager")]
    NotManager,
    /// The command was not executed. It may be sent to another manager.
    #[error("{0}")]
    NotExecuted(String),
    /// The command may take effect later.
    #[error("{0}; the change may yet be made")]
    OutcomeUnknown(String),
    /// The command was refused because the managers would lose their majority.
    #[error("{0}")]
    WouldLoseMajority(String),
}

impl From<RaftRequestError> for HttpError {
    fn from(error: RaftRequestError) -> Self {
        let status = match error {
            RaftRequestError::NotManager => StatusCode::NOT_FOUND,
            RaftRequestError::NotExecuted(_) => StatusCode::SERVICE_UNAVAILABLE,
            RaftRequestError::OutcomeUnknown(_) => StatusCode::GATEWAY_TIMEOUT,
            RaftRequestError::WouldLoseMajority(_) => StatusCode::CONFLICT,
        };
        (status, error.to_string())
    }
}

impl From<RaftRequestError> for AnswerError {
    fn from(error: RaftRequestError) -> Self {
        Self::Status(error.into())
    }
}
