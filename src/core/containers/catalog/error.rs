//! The errors that a client gets.

use overlay_api::text::Hinted;

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each message says what its fields are")]
pub enum DockerApiError {
    #[error("this socket of Overlay is read-only")]
    ReadOnly,
    #[error("this socket of Overlay has no route {path}")]
    NoRoute { path: String },
    /// Clients know this wording of Docker.
    #[error("No such {kind}: {reference}")]
    NotFound { kind: &'static str, reference: String },
    #[error("several {kind}s match {reference}")]
    Ambiguous { kind: &'static str, reference: String },
    #[error("invalid {what}")]
    Invalid { what: String, hint: String },
    #[error("this node does not know all containers yet")]
    Incomplete,
}

impl DockerApiError {
    /// The status of the response.
    pub const fn http_status(&self) -> u16 {
        match self {
            Self::Ambiguous { .. } | Self::Invalid { .. } => 400,
            Self::NoRoute { .. } | Self::NotFound { .. } => 404,
            Self::ReadOnly => 405,
            Self::Incomplete => 503,
        }
    }

    /// The text of the response. Clients show only this, so it includes the hint.
    pub fn message(&self) -> String {
        let hint = match self {
            Self::ReadOnly => "use Docker's own socket for changes",
            Self::NoRoute { .. } => "it lists containers, networks and events as a Docker without Swarm does",
            Self::NotFound { .. } => return self.to_string(),
            Self::Ambiguous { .. } => "give the whole id",
            Self::Invalid { hint, .. } => hint,
            Self::Incomplete => "`overlayctl status` says what it waits for",
        };
        Hinted::new(self.to_string(), hint).to_string()
    }

    pub(super) fn invalid(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Invalid { what: what.into(), hint: hint.into() }
    }
}
