//! The errors that a client gets. Clients show only the message, so it includes the hint.

/// Why a request has no answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "each message says what its fields are")]
pub enum DockerApiError {
    #[error("this socket of Overlay is read-only; hint: use Docker's own socket for changes")]
    ReadOnly,
    #[error(
        "this socket of Overlay has no route {path}; hint: it lists containers, networks and events as a Docker \
         without Swarm does"
    )]
    NoRoute { path: String },
    /// Clients know this wording of Docker.
    #[error("No such {kind}: {reference}")]
    NotFound { kind: &'static str, reference: String },
    #[error("several {kind}s match {reference}; hint: give the whole id")]
    Ambiguous { kind: &'static str, reference: String },
    #[error("invalid {what}; hint: {hint}")]
    Invalid { what: String, hint: String },
    #[error("this node does not know all containers yet; hint: `overlayctl status` says what it waits for")]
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

    pub(super) fn invalid(what: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Invalid { what: what.into(), hint: hint.into() }
    }
}
