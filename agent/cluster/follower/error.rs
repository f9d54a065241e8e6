//! Why a command did not take effect, and why a node cannot follow the managers, in words for the person at the node.

use std::net::SocketAddr;

use overlay_api::{ApiError, ErrorCode};
use overlay_core::cluster::intent::{FORK_HINT, IntentError};
use overlay_core::diagnosis::doctor::NO_AGREEMENT_HINT;

use crate::identity::Suspension;
use crate::peers::Exclusion;
use crate::peers::wire::MAX_REQUEST;

/// The hint for a request or a change that is too large.
pub const SEND_LESS_HINT: &str =
    "send less at once, such as fewer or shorter labels; for many addresses, use `overlayctl ban import`";

/// The hint for a manager whose certificate has the wrong dates.
pub(super) const CLOCKS_HINT: &str = "check the clocks of this node and of that manager with `date`; once they are right, the \
                                      manager replaces its certificate by itself within seconds";

/// Why a command did not take effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The command is in conflict with the current intent.
    #[error(transparent)]
    Refused(#[from] IntentError),
    /// The managers would not read the command.
    #[error("the change has more than {} MiB, the limit for one change of the cluster", MAX_REQUEST >> 20)]
    TooLarge,
    /// No manager answered.
    #[error("no manager can be reached: {addr}: {cause}")]
    Unreachable {
        /// The manager that was tried last.
        addr: SocketAddr,
        /// Why it could not be reached.
        cause: String,
    },
    /// A manager's certificate has expired, or is not valid yet.
    #[error("the manager at {addr} cannot be trusted: {cause}")]
    OutOfDate {
        /// The manager.
        addr: SocketAddr,
        /// What is wrong with the certificate's dates.
        cause: String,
    },
    /// The managers have no majority, or did not agree in time.
    #[error("{cause}")]
    Unavailable {
        /// The cause, and which managers do not answer.
        cause: String,
    },
    /// The managers would lose their majority by this command.
    #[error("{cause}")]
    Unsafe {
        /// What would happen.
        cause: String,
    },
    /// This node has no permission for this command.
    #[error("{cause}")]
    NotAllowed {
        /// The reason.
        cause: String,
        /// The nodes that have the permission, if they are known.
        managers: Option<String>,
    },
    /// The managers reject this node.
    #[error("{0}")]
    Excluded(Exclusion),
    /// The manager at this address has another history, so it was not asked.
    #[error("the manager at {0} lacks changes that this node has applied")]
    Forked(SocketAddr),
    /// This host does not speak for its node.
    #[error(transparent)]
    Suspended(Suspension),
    /// The manager failed, or its response is malformed.
    #[error("{cause}")]
    Internal {
        /// What went wrong.
        cause: String,
    },
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let text = error.to_string();
        match error {
            ProposeError::Refused(error) => error.into(),
            ProposeError::TooLarge => Self::new(ErrorCode::Invalid, text).hint(SEND_LESS_HINT),
            ProposeError::Unreachable { addr, .. } => Self::new(ErrorCode::Unavailable, text).hint(format!(
                "check that overlayd runs on the manager and that TCP port {} is open to this node; meanwhile, \
                 existing endpoints keep working, and nothing new can be created",
                addr.port()
            )),
            ProposeError::OutOfDate { .. } => Self::new(ErrorCode::Unavailable, text).hint(CLOCKS_HINT),
            ProposeError::Unavailable { .. } => Self::new(ErrorCode::Unavailable, text).hint(
                NO_AGREEMENT_HINT
            ),
            ProposeError::Unsafe { .. } => Self::new(ErrorCode::Conflict, text)
                .hint("start the other managers again first, or promote another node"),
            ProposeError::NotAllowed { managers: None, .. } => Self::new(ErrorCode::Forbidden, text),
            ProposeError::NotAllowed { managers: Some(managers), .. } => Self::new(ErrorCode::Forbidden, text)
                .hint(format!("run it on a manager: {managers}; or promote this node there")),
            ProposeError::Excluded(excluded) => Self::new(ErrorCode::Conflict, text).hint(excluded.hint()),
            ProposeError::Forked(_) => Self::new(ErrorCode::Unavailable, text).hint(FORK_HINT),
            ProposeError::Suspended(Suspension { hint, .. }) => Self::new(ErrorCode::Unavailable, text).hint(hint),
            ProposeError::Internal { .. } => Self::new(ErrorCode::Internal, text).hint("see the log of the manager's agent"),
        }
    }
}
