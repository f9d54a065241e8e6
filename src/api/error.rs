//! The error that a user sees: of which kind it is, its cause, and a hint.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to a request that was rejected or failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{error}")]
pub struct ApiError {
    /// The kind of error, for programs.
    pub code: ErrorCode,
    /// The cause, for users.
    pub error: String,
    /// What the user can do about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// The kinds of errors. Each has its HTTP status.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    /// The request is invalid (400).
    Invalid,
    /// This client or node may not make the request (403).
    Forbidden,
    /// An object that the request names does not exist (404).
    NotFound,
    /// The request conflicts with an existing object (409).
    Conflict,
    /// The request can't be carried out at the moment. It may succeed later (503).
    Unavailable,
    /// The agent failed (500).
    Internal,
}

impl ErrorCode {
    /// Returns the HTTP status (RFC 9110, section 15).
    pub const fn http_status(self) -> u16 {
        match self {
            Self::Invalid => 400,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::Conflict => 409,
            Self::Unavailable => 503,
            Self::Internal => 500,
        }
    }
}

impl ApiError {
    /// Makes an error without a hint.
    pub fn new(code: ErrorCode, error: impl Into<String>) -> Self {
        Self { code, error: error.into(), hint: None }
    }

    /// Adds a hint about what the user can do.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}
