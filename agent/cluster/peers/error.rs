//! Why a node has no answer: for the node that asks, and for the handler that should answer.

use std::time::Duration;

use hyper::StatusCode;

/// Why a node has given no answer. The text follows the node's name in a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The node was not asked, because its agent is not among the live ones.
    #[error("its agent is away")]
    Away,
    /// There is no connection to the node, or it broke.
    #[error("{0}")]
    Unreachable(String),
    /// The node's release does not know the request.
    #[error("its agent is older")]
    TooOld,
    /// The request's time limit has passed. The request may have taken effect.
    #[error("no answer within {} s", .0.as_secs())]
    Timeout(Duration),
    /// The node has answered with an error: this node may not ask, or the handler has failed.
    #[error("{0}")]
    Refused(String),
}

/// A response with any status but 200: the status, and the cause as text.
pub type HttpError = (StatusCode, String);

/// Why a handler has no answer.
#[derive(Debug)]
pub enum AnswerError {
    /// The client acts on the status.
    Status(HttpError),
    /// The client only shows the cause. The request's row says how it travels.
    Failed(anyhow::Error),
}

impl From<HttpError> for AnswerError {
    fn from(error: HttpError) -> Self {
        Self::Status(error)
    }
}

impl From<anyhow::Error> for AnswerError {
    fn from(error: anyhow::Error) -> Self {
        Self::Failed(error)
    }
}
